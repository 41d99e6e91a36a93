"""Whatever the order of writes, deliveries and sweeps, just the writes after an erasure are left.

The model is a plain document. It takes a write if its region had carried out the request, and knows
nothing of offsets or stamps. Every other write has a value that no region may hold in the end.
An old region writes under merge rules 1, until it is upgraded to carry out the request.
"""

import asyncio
import contextlib
import itertools
import os
from functools import partial
from random import Random
from types import SimpleNamespace
from unittest.mock import patch

import pytest

from streams.erasure.entries import Entry, Request
from streams.erasure.io.guard import FreshGuard
from streams.erasure.io.ledger import Ledger
from streams.erasure.io.partitions import PartitionSweeper
from streams.erasure.subjects import Fingerprint
from streams.settings_topic import SettingsView
from streams.state.partitions.appending.amender import Amender
from streams.state.reads.documents import merged_json
from tests.harness.clocks import DAY_MS
from tests.harness.stepped_sites import Site

NAMES = ("ams", "iad", "sin")
ANN = "patients/17"
REQUEST = Request(id="1" * 32, subject=Fingerprint.of(ANN, "2" * 32), region="ams", made_ms=0)
STALE_AMOUNT = 1_000_000
LONG = pytest.mark.long("the first seeds")
SEEDS = [
    pytest.param(seed, marks=[LONG] if seed >= 3 else [])
    for seed in range(int(os.environ.get("ERASURE_SEEDS", "30")))
]


class ErasingSite(Site):
    def __init__(self, name, sites, *, is_old):
        super().__init__(name, is_switched=not is_old)
        self.is_old = is_old
        self.sites = sites
        self.has_carried_out = False
        self.is_answering = True
        self.regions = SimpleNamespace(
            own=name,
            evicted=frozenset,
            orphans=frozenset,
            is_received=lambda *_: True,
            is_withheld=lambda *_: False,
        )
        self.regions.would_spread = lambda *_: False

    async def restart(self):
        with patch.object(Amender, "switch") if self.is_old else contextlib.nullcontext():
            await super().restart()
        self.manager.view.set_regions(set(NAMES), set())
        self.ledger = Ledger(self.name, SettingsView(self.log))
        await self.ledger.catch_up()
        self.manager.context.guards.append(
            FreshGuard(self.manager, self.ledger, self.regions, self)
        )
        return self

    async def upgrade(self):
        if self.is_old:
            self.is_old = False
            await self.restart()

    async def ask(self, name, _entries):
        if self.sites[name].is_answering:
            await self.hear(self.sites[name])

    async def request(self):
        seen = self.manager.view.store.digest().vector
        request = REQUEST.model_copy(update={"made_ms": self.clock(), "seen": seen})
        await self.ledger.save([Entry(request=request)])
        await self.sweep()

    async def hear(self, other):
        shared = (entry.to_shared_json() for entry in other.ledger.entries.values())
        await self.ledger.save(map(Entry.from_shared_json, shared))

    async def sweep(self):
        if entries := list(self.ledger.entries.values()):
            await self.upgrade()
            view = self.manager.view
            sweeper = PartitionSweeper(self.partition, view, self.ledger, self.regions)
            sweeps = (await sweeper.sweep(entries)).values()
            await self.ledger.save([entries[0].after(self.name, sweeps)])
            self.has_carried_out = True

    async def fetch(self, origin):
        await origin.settle()
        await self.receive(origin)
        await self.settle()

    async def write(self, change):
        await self.settle()
        seen = [{"region": r, "offset": o} for r, o in self.partition.state.vector.items()]
        await self.produce(change, ANN, hybrid_timestamp=None, seen=seen)
        await self.settle()
        self.partition.amender.note_progress()  # or a successor reviews it again, by the clock


@contextlib.asynccontextmanager
async def erasing_sites(old):
    sites = {}
    for name in NAMES:
        sites[name] = await ErasingSite(name, sites, is_old=name in old).restart()
    try:
        yield list(sites.values())
    finally:
        for site in sites.values():
            await site.manager.release(0)


async def exchange_all(sites):
    for site, other in 4 * list(itertools.permutations(sites, 2)):
        await site.hear(other)
        await site.sweep()
        await site.fetch(other)


async def pass_time(sites, time_ms):
    for site in sites:
        site.clock.ahead_ms += time_ms
        await site.partition.log_writer.mark()


async def write_in_turn(sites, *writes):
    for site, change in writes:
        await pass_time(sites, 1_000)
        await site.write(change)


