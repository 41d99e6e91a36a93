"""What does copying a topic cost, with MirrorMaker 2 and with DWCP's mirror?

    python -m benchmarks.mm2 [copy|backlog|live ...] [--rows FILE] [--json]
    python -m benchmarks.mm2 wide [--help]

They take turns in one run, from Kafka of region `a` into Kafka of region `b`.

copy: no WAN; a full topic is copied as fast as it goes. Once random records of 1 KB, once JSON
documents that their producer compressed with zstd. What counts is the middle of the copying.

backlog: no WAN; one partition with 30,000 batches of one 100-byte record is copied onto three
brokers, with three replicas. Timed until a consumer has read all of it, from the replicator's start
and from when the mirror topic appears.

live: region `b` is behind the emulated WAN: 20 Mbit/s, 100 ms, 0.1 % loss each way. JSON documents
come at a steady rate, compressed with zstd. The delay runs from `produce()` to a consumer of
committed records at `b`. `DWCP state` gets them as changes of `dwcp.state`, and merges them, too.
"""

import argparse
import asyncio
import contextlib
import itertools
import json
import logging
import os
import statistics
import subprocess
import sys
import tempfile
import time
from collections.abc import AsyncIterator, Iterable, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, Final

import psutil
from confluent_kafka import Consumer, KafkaError, KafkaException, Producer, TopicPartition
from confluent_kafka.admin import AdminClient, NewTopic

from benchmarks.wan.emulator import A_ADDRESS, B_ADDRESS, EmulatedWan, LinkShape, Side, why_missing
from connectors.embedded.broker import KafkaBroker
from connectors.embedded.host import LOOPBACK, cache_folder, free_port
from connectors.embedded.jars import KAFKA_VERSION, ensure_jars, read_pins
from connectors.embedded.java import find_java
from connectors.embedded.process import GuardedProcess
from connectors.embedded.settings import LOG_SETTINGS
from dwcp.demo.generator import generate
from dwcp.demo.node import NodeProcess
from dwcp.machine import machine
from schemas.partitioning import partition_of
from streams.topics import REGION, REPLICA
from streams.topics import STATE as STATE_TOPIC
from tests.harness.three_brokers import ThreeBrokers

Row = dict[str, Any]
Pool = Sequence[tuple[bytes | None, bytes]]

PARTS: Final = ("copy", "backlog", "live")
BACKLOG: Final = 30_000  # one-record batches
SHAPE: Final = LinkShape(20, 100, 0.001)
PARTITIONS: Final = 4
# Different ones: more than fits into a window of the link. An odd number, so that a partition does
# not get the same ones again.
RECORDS: Final = 19_917
RATES: Final = (150, 1_400)  # documents a second
MIDDLE: Final = (0.3, 0.95)  # of a topic: neither start nor end
POLL_S: Final = 0.02
SENT: Final = "sent_ms"  # header
WARM_UP_S: Final = 8.0
START_MAX_S: Final = 300.0
DRAIN_MAX_S: Final = 20.0

