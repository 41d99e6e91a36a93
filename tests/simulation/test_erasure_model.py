"""Whatever the order of writes, deliveries and sweeps, just the writes after an erasure are left.

The model is a plain document. It takes a write if its region had carried out the request, and knows
nothing of offsets or stamps. Every other write has a value that no region may hold in the end.
"""

import asyncio
import itertools
import os
from functools import partial
from random import Random
from types import SimpleNamespace

import pytest

from connectors.ciphertext.jwe import Key
from connectors.encryption import KEYS_TOPIC, Encryption
from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryLog
from streams.erasure.entries import Entry, Request
from streams.erasure.io.guard import FreshGuard
from streams.erasure.io.ledger import Ledger
from streams.erasure.io.partitions import PartitionSweeper
from streams.erasure.subjects import Fingerprint
from streams.settings_topic import SettingsView
from streams.state.reads.documents import merged_json
from tests.harness.clocks import DAY_MS
from tests.harness.memory_region import new_cluster
from tests.harness.stepped_sites import Site

NAMES = ("ams", "iad", "sin")
ANN = "patients/17"
REQUEST = Request(id="1" * 32, subject=Fingerprint.of(ANN, "2" * 32), region="ams", made_ms=0)
STALE_AMOUNT = 1_000_000
SEEDS = range(int(os.environ.get("ERASURE_SEEDS", "6")))


class ErasingSite(Site):
    def __init__(self, name, sites):
        super().__init__(name)
        self.sites = sites
        self.has_carried_out = False
        self.regions = SimpleNamespace(
            own=name,
            evicted=frozenset,
            too_old=frozenset,
            orphans=frozenset,
            is_received=lambda *_: True,
            is_withheld=lambda *_: False,
        )
        self.regions.would_spread = lambda *_: False

    async def restart(self):
        await super().restart()
        self.manager.view.set_regions(set(NAMES), set())
        self.ledger = Ledger(self.name, SettingsView(self.log))
        await self.ledger.catch_up()
        self.manager.context.guards.append(
            FreshGuard(self.manager, self.ledger, self.regions, self)
        )
        return self

    async def ask(self, name, _entries):
        await self.hear(self.sites[name])

    async def hear(self, other):
        shared = (entry.to_shared_json() for entry in other.ledger.entries.values())
        await self.ledger.save(map(Entry.from_shared_json, shared))

    async def sweep(self):
        if entries := list(self.ledger.entries.values()):
            view = self.manager.view
            sweeper = PartitionSweeper(self.partition, view, self.ledger, self.regions, self)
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
        self.partition.note_progress()  # or a successor would review it again, by the clock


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


def without_emptied(document):
    """Merge rules 1 cannot remove a counter, a set or a concurrent field."""
    return document and {k: v for k, v in document.items() if v not in (0, [], [None])}


class Run:
    """Random steps of three regions. `model` is the document that they have to end with."""

    def __init__(self, seed, rules):
        self.dice, self.rules = Random(seed), rules
        self.sites, self.writers, self.model = {}, set(), None

    async def play(self):
        for name, merge_rules in zip(NAMES, self.rules, strict=True):
            site = self.sites[name] = await ErasingSite(name, self.sites).restart()
            if merge_rules == 2:
                await site.partition.switch_rules()
        asked_at = self.dice.randrange(8)
        for number in range(45):
            await asyncio.sleep(0.01)
            await (self.request() if number == asked_at else self.step(number))
        for site, other in 4 * list(itertools.permutations(self.sites.values(), 2)):
            await site.hear(other)
            await site.sweep()
            await site.fetch(other)

    async def request(self):
        site = self.sites[REQUEST.region]
        request = REQUEST.model_copy(update={"made_ms": site.clock()})
        await site.ledger.save([Entry(request=request)])
        await site.sweep()

    async def step(self, number):
        site, other = self.dice.sample(list(self.sites.values()), 2)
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
        has_seen = any(site.partition.cursor(name) for name in self.writers)
        if not (
            2 in self.rules and is_replacing and has_seen and {"n", "tags"} & {*(self.model or ())}
        ):
            await site.write(change)

    async def pass_days(self):
        """More than merge rules 1 let a stamp be old."""
        for site in self.sites.values():
            site.clock.ahead_ms += 9 * DAY_MS
            await site.partition.mark()


@pytest.mark.parametrize("rules", [(1, 1, 1), (2, 2, 2), (2, 1, 1)])
@pytest.mark.parametrize("seed", SEEDS)
async def test_only_the_fresh_writes_are_left(seed, rules):
    run = Run(seed, rules)
    await run.play()
    sites, model = run.sites.values(), run.model
    try:
        for site in sites:
            entity = site.partition.entity(ANN)
            held = f"{entity.document} {merged_json(entity)} {site.shown(ANN)}"
            assert "stale" not in held
            assert without_emptied(site.shown(ANN)) == model
            (entry,) = site.ledger.entries.values()
            assert entry.work.swept.keys() == set(NAMES)
        assert len({site.partition.state.fingerprint for site in sites}) == 1
    finally:
        for site in sites:
            await site.manager.release(0)


async def test_a_late_region_s_key_encrypts_nothing_elsewhere():
    """That region destroys it when it hears of the erasure."""
    here, late = (MemoryLog(new_cluster(1)) for _ in range(2))
    masters = [Key("m", bytes(32))]
    async with Encryption(late, lambda: masters, ["patients"]) as theirs:
        stale = await theirs.encrypt(ANN, b"stale")
    await here.create_topics([TopicSpec(f"late.{KEYS_TOPIC}", 1)])
    (key,) = (await late.read(KEYS_TOPIC, 0, 0, 1)).records
    await here.append(f"late.{KEYS_TOPIC}", 0, [NewRecord(key.key, key.value)])

    async with Encryption(here, lambda: masters, ["patients"]) as ours:
        fresh = await ours.encrypt(ANN, b"fresh")
        assert ours.decrypt(ANN, stale) == b"stale"
        await ours.destroy_keys([key.key.decode()])

        assert (ours.decrypt(ANN, stale), ours.decrypt(ANN, fresh)) == (None, b"fresh")
