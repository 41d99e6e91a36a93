"""Mirrors a whole cluster with DWCP and with MirrorMaker 2: `make bench-mm2 ARGS=wide`.

Each turn gets two new brokers, topics of six partitions, and 200 groups that commit every 5 s.

start: from launching the replicator until a committed record is readable in every partition.
idle, loaded: CPU without records, and with 1,000 a second to random partitions.
resume: under that load the process at the target is killed; from its restart until every
partition has a record that was written after the kill.

At the end a stock consumer compares every record.
"""

import argparse
import asyncio
import contextlib
import json
import logging
import sys
import tempfile
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

import psutil

from benchmarks.mm2 import replicators as mm2
from benchmarks.mm2.meter import Meter
from benchmarks.mm2.site import Row, Site
from benchmarks.wide_traffic import PER_TOPIC, PREFIX, RATE, Traffic
from connectors.embedded.jars import KAFKA_VERSION
from connectors.embedded.process import GuardedProcess
from connectors.kafka.cluster import Cluster
from connectors.kafka.offsets import list_offsets
from dwcp.demo.node import NodeProcess
from dwcp.machine import machine
from schemas.errors import LogError

SIZES: Final = (30, 300, 3_000)
COPY_MAX_S: Final = 300.0
POLL_S: Final = 0.2
POLLED_TOPICS: Final = 10  # at a time, so that waiting costs the broker little
MM2: Final = mm2.WAN_SETTINGS | {
    "SOURCE->b.topics": "wide-.*",
    "SOURCE->b.groups": "app-.*",
    "b.producer.batch.size": str(16 << 10),  # it allocates one for each partition
    "b.scheduled.rebalance.max.delay.ms": "0",  # else it resumes after five minutes
    "scheduled.rebalance.max.delay.ms": "0",
    "sync.group.offsets.enabled": "true",
    "sync.group.offsets.interval.seconds": "2",  # about as often as DWCP
    "emit.checkpoints.interval.seconds": "2",
}


class Dwcp:
    """One node in each region, with default settings and a plain link."""

    def __init__(self, site: Site, folder: Path) -> None:
        self._bootstraps = {"a": site.source.bootstrap, "b": site.target.bootstrap}
        self._nodes = {region: NodeProcess(region, folder / region) for region in "ab"}

    @property
    def processes(self) -> list[GuardedProcess]:
        """Those that run; the last one writes to the target."""
        return [node.process for node in self._nodes.values() if node.is_running]

    async def start(self) -> None:
        """Start what does not run."""
        await asyncio.gather(self._start("a", "b"), self._start("b", "a"))

    async def _start(self, region: str, peer: str) -> None:
        topics = [{"from": "a", "topic": "wide-*"}] if region == "b" else []
        config = {
            "region": region,
            "kafka": {"bootstrap": self._bootstraps[region]},
            "link": {"plain": True},
            "peers": {peer: self._nodes[peer].link_address},
            "mirror": {"topics": topics, "groups": {"app-*": "a"}},
        }
        if not self._nodes[region].is_running:
            await self._nodes[region].start(config)


class MirrorMaker:
    """One process, with the same methods as `Dwcp`."""

    def __init__(self, site: Site, folder: Path) -> None:
        self.processes: list[GuardedProcess] = []
        self._folder = folder
        self._settings = MM2 | {
            "SOURCE.bootstrap.servers": site.source.bootstrap,
            "b.bootstrap.servers": site.target.bootstrap,
        }

    async def start(self) -> None:
        """Start it, or start it again."""
        folder = self._folder / ("resumed" if self.processes else "started")
        folder.mkdir(parents=True)
        text = "".join(f"{key}={value}\n" for key, value in self._settings.items())
        (folder / "mm2.properties").write_text(text.replace("SOURCE", "a"))
        self.processes = [await mm2.start_mm2(folder, "--clusters", "b")]


REPLICATORS: Final[dict[str, type[Dwcp | MirrorMaker]]] = {"DWCP": Dwcp, "MM2": MirrorMaker}