BROKER: Final = {
    "message.max.bytes": str(8 << 20),
    "replica.fetch.max.bytes": str(8 << 20),
    "socket.send.buffer.bytes": "-1",
    "socket.receive.buffer.bytes": "-1",
}
RANDOM_PRODUCER: Final = {"batch.size": 128 << 10, "linger.ms": 50}
JSON_PRODUCER: Final = {"batch.size": 512 << 10, "linger.ms": 50, "compression.type": "zstd"}
CONSUMER: Final = {
    "group.id": "bench",
    "enable.auto.commit": False,
    "isolation.level": "read_committed",
}
MM2_VERSION: Final = "4.1.1"  # connect-mirror has no jar of our brokers' version
MM2: Final = {
    "clusters": "SOURCE, b",
    "plugin.discovery": "service_load",  # a start without a look into each jar
    "b.plugin.discovery": "service_load",
    "SOURCE->b.enabled": "true",
    "b->SOURCE.enabled": "false",
    "emit.heartbeats.enabled": "false",
    "replication.factor": "1",
    "checkpoints.topic.replication.factor": "1",
    "offset-syncs.topic.replication.factor": "1",
    "offset.storage.replication.factor": "1",
    "status.storage.replication.factor": "1",
    "config.storage.replication.factor": "1",
    "sync.topic.acls.enabled": "false",
    "tasks.max": str(PARTITIONS),
    "SOURCE.consumer.receive.buffer.bytes": "-1",
    "SOURCE.consumer.fetch.min.bytes": str(1 << 20),
    "SOURCE.consumer.fetch.max.wait.ms": "100",
    "SOURCE.consumer.max.partition.fetch.bytes": str(8 << 20),
    "SOURCE.consumer.max.poll.records": "5000",
    "b.producer.send.buffer.bytes": "-1",
    "b.producer.batch.size": str(512 << 10),
    "b.producer.linger.ms": "50",
    "b.producer.buffer.memory": str(128 << 20),
    "b.producer.max.request.size": str(8 << 20),
    "b.producer.compression.type": "zstd",
    "b.offset.flush.interval.ms": "10000",
    # Without these two, answers outlive their requests on a lossy path, and nothing arrives.
    "SOURCE.consumer.fetch.max.bytes": str(4 << 20),
    "SOURCE.consumer.request.timeout.ms": "120000",
}
STATE: Final = "DWCP state"
RUN: Final = "DWCP run"  # `dwcp mirror run` on the file of MM2
MM2_QUICK: Final = {"SOURCE.consumer.fetch.min.bytes": "1", "b.producer.linger.ms": "0"}
RIVALS: Final[Mapping[str, dict[str, str]]] = {
    "MM2": {},
    "MM2, quick": MM2_QUICK,  # the same for a short delay
    RUN: {},
    "DWCP raw": {"encoding": "raw"},
    "DWCP window": {"encoding": "window"},
    STATE: {},
}
LIVE_ONLY: Final = ("MM2, quick", STATE)


class Site:
    """Two regions, with or without a WAN between them.

    Attributes:
        source: Kafka of region `a`.
        target: Kafka of region `b`.
        source_from_b: Address of the source for who comes from `b`.
    """

    def __init__(
        self, folder: Path, wan: EmulatedWan | None, *, is_replicated: bool = False
    ) -> None:
        self.replication_factor = 3 if is_replicated else 1
        self.folder = folder
        self.wan = wan
        self.hosts = {"a": A_ADDRESS, "b": B_ADDRESS} if wan else {"a": LOOPBACK, "b": LOOPBACK}
        wide, listener = free_port(), {}
        if wan:
            way = f"WAN://{A_ADDRESS}:{wide}"
            listener = {
                "listeners": way,
                "advertised.listeners": way,
                "listener.security.protocol.map": "WAN:PLAINTEXT",
            }
        self.source = KafkaBroker(folder / "a", port=free_port(), settings=BROKER | listener)
        self.target = (
            ThreeBrokers(folder / "b")
            if is_replicated
            else KafkaBroker(folder / "b", port=free_port(), settings=BROKER)
        )
        self.source_from_b = f"{A_ADDRESS}:{wide}" if wan else self.source.bootstrap

    @property
    def kafka_pids(self) -> list[int]:
        """Of the single brokers that run."""
        brokers = [kafka for kafka in (self.source, self.target) if isinstance(kafka, KafkaBroker)]
        return [broker.pid for broker in brokers if broker.pid is not None]

    def inside(self, side: Side) -> contextlib.AbstractContextManager[None]:
        """Let sockets, threads and processes that are made in the block belong to a region."""
        return self.wan.inside(side) if self.wan else contextlib.nullcontext()

    def line_bytes(self) -> int:
        """Return what the link has carried, both ways."""
        assert self.wan is not None, "there is no link"
        return sum(way["bytes"] for way in self.wan.counters().values())