def stale_change(dice, number):
    text = f"stale {number}"
    return dice.choice(
        [
            {"document": {"name": text, "old": text}},
            {"document": None},
            {"patch": {dice.choice(["/name", "/ward", "/old"]): text}},
            {"remove": ["/name"]},
            {"add": {"/n": STALE_AMOUNT}},
            {"insert": {"/tags": [text]}},
            {"concurrent": {"/by": text}},
        ]
    )


def fresh_change(dice, number, model):
    """Return a change and the model after it."""
    text = f"fresh {number}"
    if model is None:
        return {"document": {"name": text}}, {"name": text}
    kept = {name: model[name] for name in ("n", "tags") if name in model}
    field = dice.choice(["name", "ward"])
    return dice.choice(
        [
            ({"document": {"name": text}}, {"name": text, **kept}),
            ({"patch": {f"/{field}": text}}, model | {field: text}),
            ({"remove": ["/name"]}, {name: model[name] for name in model.keys() - {"name"}}),
            ({"add": {"/n": 1}}, model | {"n": model.get("n", 0) + 1}),
            (
                {"insert": {"/tags": [text]}},
                model | {"tags": sorted([*model.get("tags", []), text])},
            ),
            *([] if kept else [({"document": None}, None)]),
        ]
    )


class Run:
    """Random steps of three regions. `model` is the document that they have to end with."""

    def __init__(self, seed, sites):
        self.dice = Random(seed)
        self.sites, self.writers, self.model = {site.name: site for site in sites}, set(), None

    async def play(self):
        asked_at = self.dice.randrange(8)
        for number in range(45):
            await asyncio.sleep(0.01)
            await (self.sites[NAMES[0]].request() if number == asked_at else self.step(number))
        await exchange_all(self.sites.values())

    async def step(self, number):
        site, other = self.dice.sample(list(self.sites.values()), 2)
        site.is_answering = self.dice.random() < 0.5
        write = partial(
            self.write_fresh if site.has_carried_out else self.write_stale, site, number
        )
        fetch, hear = partial(site.fetch, other), partial(site.hear, other)
        steps = [write] * 12 + [fetch] * 6 + [hear, site.sweep] * 3 + [site.restart] * 2
        await self.dice.choice([*steps, self.pass_days])()

    async def write_fresh(self, site, number):
        """Fresh writers see each other's writes at once, as a plain document needs it."""
        self.writers.add(site.name)
        for taker, giver in 2 * list(itertools.product(sorted(self.writers), NAMES)):
            if taker != giver and (giver in self.writers or taker == site.name):
                await self.sites[taker].fetch(self.sites[giver])
        if self.model is not None and site.shown(ANN) is None:
            return  # a stale delete came before its sweep, so a patch would be refused
        change, self.model = fresh_change(self.dice, number, self.model)
        await site.write(change)
        for taker in sorted(self.writers - {site.name}):
            await self.sites[taker].fetch(site)

    async def write_stale(self, site, number):
        """Under merge rules 2, whoever replaces an entity removes the adds that they have seen."""
        change = stale_change(self.dice, number)
        is_replacing = "document" in change or site.shown(ANN) is None
        has_seen = any(site.partition.replicas.cursor(name) for name in self.writers)
        if site.is_old or not (is_replacing and has_seen and {"n", "tags"} & {*(self.model or ())}):
            await site.write(change)

    async def pass_days(self):
        """More than a change's stamp may be old."""
        await pass_time(self.sites.values(), 9 * DAY_MS)


class ConcurrentRun(Run):
    """Fresh writers see each other only by chance, so the later put or patch wins."""

    async def play(self):
        """Two regions carry the request out at once, and the third when all writes are made."""
        ams, iad, late = sites = list(self.sites.values())
        await ams.request()
        await iad.hear(ams)
        await iad.sweep()
        for number in range(20):
            site, other = self.dice.sample(sites, 2)
            write = partial(self.write_stale if site is late else self.write_fresh, site, number)
            fetch, hear = partial(site.fetch, other), partial(site.hear, other)
            await pass_time(sites, 1_000)
            await self.dice.choice([write] * 4 + [fetch] * 3 + [hear])()
        await write_in_turn(sites, (late, stale_change(self.dice, 20)), (late, {"document": None}))
        for site in (ams, iad):
            await site.fetch(late)
        await exchange_all(sites)

    async def write_fresh(self, site, number):
        text, field = f"fresh {number}", self.dice.choice(["name", "ward", "bed"])
        if site.shown(ANN) is None or self.dice.random() < 0.3:
            change, self.model = {"document": {"name": text}}, {"name": text}
        else:
            change, self.model = {"patch": {f"/{field}": text}}, (self.model or {}) | {field: text}
        await site.write(change)