class Turn:
    """One replicator at one size; `row` keeps what was measured if a later step fails."""

    def __init__(self, site: Site, replicator: Dwcp | MirrorMaker, partition_count: int) -> None:
        self.row: Row = {}
        self._site = site
        self._replicator = replicator
        self._traffic = Traffic(site.source.bootstrap, site.target.bootstrap, partition_count)

    async def run(self, seconds: float) -> None:
        """Measure; each CPU window follows a warm-up of the same length."""
        traffic, row = self._traffic, self.row
        await asyncio.to_thread(traffic.create)
        with traffic.running():
            await self._start("start", 0)
            await self._measure("idle", seconds)
            traffic.rate = RATE
            delays_ms, _ = await asyncio.gather(
                asyncio.to_thread(traffic.delays_ms, seconds, seconds),
                self._measure("loaded", seconds),
            )
            for percentile in (50, 99) if delays_ms else ():
                row[f"p{percentile}_ms"] = round(delays_ms[len(delays_ms) * percentile // 100])
            await _kill(self._replicator.processes[-1:])
            await self._start("resume", await asyncio.to_thread(traffic.mark))
        await asyncio.to_thread(traffic.mark)
        row |= await asyncio.to_thread(traffic.verify)

    async def _start(self, phase: str, since_ms: int) -> None:
        _say(phase)
        began_s, connections = time.monotonic(), _accepted_connections()
        async with asyncio.TaskGroup() as tasks:  # it may copy before it reports that it is ready
            tasks.create_task(self._replicator.start())
            await self._copied(since_ms)
            self.row[f"{phase}_s"] = round(time.monotonic() - began_s, 1)
            self.row[f"{phase}_connections"] = _accepted_connections() - connections

    async def _copied(self, since_ms: int) -> None:
        """Wait until each mirror partition has a committed record of this time or later.

        A transaction marker counts too, so the newest records may still be in flight.
        """
        settings = {"bootstrap_servers": self._site.target.bootstrap, "request_timeout_ms": 30_000}
        cluster, times = Cluster(settings), dict.fromkeys(range(PER_TOPIC), since_ms)

        async def wait_for(topic: str) -> None:
            while True:
                with contextlib.suppress(LogError):
                    if min((await list_offsets(cluster, PREFIX + topic, times)).values()) >= 0:
                        return
                await asyncio.sleep(POLL_S)

        topics = self._traffic.topics
        try:
            async with asyncio.timeout(COPY_MAX_S):
                for first in range(0, len(topics), POLLED_TOPICS):
                    await wait_for(topics[first])
                    await asyncio.gather(*map(wait_for, topics[first + 1 : first + POLLED_TOPICS]))
        finally:
            await cluster.close()

    async def _measure(self, phase: str, seconds: float) -> None:
        await asyncio.sleep(seconds)
        pids = [process.pid for process in self._replicator.processes]
        _say(f"{phase}: pids {' '.join(map(str, pids))}")
        turn = Meter(pids, self._site.kafka_pids)
        before, stored = turn.mark(), self._traffic.stored_count
        await asyncio.sleep(seconds)
        after = turn.mark()
        figures = turn.row(before, after)
        figures["cores"] = round((after["cpu_s"] - before["cpu_s"]) / figures["seconds"], 3)
        figures["records_per_s"] = round((self._traffic.stored_count - stored) / figures["seconds"])
        for name in ("cores", "kafka_cores", "others_cores", "memory_mb", "records_per_s"):
            self.row[f"{phase}_{name}"] = figures[name]


def main(arguments: Sequence[str] | None = None) -> None:
    """Run and report; exits with 1 if a turn failed or DWCP's copy differs."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--only", action="append", choices=REPLICATORS, help="may be repeated")
    parser.add_argument("--partitions", type=int, nargs="+", default=SIZES, help="multiples of 6")
    parser.add_argument("--seconds", type=float, default=15.0, help="of each CPU window")
    parser.add_argument(
        "--rows", type=Path, default=Path("out/wide.json"), help="rewritten after each turn"
    )
    parser.add_argument("--keep", type=Path, help="new folder for the replicators' logs")
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args(arguments)
    if any(count <= 0 or count % PER_TOPIC for count in options.partitions):
        parser.error(f"--partitions {options.partitions}: give positive multiples of {PER_TOPIC}")
    logging.getLogger("aiokafka").setLevel(logging.CRITICAL)  # it polls brokers that are starting
    names = options.only or [*REPLICATORS]
    if "MM2" in names:
        mm2.mm2_jars()  # a download must not count as its start
    rows: list[Row] = []
    host = machine(kafka=KAFKA_VERSION, mm2=mm2.MM2_VERSION)
    report = {"machine": host, "mm2": MM2, "rows": rows}
    options.rows.parent.mkdir(parents=True, exist_ok=True)
    for count in options.partitions:
        for name in names:
            _say(f"{name}, {count:,} partitions")
            rows.append(asyncio.run(_turn(name, count, options)))
            options.rows.write_text(json.dumps(report) + "\n")
    sys.stdout.write((json.dumps(report) if options.json else table(rows)) + "\n")
    if any(map(_has_failed, rows)):
        sys.exit(1)


def table(rows: Sequence[Row]) -> str:
    """Return Markdown with a column for each turn."""
    names = dict.fromkeys(name for row in rows for name in row)
    lines = [f"| {name} | {' | '.join(str(row.get(name, '')) for row in rows)} |" for name in names]
    return "\n".join([lines[0], "|" + "---|" * (len(rows) + 1), *lines[1:]])


def _has_failed(row: Row) -> bool:
    is_exact = not any(row.get(name) for name in ("missing", "repeated", "altered"))
    return "error" in row or (row["replicator"] == "DWCP" and not is_exact)


async def _turn(name: str, partition_count: int, options: argparse.Namespace) -> Row:
    with tempfile.TemporaryDirectory(prefix="dwcp-wide-") as folder:
        site = Site(Path(folder), None)
        logs = (options.keep or site.folder).absolute() / f"{name}-{partition_count}"
        replicator = REPLICATORS[name](site, logs)
        try:
            await asyncio.gather(site.source.start(), site.target.start())
            turn = Turn(site, replicator, partition_count)
            try:
                await turn.run(options.seconds)
            except* TimeoutError:
                turn.row["error"] = "timed out; --keep saves the logs"
            row = {"replicator": name, "partitions": partition_count, **turn.row}
            del turn  # its clients would complain about the brokers' end
            return row
        finally:
            await _kill(replicator.processes)
            for pid in site.kafka_pids:
                psutil.Process(pid).kill()  # an orderly stop flushes every partition
            await asyncio.gather(site.source.stop(), site.target.stop())


async def _kill(processes: Sequence[GuardedProcess]) -> None:
    for process in processes:
        process.kill()
        await process.stop()


def _accepted_connections() -> int:
    """Count all of this machine: Kafka's, the link's, and a few of the benchmark itself."""
    lines = Path("/proc/net/snmp").read_text().splitlines()
    names, values = (line.split() for line in lines if line.startswith("Tcp:"))
    return int(values[names.index("PassiveOpens")])


def _say(text: str) -> None:
    sys.stderr.write(f"{time.strftime('%X')} {text}\n")


if __name__ == "__main__":
    main()