@dataclass(frozen=True, slots=True)
class Turn:
    """One replicator at work.

    Attributes:
        pids: Its processes.
        kafka_pids: Of both brokers.
        topic: What is copied.
        copy: What it is called in region `b`.
    """

    name: str
    pids: Sequence[int]
    kafka_pids: Sequence[int]
    topic: str
    copy: str

    def mark(self) -> dict[str, float]:
        """Return the time, and the CPU seconds used until then."""
        here = psutil.Process()
        host, ours = psutil.cpu_times(), [here, *here.children(recursive=True)]
        return {
            "s": time.monotonic(),
            "cpu_s": _cpu_s(map(psutil.Process, self.pids)),
            "kafka_cpu_s": _cpu_s(map(psutil.Process, self.kafka_pids)),
            "others_cpu_s": host.user + host.nice + host.system - _cpu_s(ours),
        }

    def row(self, part: str, before: Mapping[str, float], after: Mapping[str, float]) -> Row:
        """Return what all rows have."""
        spent = {name: after[name] - before[name] for name in before}
        memory = sum(psutil.Process(pid).memory_info().rss for pid in self.pids)
        return {
            "part": part,
            "topic": self.topic,
            "replicator": self.name,
            "seconds": round(spent["s"], 2),
            "cores": round(spent["cpu_s"] / spent["s"], 2),
            "kafka_cores": round(spent["kafka_cpu_s"] / spent["s"], 2),
            "others_cores": round(spent["others_cpu_s"] / spent["s"], 2),
            "memory_mb": round(memory / 1e6),
        }


def _cpu_s(processes: Iterable[psutil.Process]) -> float:
    times = [process.cpu_times() for process in processes]
    return sum(one.user + one.system for one in times)


def main() -> None:
    """Run and report."""
    if sys.argv[1:2] == ["wide"]:
        from benchmarks import wide  # noqa: PLC0415 - it imports this module

        wide.main(sys.argv[2:])
        return
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("parts", nargs="*", metavar="|".join(PARTS), help="all if none is named")
    parser.add_argument("--only", action="append", choices=RIVALS, help="may be repeated")
    parser.add_argument("--mb", type=int, default=1_500, help="of record values to copy")
    parser.add_argument("--seconds", type=float, default=20.0, help="that count, of each rate")
    parser.add_argument("--rows", type=Path, help="add to the report in this file")
    parser.add_argument("--keep", type=Path, help="folder for replicators' logs")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    parts = options.parts or PARTS
    if not {*parts} <= {*PARTS}:
        parser.error(f"{' '.join(parts)}: choose copy, backlog or live")
    missing = why_missing() if "live" in parts else None
    if missing is not None:
        sys.exit(missing)
    logging.getLogger("aiokafka").setLevel(logging.CRITICAL)  # it polls brokers that are starting
    report = asyncio.run(_run(parts, options))
    sys.stderr.write("\n".join(table(report["rows"])) + "\n")
    if options.json:
        sys.stdout.write(json.dumps(report) + "\n")


async def _run(parts: Sequence[str], options: argparse.Namespace) -> dict[str, Any]:
    """Return the report; it is also written after each turn."""
    rows: list[Row] = []
    if options.rows and options.rows.exists():
        rows += json.loads(options.rows.read_text())["rows"]
    report = {"machine": machine(kafka=KAFKA_VERSION, mm2=MM2_VERSION), "mm2": MM2, "rows": rows}
    for fetch in (ensure_jars, _mm2_jars):  # the WAN's regions have no way to the registry
        await asyncio.to_thread(fetch)
    pools = await asyncio.to_thread(_make_records)
    for part in parts:
        async for found in _part(part, pools, options):
            rows += found
            if options.rows:
                options.rows.parent.mkdir(parents=True, exist_ok=True)
                options.rows.write_text(json.dumps(report) + "\n")
    return report


def table(rows: Sequence[Row]) -> list[str]:
    """Return Markdown: the median of equal rows, and how far they lie apart."""
    figures = {
        "copy": ("records_per_s", "cpu_s_per_gb", "memory_mb", "others_cores"),
        "backlog": ("since_start_s", "since_topic_s", "others_cores"),
        "live": ("p50_ms", "p99_ms", "wire_bytes_per_event", "cpu_s_per_1000", "others_cores"),
    }
    lines = []
    for part, names in figures.items():
        found: dict[str, list[Row]] = {}
        for row in (row for row in rows if row["part"] == part):
            what = f"{row['rate']}/s" if part == "live" else row["topic"]
            found.setdefault(f"{what} | {row['replicator']}", []).append(row)
        if not found:
            continue
        lines += ["", f"| {part} | replicator | n | {' | '.join(names)} |"]
        lines += ["|" + "---|" * (len(names) + 3)]
        for what, same in sorted(found.items()):
            cells = [_spread([row[name] for row in same]) for name in names]
            lines.append(f"| {what} | {len(same)} | {' | '.join(cells)} |")
    return lines


