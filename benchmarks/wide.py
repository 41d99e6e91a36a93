"""Mirrors a whole cluster with DWCP and with MirrorMaker 2: `make bench-mm2 ARGS=wide`.

Each turn gets two new brokers, topics of six partitions, and 200 groups that commit every 5 s.

start: from launching the replicator until a committed record is readable in every partition.
idle, loaded: CPU without records, and with 1,000 a second to random partitions.
resume: under that load the process at the target is killed; from its restart until every
partition has a record that was written after the kill.

`DWCP` is a linked node in each region, `DWCP run` is `dwcp mirror run` on the file of `MM2`.
`DWCP run, no transactions` writes at least once, as MirrorMaker does. At the end a stock consumer
compares every record.

MirrorMaker has 16 KiB batches here, because it allocates one for each partition. The run is too
short to fill DWCP's offset maps, which add up to 55 KB per partition.
"""

import argparse
import asyncio
import contextlib
import json
import logging
import sys
import time
from collections.abc import Sequence
from pathlib import Path
from typing import Final

from benchmarks.machine import machine
from benchmarks.mm2.aims import LINKED, has_failed, judge
from benchmarks.mm2.meter import Meter
from benchmarks.mm2.replicators import (
    MM2,
    MM2_VERSION,
    RUN,
    RUN_UNFENCED,
    WAN_SETTINGS,
    Job,
    Replicator,
    mm2_jars,
    node_config,
    start_mirror_run,
    start_mm2,
    write_properties,
)
from benchmarks.mm2.site import Row, Site, open_site, say
from benchmarks.mm2.tables import wide_table
from benchmarks.mm2.turns import FAILURES
from benchmarks.wide_traffic import PER_TOPIC, PREFIX, RATE, Traffic
from connectors.embedded.jars import KAFKA_VERSION
from connectors.embedded.process import GuardedProcess
from connectors.kafka.cluster import Cluster
from connectors.kafka.consumer.offsets import list_offsets
from dwcp.demo.node import NodeProcess
from schemas.errors import LogError