@pytest.mark.parametrize("old", [NAMES, (), NAMES[1:]], ids=["all old", "none old", "two old"])
@pytest.mark.parametrize("run_type", [Run, ConcurrentRun])
@pytest.mark.parametrize("seed", SEEDS)
async def test_only_the_fresh_writes_are_left(seed, run_type, old):
    async with erasing_sites(old) as sites:
        run = run_type(seed, sites)
        await run.play()
        for site in sites:
            entity = site.partition.entity(ANN)
            held = f"{entity.document} {merged_json(entity)} {site.shown(ANN)}"
            assert "stale" not in held
            assert site.shown(ANN) == run.model
            (entry,) = site.ledger.entries.values()
            assert entry.work.swept.keys() == set(NAMES)
        assert len({site.partition.state.fingerprint for site in sites}) == 1


@pytest.mark.parametrize("old", [NAMES, ()], ids=["old", "new"])
@pytest.mark.parametrize(
    ("first", "second", "expected"),
    [
        ({"patch": {"/a": 1}}, {"patch": {"/b": 2}}, {"a": 1, "b": 2, "name": "New"}),
        ({"document": {"a": 1}}, {"patch": {"/b": 2}}, {"a": 1, "b": 2}),
        ({"patch": {"/a": 1}}, {"document": {"b": 2}}, {"b": 2}),
        ({"document": {"a": 1}}, {"document": {"b": 2}}, {"b": 2}),
        ({"document": {"a": 1}}, {"document": None}, None),
    ],
)
async def test_concurrent_fresh_writes_merge_although_a_backlog_reaches_both_regions_first(
    old, first, second, expected
):
    async with erasing_sites(old) as sites:
        ams, iad, late = sites
        await ams.request()
        await iad.hear(ams)
        await iad.sweep()
        await ams.hear(iad)
        await write_in_turn(sites, (ams, {"document": {"name": "New"}}))
        await iad.fetch(ams)
        await write_in_turn(sites, (iad, first), (ams, second), (late, {"document": {"old": 1}}))
        for site in (ams, iad):
            await site.fetch(late)

        await exchange_all(sites)

        assert [site.shown(ANN) for site in sites] == [expected] * 3


STALE_FIELDS = {"add": {"/n": STALE_AMOUNT}, "insert": {"/tags": ["stale"]}}
FRESH_FIELDS = {"add": {"/n": 2}, "insert": {"/tags": ["new"]}}


@pytest.mark.parametrize("old", [NAMES, ()], ids=["old", "new"])
async def test_a_region_that_lacks_a_writer_s_report_keeps_its_adds_and_inserts(old):
    async with erasing_sites(old) as sites:
        ams, writer, late = sites
        await write_in_turn(sites, *((site, STALE_FIELDS) for site in sites))
        await ams.request()
        await writer.hear(ams)
        await writer.sweep()
        await write_in_turn(sites, (writer, {"document": {}}), (writer, FRESH_FIELDS))
        await late.fetch(writer)
        writer.is_answering = False
        await late.hear(ams)

        await late.sweep()

        assert late.shown(ANN) == {"n": 2, "tags": ["new"]}
        await exchange_all(sites)
        assert [site.shown(ANN) for site in sites] == [{"n": 2, "tags": ["new"]}] * 3


@pytest.mark.parametrize("old", [NAMES, ()], ids=["old", "new"])
@pytest.mark.parametrize("has_seen", [False, True])
async def test_a_late_region_s_delete_takes_only_the_adds_that_it_would_without_an_erasure(
    old, has_seen
):
    async def merged_fields(*, is_erased):
        async with erasing_sites(old) as sites:
            ams, _, late = sites
            await ams.upgrade()
            if is_erased:
                await ams.request()
            await write_in_turn(sites, (ams, {"document": {}}), (ams, FRESH_FIELDS))
            if has_seen:
                await late.fetch(ams)
            await write_in_turn(sites, (late, {"document": None}), (late, {"document": {}}))
            await exchange_all(sites)
            return [site.shown(ANN) for site in sites]

    expected = {} if has_seen and not old else {"n": 2, "tags": ["new"]}
    assert await merged_fields(is_erased=False) == [expected] * 3
    assert await merged_fields(is_erased=True) == [expected] * 3