def _spread(values: Sequence[float]) -> str:
    median, least, most = statistics.median(values), min(values), max(values)
    return f"{median:,g}" if least == most else f"{median:,g} ({least:,g}-{most:,g})"


async def _part(
    part: str, pools: Mapping[str, Pool], options: argparse.Namespace
) -> AsyncIterator[list[Row]]:
    """Let replicators take turns, and yield the rows of each."""
    is_live = part == "live"
    with (
        tempfile.TemporaryDirectory(prefix="dwcp-mm2-") as name,
        EmulatedWan(SHAPE, backward=SHAPE) if is_live else contextlib.nullcontext() as wan,
    ):
        site = Site(Path(name), wan, is_replicated=part == "backlog")
        try:
            with site.inside("a"):
                await site.source.start()
            with site.inside("b"):
                await site.target.start()
            rivals = [one for one in options.only or RIVALS if is_live or one not in LIVE_ONLY]
            if is_live:
                names = [
                    STATE_TOPIC if one == STATE else f"live{n}" for n, one in enumerate(rivals)
                ]
                turns = [*zip(rivals, names, strict=True)]
            elif part == "backlog":
                turns = [(rival, "singles") for rival in rivals]
                await asyncio.to_thread(_fill_singly, site, "singles")
            else:
                turns = [(rival, topic) for topic in pools for rival in rivals]
                await asyncio.to_thread(_fill, site, pools, options.mb * 1_000_000)
            for number, (rival, topic) in enumerate(turns):
                _say(f"{rival}: {topic}")
                if is_live and rival != STATE:
                    _create(site, topic)
                if part == "backlog":
                    yield [await _backlog(site, rival, topic, f"{part}{number}", options)]
                    continue
                async with _turn(site, rival, topic, f"{part}{number}", options) as turn:
                    if is_live:
                        pool = _changes(pools["json"]) if rival == STATE else pools["json"]
                        live = (site, turn, pool, options.seconds)
                        yield await asyncio.to_thread(_live, *live)
                    else:
                        yield [await asyncio.to_thread(_copy, site, turn, pools[topic])]
        finally:
            await site.target.stop()
            await site.source.stop()


def _mm2_jars() -> list[Path]:
    """Return the jars that MirrorMaker 2 needs, in the user's cache."""
    pins = read_pins(Path(__file__).with_name("mm2.lock").read_text("ascii"))
    return ensure_jars(cache_folder() / f"mm2-{MM2_VERSION}", pins=pins)


def _say(text: str) -> None:
    sys.stderr.write(text + "\n")


def _make_records() -> dict[str, Pool]:
    """Return keys and values, by topic."""
    changes = (one for one in generate("documents", 2 * RECORDS, ["a"], seed=1) if one.document)
    documents = [
        (one.entity.encode(), json.dumps(one.document, separators=(",", ":")).encode())
        for one in itertools.islice(changes, RECORDS)
    ]
    return {"random": [(None, os.urandom(1_024)) for _ in range(RECORDS)], "json": documents}


def _changes(pool: Pool) -> Pool:
    """Return documents as any Kafka client writes them to `dwcp.state`."""
    return [
        (key, b'{"entity": "%b", "document": %b}' % (key or b"", document))
        for key, document in pool
    ]


