"""Copies topics between two regions in virtual time, while links, nodes and Kafka fail.

It runs the product's own loops (`streams.mirror.io`) and its own Kafka writer. Only Kafka and the
sockets are stood in for: logs are in memory behind a `FakeBroker`, and a session is two queues with
a delay.

What goes wrong: requests, answers and markers are lost or late, so that transactions time out and
their ids are blocked; sessions end at any moment, some after one of their directions has gone
silent; partitions move between the nodes of both regions, and nodes that have left their group go
on; `dwcp.mirror` is compacted; a broker tells an old end of its log; retention deletes records
before they are copied, and an operator resumes the copy; the Schema Registries of both regions do
not answer; an operator forces a promotion, and producers start at once.
"""

import asyncio
import contextlib
import itertools
import random
import struct
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field, replace
from functools import partial
from typing import Any, NamedTuple
from unittest.mock import patch

from structlog.testing import capture_logs

from connectors.kafka.producer.claims import Claim
from connectors.log import LogRecord, NewRecord, TopicPartition, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from schemas.errors import DwcpError, InvalidChangeError, LogError, SchemaRegistryError
from schemas.registry import Record, decode_bare, encode_bare
from streams import topics
from streams.mirror.cutover import commands as cutover
from streams.mirror.mirror import Mirror
from streams.mirror.protocol.messages import SourceNode
from streams.mirror.registry.client import Registry
from streams.mirror.rules.rule import Rule
from streams.mirror.settings import MirrorSettings
from streams.mirror.source.session import MirrorSource
from streams.mirror.target.upstream import Upstream
from tests.harness.simulated.broker import FakeBroker
from tests.harness.simulated.mirror_group import Group, deal
from tests.harness.virtual_time import run
from transport.amst.traffic import Traffic
from transport.messages import supported_capabilities

SIDES = ("source", "target")
SLOTS = 3
CAPABILITIES = supported_capabilities()
TOPICS = ("orders", "payments")
FRAMED = "orders"  # its keys name schemas
PROMOTED = "payments"  # in schedules with a promotion; it keeps its name there
NEW = b"written after the promotion"
OTHER_ID = 1_000  # between a schema's ids in the two registries
PARTITIONS = 4
WRITING_S = 10
CALM_S = 60  # for the copies to be complete, once nothing fails


class FailingLog(MemoryLog):
    """Tells an old end now and then, as a broker that was paused does when it wakes."""

    def __init__(self, cluster: MemoryCluster, world: "World") -> None:
        super().__init__(cluster)
        self._world = world

    async def end_offsets(
        self, topic: str, partitions: Collection[int] | None = None
    ) -> dict[int, int]:
        ends = await super().end_offsets(topic, partitions)
        if not self._world.fails():
            return ends
        starts = await self.start_offsets(topic, partitions)
        return {p: self._world.dice.randint(starts[p], end) for p, end in ends.items()}


class FailingRegistry(Registry):
    """A Schema Registry that does not answer now and then."""

    def __init__(self, world: "World") -> None:
        super().__init__("")
        self._world = world

    async def read(self, subject: str, number: int) -> list[str] | None:
        await self._wait()
        return [f"{number}"] if subject == f"{FRAMED}-key" else None

    async def write(self, versions: Iterable[str], rename: Callable[[str], str]) -> int:
        await self._wait()
        assert rename(FRAMED) == f"east.{FRAMED}"
        return int([*versions][-1]) + OTHER_ID

    async def _wait(self) -> None:
        await asyncio.sleep(self._world.dice.random() * 0.1)
        if self._world.fails():
            raise SchemaRegistryError("no answer")


def framed(number: int) -> bytes:
    """Return a key that names a schema."""
    return struct.pack(">xi", number) + b"k"


