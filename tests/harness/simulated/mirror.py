"""Copies topics between two regions in virtual time, while links, nodes and Kafka fail.

It runs the product's own loops (`streams.mirror.io`). Only Kafka and the sockets are stood in for:
logs are in memory, and a session is two queues with a delay.

What goes wrong: transactions fail, before or after they are written, and their ids are blocked;
sessions end at any moment, some after one of their directions has gone silent; partitions move
between the nodes of both regions, and two nodes may both think that they own one; a broker tells an
old end of its log; retention deletes records before they are copied, and an operator resumes the
copy; the Schema Registries of both regions do not answer.
"""

import asyncio
import contextlib
import itertools
import random
import struct
from collections.abc import Callable, Collection, Iterable, Sequence
from dataclasses import dataclass, field, replace
from typing import Any, NamedTuple

from structlog.testing import capture_logs

from connectors.log import Append, LogRecord, NewRecord, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog, MemoryWriter
from schemas.errors import (
    DwcpError,
    LogUnavailableError,
    OutcomeUnknownError,
    SchemaRegistryError,
)
from schemas.registry import Record, decode_bare, encode_bare
from streams import topics
from streams.mirror.io.mirror import Mirror, MirrorSettings
from streams.mirror.io.registry import Registry
from streams.mirror.io.slots import Place
from streams.mirror.io.source import MirrorSource
from streams.mirror.io.upstream import Upstream
from streams.mirror.messages import SourceNode
from streams.mirror.rules import Rule
from streams.ownership.assignment import Assignment, Share
from tests.harness.virtual_time import run
from transport.amst.traffic import Traffic
from transport.messages import supported_capabilities

SIDES = ("source", "target")
SLOTS = 3
CAPABILITIES = supported_capabilities()
TOPICS = ("orders", "payments")
FRAMED = "orders"  # its keys name schemas
OTHER_ID = 1_000  # between a schema's ids in the two registries
PARTITIONS = 4


class FailingWriter(MemoryWriter):
    """Fails now and then: before it writes, or after, when only the answer is lost."""

    dice = random.Random(0)
    failures = 0.0

    async def append_all(self, appends: Sequence[Append]) -> list[list[int]]:
        await asyncio.sleep(self.dice.random() * 0.1)
        chance = self.dice.random()
        if chance < self.failures / 2:
            for one in appends:  # what a transaction wrote before it failed stays, and is not read
                self._cluster.append(
                    one.topic, one.partition, NewRecord(None, b""), is_aborted=True
                )
            self._failure = LogUnavailableError("no broker")
            raise self._failure
        found = await super().append_all(appends)
        await asyncio.sleep(self.dice.random() * 0.1)
        if chance < self.failures:
            self._failure = OutcomeUnknownError("no answer")
            raise self._failure
        return found

    def _is_overtaken(self, *_: object) -> bool:
        """Nothing is compacted here, so claims must do alone: else keys would hide their faults."""
        return False


class FailingLog(MemoryLog):
    """A log whose writers fail now and then."""

    def __init__(self, cluster: MemoryCluster, dice: random.Random, failures: float) -> None:
        super().__init__(cluster)
        self._own = cluster
        self._kind: type[FailingWriter] = type(
            "Writer", (FailingWriter,), {"dice": dice, "failures": failures}
        )

    async def open_writer(self, name: str, *spare_names: str) -> MemoryWriter:
        await asyncio.sleep(0.01)
        is_blocked = spare_names and self._kind.dice.random() < 2 * self._kind.failures
        return self._kind(self, self._own, spare_names[0] if is_blocked else name)

    async def end_offsets(
        self, topic: str, partitions: Collection[int] | None = None
    ) -> dict[int, int]:
        """Tell an old end now and then, as a broker that was paused does when it wakes."""
        ends = await super().end_offsets(topic, partitions)
        if self._kind.dice.random() >= self._kind.failures:
            return ends
        starts = await self.start_offsets(topic, partitions)
        return {p: self._kind.dice.randint(starts[p], end) for p, end in ends.items()}


class FailingRegistry(Registry):
    """A Schema Registry that does not answer now and then."""

    def __init__(self, log: FailingLog) -> None:
        super().__init__("")
        self._kind = log._kind

    async def read(self, subject: str, number: int) -> list[str] | None:
        await self._wait()
        return [f"{number}"] if subject == f"{FRAMED}-key" else None

    async def write(self, versions: Iterable[str], rename: Callable[[str], str]) -> int:
        await self._wait()
        assert rename(FRAMED) == f"east.{FRAMED}"
        return int([*versions][-1]) + OTHER_ID

    async def _wait(self) -> None:
        await asyncio.sleep(self._kind.dice.random() * 0.1)
        if self._kind.dice.random() < self._kind.failures:
            raise SchemaRegistryError("no answer")