SIZES: Final = (30, 300, 3_000)
COPY_MAX_S: Final = 300.0
POLL_S: Final = 0.2
POLLED_TOPICS: Final = 10  # at a time, so that waiting costs the broker little
REPLICATORS: Final = (LINKED, RUN, RUN_UNFENCED, MM2)
SETTINGS: Final = WAN_SETTINGS | {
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
        config = node_config(region, self._bootstraps[region], {peer: self._nodes[peer]})
        config["mirror"] = {"topics": topics, "groups": {"app-*": "a"}}
        if not self._nodes[region].is_running:
            await self._nodes[region].start(config)


class OneProcess:
    """MirrorMaker, or `dwcp mirror run` on its file, with the same methods as `Dwcp`."""

    def __init__(self, site: Site, folder: Path, name: str) -> None:
        self.processes: list[GuardedProcess] = []
        self._site, self._folder, self._name = site, folder, name

    async def start(self) -> None:
        """Start it, or start it again."""
        folder = self._folder / ("resumed" if self.processes else "started")
        folder.mkdir(parents=True)
        variant = {"dwcp.topics.without.transactions": ".*"} if self._name == RUN_UNFENCED else {}
        write_properties(self._site, Job("a", "wide-*", SETTINGS, folder), variant)
        start = start_mm2 if self._name == MM2 else start_mirror_run
        self.processes.clear()  # the killed one is no failure of the new one
        self.processes.append(await start(folder, "--clusters", "b"))


class Turn:
    """One replicator at one size; `row` keeps what was measured if a later step fails."""

    def __init__(self, site: Site, replicator: Dwcp | OneProcess, partition_count: int) -> None:
        self.row: Row = {}
        self._site = site
        self._replicator = replicator
        self._traffic = Traffic(site.source.bootstrap, site.target.bootstrap, partition_count)

    async def run(self, options: argparse.Namespace) -> None:
        """Measure; each CPU window follows a warm-up."""
        traffic, row = self._traffic, self.row
        await asyncio.to_thread(traffic.create)
        with traffic.running():
            await self._start("start", 0)
            await self._measure("idle", options.warm_up, options.seconds)
            traffic.rate = RATE
            delays_ms, _ = await asyncio.gather(
                asyncio.to_thread(traffic.delays_ms, options.warm_up, options.seconds),
                self._measure("loaded", options.warm_up, options.seconds),
            )
            for percentile in (50, 99) if delays_ms else ():
                row[f"p{percentile}_ms"] = round(delays_ms[len(delays_ms) * percentile // 100])
            if not options.no_resume:
                await _kill(self._replicator.processes[-1:])
                await self._start("resume", await asyncio.to_thread(traffic.mark))
        await asyncio.to_thread(traffic.mark)
        row |= await asyncio.to_thread(traffic.verify)

    async def _start(self, phase: str, since_ms: int) -> None:
        say(phase)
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
                Replicator(self._replicator.processes).check()

        topics = self._traffic.topics
        try:
            async with asyncio.timeout(COPY_MAX_S):
                for first in range(0, len(topics), POLLED_TOPICS):
                    await wait_for(topics[first])
                    await asyncio.gather(*map(wait_for, topics[first + 1 : first + POLLED_TOPICS]))
        finally:
            await cluster.close()

    async def _measure(self, phase: str, skip_s: float, seconds: float) -> None:
        await asyncio.sleep(skip_s)
        pids = [process.pid for process in self._replicator.processes]
        say(f"{phase}: pids {' '.join(map(str, pids))}")
        meter = Meter(pids, self._site.kafka_pids)
        before, stored = meter.mark(), self._traffic.stored_count
        await asyncio.sleep(seconds)
        figures = meter.row(before, meter.mark())
        elapsed_s = figures.pop("seconds")
        figures["records_per_s"] = round((self._traffic.stored_count - stored) / elapsed_s)
        self.row |= {f"{phase}_{name}": figure for name, figure in figures.items()}


def main(arguments: Sequence[str] | None = None) -> None:
    """Run and report; exits with 1 if a turn failed or a copy is wrong."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--only", action="append", choices=REPLICATORS, help="may be repeated")
    parser.add_argument("--partitions", type=int, nargs="+", default=SIZES, help="multiples of 6")
    parser.add_argument("--seconds", type=float, default=15.0, help="of each CPU window")
    parser.add_argument("--warm-up", type=float, default=15.0, help="seconds before each")
    parser.add_argument("--no-resume", action="store_true", help="leave out the kill")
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
    if MM2 in names:
        mm2_jars()  # a download must not count as its start
    rows: list[Row] = []
    host = machine(kafka=KAFKA_VERSION, mm2=MM2_VERSION)
    report = {"machine": host, "mm2": SETTINGS, "rows": rows}
    options.rows.parent.mkdir(parents=True, exist_ok=True)
    began = time.strftime("%FT%T")
    for count in options.partitions:
        for name in names:
            say(f"{name}, {count:,} partitions")
            rows.append(asyncio.run(_turn(name, count, options)) | {"run": began})
            report["aims"] = judge(rows)
            options.rows.write_text(json.dumps(report) + "\n")
    sys.stdout.write((json.dumps(report) if options.json else "\n".join(wide_table(rows))) + "\n")
    if any(map(has_failed, rows)):
        sys.exit(1)


async def _turn(name: str, partition_count: int, options: argparse.Namespace) -> Row:
    async with open_site() as site:
        logs = (options.keep or site.folder).absolute() / f"{name}-{partition_count}"
        replicator = Dwcp(site, logs) if name == LINKED else OneProcess(site, logs, name)
        turn = Turn(site, replicator, partition_count)
        try:
            await turn.run(options)
        except* TimeoutError:
            turn.row["error"] = "timed out; --keep saves the logs"
        except* FAILURES as errors:
            turn.row["error"] = f"{errors.exceptions[0]!r}; --keep saves the logs"
        finally:
            await _kill(replicator.processes)
        row = {"replicator": name, "partitions": partition_count, **turn.row}
        del turn  # its clients would complain about the brokers' end
        return row


async def _kill(processes: Sequence[GuardedProcess]) -> None:
    for process in processes:
        process.kill()
        await process.stop()


def _accepted_connections() -> int:
    """Count all of this machine: Kafka's, the link's, and a few of the benchmark itself."""
    lines = Path("/proc/net/snmp").read_text().splitlines()
    names, values = (line.split() for line in lines if line.startswith("Tcp:"))
    return int(values[names.index("PassiveOpens")])


if __name__ == "__main__":
    main()