def _fill(site: Site, pools: Mapping[str, Pool], size_bytes: int) -> None:
    """Write so many bytes of values into each topic."""
    for topic, pool in pools.items():
        _say(f"filling {topic}")
        _create(site, topic)
        producer = _producer(site, topic)
        for number in range(size_bytes // _mean_bytes(pool)):
            key, value = pool[number % len(pool)]
            while True:
                try:
                    producer.produce(topic, value, key, number % PARTITIONS)
                except BufferError:
                    producer.poll(0.1)
                else:
                    break
        producer.flush()


def _fill_singly(site: Site, topic: str) -> None:
    _say(f"filling {topic}")
    _create(site, topic, 1)
    settings = {"batch.num.messages": 1, "enable.idempotence": True}
    producer = Producer({"bootstrap.servers": site.source.bootstrap, **settings})
    for number in range(BACKLOG):
        producer.produce(topic, b"%010d" % number + os.urandom(90))
    producer.flush()


def _mean_bytes(pool: Pool) -> int:
    return sum(len(value) for _, value in pool) // len(pool)


def _create(site: Site, topic: str, partitions: int = PARTITIONS) -> None:
    with site.inside("a"):
        admin = AdminClient({"bootstrap.servers": site.source.bootstrap})
    admin.create_topics([NewTopic(topic, partitions, 1)])[topic].result(30)


def _producer(site: Site, topic: str) -> Producer:
    settings = RANDOM_PRODUCER if topic == "random" else JSON_PRODUCER
    with site.inside("a"):
        return Producer({"bootstrap.servers": site.source.bootstrap, **settings})


@contextlib.asynccontextmanager
async def _turn(
    site: Site, rival: str, topic: str, region: str, options: argparse.Namespace
) -> AsyncIterator[Turn]:
    """Run a replicator during the block; each has another `region` name for `a`: all is new."""
    folder = (options.keep or site.folder).absolute() / region
    folder.mkdir(parents=True)
    async with contextlib.AsyncExitStack() as stack:
        if rival.startswith("MM2") or rival == RUN:
            settings = {"SOURCE->b.topics": topic, "SOURCE.bootstrap.servers": site.source_from_b}
            settings["b.bootstrap.servers"] = site.target.bootstrap
            settings["replication.factor"] = str(site.replication_factor)
            lines = [f"{key}={value}\n" for key, value in (MM2 | RIVALS[rival] | settings).items()]
            (folder / "mm2.properties").write_text("".join(lines).replace("SOURCE", region))
            with site.inside("b"):
                if rival == RUN:
                    process = await _start_mirror_run(folder, f"--region=b=b-{region}")
                    stack.callback(_forget_region, site, ("b",))
                else:
                    process = await start_mm2(folder, "--clusters", "b")
            stack.push_async_callback(process.stop)
            pids = [process.pid]
        else:
            a, b = (
                NodeProcess(side, folder / side, host=host) for side, host in site.hosts.items()
            )
            stack.push_async_callback(a.stop)
            stack.push_async_callback(b.stop)
            topics = [] if rival == STATE else [{"from": region, "topic": topic}]
            mirror = {"topics": topics, **RIVALS[rival]}
            with site.inside("a"):
                config = _config(region, site.source, {f"b-{region}": b})
                await a.start(config | {"mirror": RIVALS[rival]})
            with site.inside("b"):
                config = _config(f"b-{region}", site.target, {region: a})
                await b.start(config | {"mirror": mirror})
            stack.callback(_forget_region, site)
            pids = [a.process.pid, b.process.pid]
        copy = REPLICA if rival == STATE else f"{region}.{topic}"
        yield Turn(rival, pids, site.kafka_pids, topic, copy)


def _forget_region(site: Site, sides: Sequence[Side] = ("a", "b")) -> None:
    """Let the next turn give these Kafkas another region's name."""
    brokers: dict[Side, KafkaBroker | ThreeBrokers] = {"a": site.source, "b": site.target}
    for side in sides:
        with site.inside(side):
            admin = AdminClient({"bootstrap.servers": brokers[side].bootstrap})
            admin.delete_topics([REGION])[REGION].result(30)


async def _start_mirror_run(folder: Path, *options: str) -> GuardedProcess:
    command = [sys.executable, "-m", "dwcp", "mirror", "run", "mm2.properties", *options]
    with (folder / "dwcp.log").open("wb") as log:
        return await GuardedProcess.start(
            [*command, f"--port={free_port()}"], cwd=folder, stderr=log
        )


async def start_mm2(folder: Path, *options: str) -> GuardedProcess:
    """Start MirrorMaker 2 with the memory and the collector that Kafka's own script gives it.

    Args:
        folder: Where `mm2.properties` is.
        options: More words of the command.
    """
    (folder / "log4j2.properties").write_text(LOG_SETTINGS)
    (folder / "logs").mkdir()
    java = find_java()
    command = [str(java.executable), *java.quiet_flags, "-Xms256M", "-Xmx2G"]
    command += ["-XX:+UseG1GC", "-XX:MaxGCPauseMillis=20", "-XX:InitiatingHeapOccupancyPercent=35"]
    command += ["-Dlog4j2.configurationFile=log4j2.properties", "-cp"]
    command += [os.pathsep.join(map(str, _mm2_jars()))]
    command += ["org.apache.kafka.connect.mirror.MirrorMaker", "mm2.properties", *options]
    with (folder / "mm2.log").open("wb") as log:
        return await GuardedProcess.start(command, cwd=folder, stdout=log, stderr=subprocess.STDOUT)


def _config(
    region: str, kafka: KafkaBroker | ThreeBrokers, peers: Mapping[str, NodeProcess]
) -> Row:
    return {
        "region": region,
        "kafka": {"bootstrap": kafka.bootstrap},
        "link": {"plain": True},
        "peers": {name: node.link_address for name, node in peers.items()},
    }


def _reader(site: Site, turn: Turn, partitions: int = PARTITIONS) -> Consumer:
    """Return a consumer of the copy, once there is one."""
    with site.inside("b"):
        consumer = Consumer({"bootstrap.servers": site.target.bootstrap, **CONSUMER})
    deadline_s = time.monotonic() + START_MAX_S
    while turn.copy not in consumer.list_topics(timeout=10).topics:
        _check(deadline_s, f"{turn.name} did not create {turn.copy}")
    consumer.assign([TopicPartition(turn.copy, number, 0) for number in range(partitions)])
    return consumer


def _check(deadline_s: float, text: str) -> None:
    if time.monotonic() > deadline_s:
        raise SystemExit(f"{text} in time; its logs are in the folder that --keep names")
    time.sleep(POLL_S)


def _copy(site: Site, turn: Turn, pool: Pool) -> Row:
    """Watch how a whole topic is copied."""
    source = Consumer({"bootstrap.servers": site.source.bootstrap, **CONSUMER})
    total = _end(source, turn.topic)
    target = _reader(site, turn)
    target.unassign()
    marks: list[tuple[int, dict[str, float]]] = []
    deadline_s = time.monotonic() + START_MAX_S
    for share in MIDDLE:
        while (copied := _end(target, turn.copy)) < share * total:
            _check(deadline_s, f"{turn.name} did not copy {turn.topic}")
        marks.append((copied, turn.mark()))
    (first, before), (last, after) = marks
    row = turn.row("copy", before, after)
    size_gb = (last - first) * _mean_bytes(pool) / 1e9
    return row | {
        "records_per_s": round((last - first) / (after["s"] - before["s"])),
        "cpu_s_per_gb": round((after["cpu_s"] - before["cpu_s"]) / size_gb, 2),
        "kafka_cpu_s_per_gb": round((after["kafka_cpu_s"] - before["kafka_cpu_s"]) / size_gb, 2),
    }


async def _backlog(
    site: Site, rival: str, topic: str, region: str, options: argparse.Namespace
) -> Row:
    """The consumer comes first: a replicator may copy before it reports that it has started."""
    expected = Turn(rival, (), (), topic, f"{region}.{topic}")
    reading = asyncio.create_task(asyncio.to_thread(_read_backlog, site, expected))
    async with _turn(site, rival, topic, region, options):
        return await reading


def _read_backlog(site: Site, turn: Turn) -> Row:
    before = turn.mark()
    with contextlib.closing(_reader(site, turn, 1)) as target:
        created_s = time.monotonic()
        numbers: list[int] = []
        while len(numbers) < BACKLOG:
            _check(created_s + START_MAX_S, f"{turn.name} did not copy {turn.topic}")
            messages = target.consume(BACKLOG, POLL_S)
            numbers += (int(message.value()[:10]) for message in messages if not message.error())
        after = turn.mark()
        replicas = target.list_topics(turn.copy, 10).topics[turn.copy].partitions[0].replicas
    row = turn.row("backlog", before, after)
    return {name: row[name] for name in ("part", "topic", "replicator", "others_cores")} | {
        "since_start_s": round(after["s"] - before["s"], 1),
        "since_topic_s": round(after["s"] - created_s, 1),
        "replicas": len(replicas),
        "is_equal": numbers == [*range(BACKLOG)],
    }


def _end(consumer: Consumer, topic: str) -> int:
    """Return how many records a topic has; 0 while it has only just been made."""
    places = [TopicPartition(topic, number) for number in range(PARTITIONS)]
    try:
        return sum(consumer.get_watermark_offsets(place, timeout=10)[1] for place in places)
    except KafkaException as error:
        if error.args[0].code() == KafkaError.NOT_LEADER_FOR_PARTITION:
            return 0
        raise


class _Flow:
    """Documents that are written at a steady rate and read where they are copied to.

    Attributes:
        sent: How many were written.
        arrived: When each was written, in ms since 1970, and how many ms later it was read.
    """

    def __init__(self, ends: tuple[Producer, Consumer], topic: str, pool: Pool, rate: int) -> None:
        self._producer, self._reader = ends
        self._topic, self._pool, self._rate = topic, pool, rate
        self._due_s = time.monotonic()
        self.sent = 0
        self.arrived: list[tuple[int, float]] = []

    def run(self, seconds: float) -> None:
        """Write and read for so long."""
        end_s = time.monotonic() + seconds
        while (now_s := time.monotonic()) < end_s:
            while self._due_s <= now_s:
                key, value = self._pool[self.sent % len(self._pool)]
                place = partition_of((key or b"").decode(), PARTITIONS)
                headers = {SENT: str(_now_ms())}
                self._producer.produce(self._topic, value, key, place, headers=headers)
                self.sent += 1
                self._due_s += 1 / self._rate
            self._producer.poll(0)
            self.read(min(self._due_s, end_s) - now_s)

    def read(self, wait_s: float) -> None:
        """Read one document, if there is one in time."""
        message = self._reader.poll(max(0.0, wait_s))
        sent_ms = message and dict(message.headers() or ()).get(SENT)
        if sent_ms:  # else it is one of DWCP's own, which say that a log goes on
            self.arrived.append((int(sent_ms), time.time() * 1_000 - int(sent_ms)))


def _now_ms() -> int:
    return time.time_ns() // 1_000_000


def _live(site: Site, turn: Turn, pool: Pool, seconds: float) -> list[Row]:
    """Write and read at each rate."""
    ends = (_producer(site, turn.topic), _reader(site, turn))
    return [
        _at_rate(site, turn, _Flow(ends, turn.topic, pool, rate), rate, seconds) for rate in RATES
    ]


def _at_rate(site: Site, turn: Turn, flow: _Flow, rate: int, seconds: float) -> Row:
    deadline_s = time.monotonic() + START_MAX_S
    while not flow.arrived:
        _check(deadline_s, f"{turn.name} copied nothing of {turn.topic}")
        flow.run(0.1)
    flow.run(WARM_UP_S)
    begin_ms, sent, line_bytes, before = _now_ms(), flow.sent, site.line_bytes(), turn.mark()
    flow.run(seconds)
    sent, line_bytes, after = flow.sent - sent, site.line_bytes() - line_bytes, turn.mark()
    end_ms, deadline_s = _now_ms(), time.monotonic() + DRAIN_MAX_S
    while len(flow.arrived) < flow.sent and time.monotonic() < deadline_s:
        flow.read(0.1)
    delays_ms = sorted(delay for at_ms, delay in flow.arrived if begin_ms <= at_ms < end_ms)
    row = turn.row("live", before, after)
    return row | {
        "rate": rate,
        "events": sent,
        "missing": flow.sent - len(flow.arrived),  # after the time to drain; negative: repeated
        "p50_ms": round(delays_ms[len(delays_ms) // 2]),
        "p99_ms": round(delays_ms[len(delays_ms) * 99 // 100]),
        "wire_bytes_per_event": round(line_bytes / sent),
        "cpu_s_per_1000": round((after["cpu_s"] - before["cpu_s"]) * 1_000 / sent, 2),
    }


if __name__ == "__main__":
    main()