def framed(number: int) -> bytes:
    """Return a key that names a schema."""
    return struct.pack(">xi", number) + b"k"


@dataclass
class Schedule:
    """What happens in one run.

    Attributes:
        seed: Of all that is left to chance.
        failures: Share of transactions that fail.
        session_s: How long a session lasts, on average.
        records: Written in all.
        retention: Share of writes after which old records of a partition are deleted.
    """

    seed: int
    failures: float = 0.1
    session_s: float = 1.0
    records: int = 400
    retention: float = 0.02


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
    """Two regions with two nodes each; `west` copies topics of `east`.

    Attributes:
        written: Committed records of each partition, also those that retention has deleted.
        lost: Those that were deleted before they were copied.
        overruns: How often an operator had to decide.
    """

    schedule: Schedule
    failed_sessions: int = 0
    overruns: int = 0
    written: dict[Place, list[bytes]] = field(default_factory=dict)
    lost: set[bytes] = field(default_factory=set)
    dice: random.Random = field(init=False)
    east: MemoryCluster = field(init=False)
    west: MemoryCluster = field(init=False)

    def __post_init__(self) -> None:
        self.dice = random.Random(self.schedule.seed)
        self.east, self.west = (MemoryCluster(lambda: 0) for _ in range(2))
        for cluster in (self.east, self.west):
            for spec in topics.topic_specs(topics.TopicSettings(SLOTS)):
                cluster.create(spec)
        for topic in TOPICS:
            self.east.create(TopicSpec(topic, PARTITIONS))
            self.written |= {(topic, partition): [] for partition in range(PARTITIONS)}

    def node(self, region: str, peer: str, cluster: MemoryCluster) -> Mirror:
        """Start a node's mirror."""
        rules = [Rule("east", topic, schema_ids=topic == FRAMED) for topic in TOPICS]
        log = FailingLog(cluster, self.dice, self.schedule.failures)
        registry = FailingRegistry(log)
        settings = MirrorSettings(region, (peer,), SLOTS, window_bytes=2_000, registry=registry)
        return Mirror(settings, log, rules if region == "west" else [])

    async def write(self) -> None:
        """Write records, some of them in transactions that are aborted; old ones are deleted."""
        for number in range(self.schedule.records):
            place = (self.dice.choice(TOPICS), self.dice.randrange(PARTITIONS))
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
            await asyncio.sleep(self.dice.expovariate(100))

    async def operate(self, node: Mirror) -> None:
        """Resume what was stopped because records are gone, as an operator does; for ever."""
        for decision in itertools.count(1):
            await asyncio.sleep(1)
            for row in node.to_json():
                if row["state"] == "stopped" and row["reason"].startswith("RetentionOverrun"):
                    self.overruns += 1
                    rule = replace(node.rule("east", row["topic"]), resume_at="earliest")
                    await node.change("east", rule.topic, replace(rule, resumed_ms=decision))

    def copied(self, place: Place) -> list[bytes | None]:
        """Return what a copy holds."""
        name = f"east.{place[0]}"
        return _values(self.west, name, place[1]) if name in self.west.topics() else []

    def differences(self) -> list[str]:
        """Return in what copies differ from all that was written; each record once, in order."""
        found = []
        for place, written in self.written.items():
            copy = self.copied(place)
            wanted = [value for value in written if value in copy or value not in self.lost]
            if wanted != copy:
                found.append(f"{place[0]}/{place[1]}: {wanted} became {copy}")
            added = OTHER_ID if place[0] == FRAMED else 0
            found += [
                f"{place[0]}/{place[1]}: {record} names another schema"
                for record in (_records(self.west, f"east.{place[0]}", place[1]) if copy else ())
                if record.key != framed(int(record.value or b"") // 20 + 1 + added)
            ]
        return found

    def skipped(self, node: Mirror) -> list[str]:
        """Return where a reader that changes region would miss a record, by the offset maps."""
        found = []
        for topic, partition in self.written:
            map_ = node._slots.get("east", partition % SLOTS).map((topic, partition))
            copy = _records(self.west, f"east.{topic}", partition)
            at = {record.value: record.offset for record in copy}
            for record in _records(self.east, topic, partition):
                here = at[record.value]
                if map_.to_target(record.offset) > here or map_.to_source(here) > record.offset:
                    found.append(f"{topic}/{partition}: {record.offset} is {here}")
        return found


def _values(cluster: MemoryCluster, topic: str, partition: int) -> list[bytes | None]:
    return [record.value for record in _records(cluster, topic, partition)]


def _records(cluster: MemoryCluster, topic: str, partition: int) -> list[LogRecord]:
    start, end = cluster.offsets(topic)[partition]
    return cluster.read(topic, partition, start, end).records


def over_the_wire(schema, message, capabilities):
    return decode_bare(schema, encode_bare(schema, message, capabilities), capabilities)


async def session(
    dice: random.Random,
    source: Mirror,
    target: Mirror,
    partitions: frozenset[int],
    *,
    is_calm: bool,
    capabilities: frozenset[str] = CAPABILITIES,
) -> None:
    """Run one session until it is cancelled or fails; the source node holds `partitions`."""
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
        send("target", lambda end: end.on_unit(traffic, unit))

    def begun(end: MirrorSource | Upstream) -> None:
        ends["source" if isinstance(end, MirrorSource) else "target"] = end

    async with asyncio.TaskGroup() as tasks:
        regions = (source._settings.region, target._settings.region)
        tasks.create_task(source.ship(regions[1], (answer, submit), begun, capabilities))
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
    targets = [world.node("west", "east", world.west) for _ in range(2)]
    running = [asyncio.ensure_future(target.run()) for target in targets]
    running += [asyncio.ensure_future(world.operate(target)) for target in targets]
    writing = asyncio.ensure_future(world.write())
    everything = frozenset(range(SLOTS))
    while not writing.done():
        _rebalance(world.dice, targets)
        lasting_s = world.dice.expovariate(1 / schedule.session_s)
        ends = itertools.product(zip(sources, _shares(world.dice), strict=True), targets)
        await _link(world, lasting_s, [(source, target, slots) for (source, slots), target in ends])
    for mirror in (*sources, *targets):
        assert isinstance(mirror._log, FailingLog)
        mirror._log._kind.failures = 0.0
    targets[1].hold(frozenset())
    targets[0].hold(everything)
    await _link(world, 60, [(sources[0], targets[0], everything)], is_calm=True)
    wrong = world.differences()
    check = "each record once, in order" if wrong else ""
    if not wrong:
        rows = targets[0].to_json()
        wrong = [
            f"{row['topic']}: {row['state']}, {row['reason']}" for row in rows if row["reason"]
        ]
        check = "all copies are up again" if wrong else ""
    if not wrong:
        wrong = world.skipped(targets[0])
        check = "who changes region skips nothing" if wrong else ""
    for task in running:
        task.cancel()
    await asyncio.wait(running)
    for task in running:
        with contextlib.suppress(asyncio.CancelledError):
            task.result()
    numbers = (schedule.records, world.failed_sessions, world.overruns)
    return MirrorReport(schedule.seed, check, "; ".join(wrong), *numbers)


def run_mirror(seed: int) -> MirrorReport:
    """Run the schedule of a seed."""
    random.seed(seed)  # the audit log waits a random time before it tries again
    with capture_logs():  # each fault is logged, and stdout is for results
        # Frequent overruns make an operator's decision coincide with a rebalance.
        return run(simulate(Schedule(seed, retention=0.15) if seed % 2 else Schedule(seed)))


def _rebalance(dice, nodes):
    """Assign shares, or whole slots as during an upgrade; a zombie keeps what it had."""
    generation = dice.randbytes(8).hex() if dice.random() < 0.5 else ""
    for number, (node, slots) in enumerate(zip(dice.sample(nodes, 2), _shares(dice), strict=True)):
        if dice.random() >= 0.2:
            node.assign(Assignment(slots, Share(number, 2, generation) if generation else None))


def _shares(dice: random.Random) -> list[frozenset[int]]:
    """Deal the slots to two nodes."""
    cut, order = dice.randrange(SLOTS + 1), dice.sample(range(SLOTS), SLOTS)
    return [frozenset(order[:cut]), frozenset(order[cut:])]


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
    await asyncio.sleep(lasting_s)
    is_over.set()
    for task in tasks:
        task.cancel()
    for found in await asyncio.gather(*tasks, return_exceptions=True):
        if isinstance(found, Exception):
            raise found