@dataclass
class Schedule:
    """What happens in one run.

    Attributes:
        seed: Of all that is left to chance.
        failures: Share of answers that are wrong or missing; see also `FakeBroker`.
        session_s: How long a session lasts, on average.
        records: Written in all, within about `WRITING_S`.
        partitions: Of each topic.
        retention: Share of writes after which old records of a partition are deleted.
        rebalances: Share of the ends of sessions at which the target's group changes.
        compacts: Whether `dwcp.mirror` is compacted.
        promotes: Whether a promotion is forced.
        at_least_once: The topics that are written without transactions.
    """

    seed: int
    failures: float = 0.1
    session_s: float = 1.5
    records: int = 200
    partitions: int = PARTITIONS
    retention: float = 0.02
    rebalances: float = 0.8
    compacts: bool = False
    promotes: bool = False
    at_least_once: Collection[str] = ()


class MirrorReport(NamedTuple):
    """What became of one schedule.

    Attributes:
        check: The promise that was broken; empty if all is well.
        what: How.
        failed_sessions: Sessions that ended by an error.
        overruns: How often an operator had to decide.
    """

    seed: int
    check: str
    what: str
    records: int
    failed_sessions: int
    overruns: int


@dataclass
class World:
    """Two regions; `west` copies topics of `east`.

    Attributes:
        written: Committed records of each partition, also those that retention has deleted.
        lost: Those that were deleted before they were copied.
        overruns: How often an operator had to decide.
    """

    schedule: Schedule
    failed_sessions: int = 0
    overruns: int = 0
    written: dict[TopicPartition, list[bytes]] = field(default_factory=dict)
    lost: set[bytes] = field(default_factory=set)
    dice: random.Random = field(init=False)
    east: MemoryCluster = field(init=False)
    west: MemoryCluster = field(init=False)
    broker: FakeBroker = field(init=False)

    def __post_init__(self) -> None:
        self.dice = random.Random(self.schedule.seed)
        self.east, self.west = (MemoryCluster(lambda: 0) for _ in range(2))
        self.broker = FakeBroker(self.west, self.dice, self.schedule.failures)
        for cluster in (self.east, self.west):
            for spec in topics.topic_specs(topics.TopicSettings(SLOTS)):
                cluster.create(spec)
        for topic in TOPICS:
            self.east.create(TopicSpec(topic, self.schedule.partitions))
            self.written |= {
                (topic, partition): [] for partition in range(self.schedule.partitions)
            }

    def fails(self) -> bool:
        """Tell whether something goes wrong now."""
        return self.dice.random() < self.broker.failures

    def node(self, region: str, peer: str, cluster: MemoryCluster) -> Mirror:
        """Start a node's mirror; it has a `MemoryWriter` until `broker` is attached to its log."""
        rules = [
            Rule("east", topic, schema_ids=topic == FRAMED, same_name=self._is_promoted(topic))
            for topic in TOPICS
        ]
        rules = [replace(r, transactions=r.topic not in self.schedule.at_least_once) for r in rules]
        registry = FailingRegistry(self)
        settings = MirrorSettings(region, (peer,), SLOTS, window_bytes=2_000, registry=registry)
        return Mirror(settings, FailingLog(cluster, self), rules if region == "west" else [])

    async def write(self) -> None:
        """Write records, some of them in transactions that are aborted; old ones are deleted."""
        for number in range(self.schedule.records):
            place = (self.dice.choice(TOPICS), self.dice.randrange(self.schedule.partitions))
            record = NewRecord(framed(number // 20 + 1), b"%d" % number, (), number)
            is_aborted = self.dice.random() < 0.1
            offset = self.east.append(*place, record, is_aborted=is_aborted)
            if not is_aborted:
                self.written[place].append(b"%d" % number)
            if self.dice.random() < self.schedule.retention:
                kept = self.east.read(*place, self.east.offsets(place[0])[place[1]][0], offset + 1)
                self.east.truncate(*place, self.dice.randint(0, offset + 1))
                gone = {record.value for record in kept.records} - {*_values(self.east, *place)}
                self.lost |= {value for value in gone - {*self.copied(place)} if value is not None}
            self.east.appended.set()
            await asyncio.sleep(self.dice.expovariate(self.schedule.records / WRITING_S))

    async def operate(self, node: Mirror) -> None:
        """Resume what was stopped because records are gone, as an operator does; for ever."""
        for decision in itertools.count(1):
            await asyncio.sleep(1)
            for row in node.to_json():
                if row["state"] == "stopped" and row["reason"].startswith("RetentionOverrun"):
                    self.overruns += 1
                    rule = replace(node.rules.get("east", row["topic"]), resume_at="earliest")
                    await node.rule_store.save([replace(rule, resumed_ms=decision)])

    async def compact(self) -> None:
        """Compact `dwcp.mirror` again and again; for ever."""
        while self.schedule.compacts:
            await asyncio.sleep(self.dice.expovariate(4))
            for slot in range(SLOTS):
                self.west.compact((topics.MIRROR, slot))

    async def promote(self, group: Group) -> None:
        """Force a promotion, on any node and until it succeeds; then write to each partition."""

        async def status() -> list[Any]:
            return [row for node in group.members for row in node.to_json()]

        await asyncio.sleep(self.dice.uniform(1, 6))
        while self.schedule.promotes:
            self.broker.produce_stalls = self.dice.uniform(0, 3)  # a failover comes at a bad time
            node = self.dice.choice(group.nodes)
            settle = partial(
                node.settler.settle_region, "east", partial(group.settle, node, "east")
            )
            with contextlib.suppress(LogError, InvalidChangeError):
                if self.west.has(PROMOTED, 0):
                    order = cutover.Order("east", PROMOTED, force=True)
                    await cutover.promote(node.rule_store, node.reverser, order, status, settle)
                    for partition in range(self.schedule.partitions):
                        await node.log.append(PROMOTED, partition, [NewRecord(None, NEW)])
                    return
            await asyncio.sleep(1)

    def copied(self, place: TopicPartition) -> list[bytes | None]:
        """Return what a consumer of committed records reads in a copy."""
        return [record.value for record in self._copy(place)]

    def overwritten(self) -> list[str]:
        """Return where a mirrored record stands behind one that was written after the promotion."""
        copies = {place: self.copied(place) for place in self.written}
        return [f"{place}: {copy}" for place, copy in copies.items() if NEW in copy[:-1]]

    def differences(self) -> list[str]:
        """Return in what copies differ from all that was written; each record once, in order."""
        found = []
        for place, written in self.written.items():
            copy = self.copied(place)
            if place[0] in self.schedule.at_least_once:
                # A late writer may even supply what its successor has found deleted.
                copy = [value for value in dict.fromkeys(copy) if value not in self.lost]
            wanted = [value for value in written if value in copy or value not in self.lost]
            if self._is_promoted(place[0]):  # by force, so its end may be missing
                wanted = [*wanted[: len(copy) - 1], NEW]
            if wanted != copy:
                found.append(f"{place[0]}/{place[1]}: {wanted} became {copy}")
            added = OTHER_ID if place[0] == FRAMED else 0
            found += [
                f"{place[0]}/{place[1]}: {record} names another schema"
                for record in (self._copy(place))
                if record.value != NEW
                and record.key != framed(int(record.value or b"") // 20 + 1 + added)
            ]
        return found

    def skipped(self, node: Mirror) -> list[str]:
        """Return where a reader that changes region would miss a record, by the offset maps."""
        found = []
        for topic, partition in self.written:
            if self._is_promoted(topic):
                continue
            map_ = node._stores.of("east").offset_map((topic, partition))
            copy = self._copy((topic, partition))
            firsts, lasts = ({r.value: r.offset for r in copy[::step]} for step in (-1, 1))
            for record in _records(self.east, topic, partition):
                here, last = firsts[record.value], lasts[record.value]
                if map_.to_target(record.offset) > last or map_.to_source(here) > record.offset:
                    found.append(f"{topic}/{partition}: {record.offset} is {here}")
        return found

    def _is_promoted(self, topic: str) -> bool:
        return self.schedule.promotes and topic == PROMOTED

    def _copy(self, place: TopicPartition) -> list[LogRecord]:
        tp = (place[0] if self._is_promoted(place[0]) else f"east.{place[0]}", place[1])
        if not self.west.has(*tp):
            return []
        start, end = self.west.offsets(tp[0])[tp[1]]
        return self.west.read(*tp, start, self.west.open_transactions.get(tp, end)).records


def _values(cluster: MemoryCluster, topic: str, partition: int) -> list[bytes | None]:
    return [record.value for record in _records(cluster, topic, partition)]


def _records(cluster: MemoryCluster, topic: str, partition: int) -> list[LogRecord]:
    start, end = cluster.offsets(topic)[partition]
    return cluster.read(topic, partition, start, end).records


def over_the_wire(schema, message, capabilities):
    return decode_bare(schema, encode_bare(schema, message, capabilities), capabilities)


async def session(  # noqa: C901, PLR0913 - both ends and the line between them
    dice: random.Random,
    source: Mirror,
    target: Mirror,
    partitions: frozenset[int],
    *,
    is_calm: bool,
    capabilities: frozenset[str] = CAPABILITIES,
    line: Any = None,
    control: Any = None,
) -> None:
    """Run one session until it is cancelled or fails; the source node holds `partitions`.

    With a `line`, units travel at its `bytes_per_s`, and messages overtake them.
    """
    free_s = 0.0
    ends: dict[str, Any] = {}
    under_way = {end: asyncio.Queue[tuple[float, Callable[[Any], None]]]() for end in SIDES}
    delay_s = dice.random() * 0.1
    loop = asyncio.get_running_loop()
    silent = "" if is_calm else dice.choice((*SIDES, "", "", "", ""))
    silent_s = loop.time() + dice.random()

    def send(end: str, act: Callable[[Any], None]) -> None:
        under_way[end].put_nowait((loop.time() + delay_s, act))

    async def carry(end: str) -> None:
        """Deliver what is sent to one end, in order; an error there ends the session."""
        while True:
            due_s, act = await under_way[end].get()
            await asyncio.sleep(due_s - loop.time())
            if end != silent or loop.time() < silent_s:
                act(ends[end])

    def ask(request: Record) -> None:
        request = over_the_wire("MirrorRequest", request, capabilities)
        send("source", lambda end: end.on_request(request))

    def answer(message: Record) -> None:
        message = over_the_wire("MirrorAnswer", message, capabilities)
        send("target", lambda end: end.on_answer(message))

    def submit(traffic: Traffic, unit: bytes) -> None:
        nonlocal free_s
        arrive = partial(send, "target", lambda end: end.on_unit(traffic, unit))
        if line is None:
            arrive()
        else:
            free_s = max(free_s, loop.time()) + len(unit) / line.bytes_per_s
            loop.call_at(free_s, arrive)

    def begun(end: MirrorSource | Upstream) -> None:
        ends["source" if isinstance(end, MirrorSource) else "target"] = end

    async with asyncio.TaskGroup() as tasks:
        regions = (source.settings.region, target.settings.region)
        tasks.create_task(
            source.ship(regions[1], (answer, submit), begun, capabilities, control=control)
        )
        tasks.create_task(
            target.take(
                SourceNode(regions[0], str(sorted(partitions)), partitions, capabilities),
                ask,
                begun,
            )
        )
        for end in SIDES:
            tasks.create_task(carry(end))


async def simulate(schedule: Schedule) -> MirrorReport:
    """Run a schedule and say what went wrong."""
    world = World(schedule)
    sources = [world.node("east", "west", world.east) for _ in range(2)]
    targets = [world.node("west", "east", world.west) for _ in range(3)]
    for target in targets:
        world.broker.attach(target.log)
    group = Group(world.dice, targets, is_unruly=not schedule.compacts)
    writing, promoting = map(asyncio.ensure_future, (world.write(), world.promote(group)))
    running = [writing, promoting, asyncio.ensure_future(world.compact())]
    running += [asyncio.ensure_future(target.run()) for target in targets]
    running += [asyncio.ensure_future(world.operate(target)) for target in targets]
    group.rebalance()
    while not writing.done():
        linked = group.reachable()
        ends = itertools.product(zip(sources, deal(world.dice, SLOTS, 2), strict=True), linked)
        pairs = [(source, target, slots) for (source, slots), target in ends]
        await _link(world, world.dice.expovariate(1 / schedule.session_s), pairs)
        if world.dice.random() < schedule.rebalances:
            group.rebalance()
    world.broker.failures = 0.0
    group.shrink_to_first()
    pair = (sources[0], targets[0], frozenset(range(SLOTS)))
    running.append(asyncio.ensure_future(_link(world, 2 * CALM_S, [pair], is_calm=True)))
    good_s = 0
    for _ in range(CALM_S):
        await asyncio.sleep(1)
        check, wrong = _broken_promise(world, targets[0])
        good_s = good_s + 1 if world.broker.is_idle and not check else 0
        if good_s == 3:
            break
    for task in running:
        task.cancel()
    await asyncio.wait(running)
    for task in running:
        with contextlib.suppress(asyncio.CancelledError):
            task.result()
    numbers = (schedule.records, world.failed_sessions, world.overruns)
    return MirrorReport(schedule.seed, check, "; ".join(wrong), *numbers)


def _broken_promise(world: World, node: Mirror) -> tuple[str, list[str]]:
    if wrong := world.overwritten():
        return "nothing is mirrored after a promotion", wrong
    if wrong := world.differences():
        return "each record once, in order", wrong
    rows = [row for row in node.to_json() if not world._is_promoted(row["topic"])]
    rows = [row for row in rows if not _has_only_repeats(row)]
    if wrong := [f"{r['topic']}: {r['state']}, {r['reason']}" for r in rows if r["reason"]]:
        return "all copies are up again", wrong
    if wrong := world.skipped(node):
        return "who changes region skips nothing", wrong
    return "", []


def _has_only_repeats(row: dict[str, Any]) -> bool:
    causes = {text.partition(":")[0] for text in row["warnings"]}
    return (
        row["state"] == "up" and row.get("transactions") is False and causes == {"ForeignRecords"}
    )


def run_mirror(seed: int) -> MirrorReport:
    """Run the schedule of a seed."""
    random.seed(seed)  # the audit log waits a random time before it tries again
    schedule = (
        Schedule(seed),
        # A stale owner does harm where a generation and its writers last.
        Schedule(
            seed,
            failures=0.02,
            session_s=2,
            records=120,
            partitions=6,
            rebalances=0.1,
            compacts=True,
        ),
        Schedule(seed, rebalances=0.3, compacts=True, promotes=True),
    )[seed % 3]
    if seed % 2:  # frequent overruns make an operator's decision coincide with a rebalance
        schedule.retention = 0.15
    # Without compaction, claims must do alone: the fence by keys would hide their faults.
    forbids = Claim.forbids if schedule.compacts else lambda claim, _: claim.is_lost
    # Each fault is logged, and stdout is for results.
    with capture_logs(), patch.object(Claim, "forbids", forbids):
        return run(simulate(schedule))


async def _link(
    world: World,
    lasting_s: float,
    pairs: Sequence[tuple[Mirror, Mirror, frozenset[int]]],
    *,
    is_calm: bool = False,
) -> None:
    """Run sessions between some nodes for a while, one after the other at each pair."""
    is_over = asyncio.Event()

    async def again(source: Mirror, target: Mirror, partitions: frozenset[int]) -> None:
        while not is_over.is_set():
            try:
                await session(world.dice, source, target, partitions, is_calm=is_calm)
            except* DwcpError:
                world.failed_sessions += 1
            await asyncio.sleep(0.1)

    tasks = [asyncio.ensure_future(again(*pair)) for pair in pairs if pair[2]]
    try:
        await asyncio.sleep(lasting_s)
    finally:
        is_over.set()
        for task in tasks:
            task.cancel()
        for found in await asyncio.gather(*tasks, return_exceptions=True):
            if isinstance(found, Exception):
                raise found
