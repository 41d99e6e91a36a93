"""The cost of single appends, each sent when the last one is answered."""

import asyncio
import contextlib
import random
import statistics
import time
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from benchmarks.service_logs.site import ROUND_TRIP_MS, Site, command, cpu_s, running
from connectors.kafka.log import KafkaLog
from connectors.log import NewRecord, TopicSpec

TOPIC_PARTITIONS: Final = 10
WARM_UP_S: Final = 2.0
WARM_UP_TRANSACTIONS: Final = 500  # until a new broker has compiled that path
IDLE_S: Final = 5.0  # the period of most of a node's checks divides it
SPARE_MS: Final = 20.0  # the aim, beyond the round trip


class Row(NamedTuple):
    """One case. CPU and bytes are for one append.

    Only `with_idle_ms`, of the origin, and the bytes include what idle nodes would use meanwhile.
    """

    commit: str | None
    log: str
    wait: str
    other_partitions: int
    appends_per_s: float
    p50_ms: float
    p99_ms: float
    origin_cpu_ms: float
    with_idle_ms: float
    target_cpu_ms: float
    link_bytes: float


class Aim(NamedTuple):
    """A figure of this source tree, and the most that it should be."""

    aim: str
    case: str
    measured: float
    wanted: float
    verdict: str


class Idle(NamedTuple):
    """The cores that the nodes use without appends."""

    origin: float
    target: float


class Writer:
    """Writes the log named `plain` or `failover`."""

    def __init__(self, site: Site, commit: str | None, log: str) -> None:
        self._site = site
        self._commit = commit
        self._log = log
        self._dice = random.Random(log)
        self._last_index = 0

    async def warm_up(self) -> None:
        """Create the log and its copy, and open all connections."""
        await self._append("one")
        await self._append_for(WARM_UP_S, "none")
        await self._append("one")

    async def measure(self, wait: str, seconds: float, other_partitions: int, idle: Idle) -> Row:
        """Append for a while; the cost includes copying the last entry."""
        site = self._site
        began_s = time.perf_counter()
        origin_s = cpu_s(site.origin)
        target_s = cpu_s(site.target)
        link_bytes = site.link_bytes()
        delays_ms = await self._append_for(seconds, wait)
        await self._append("one")
        count = len(delays_ms) + 1
        took_s = time.perf_counter() - began_s
        origin_s = cpu_s(site.origin) - origin_s
        target_s = cpu_s(site.target) - target_s
        return Row(
            self._commit,
            self._log,
            wait,
            other_partitions,
            appends_per_s=round(1_000 / statistics.mean(delays_ms)),
            p50_ms=round(statistics.median(delays_ms), 1),
            p99_ms=round(sorted(delays_ms)[len(delays_ms) * 99 // 100], 1),
            origin_cpu_ms=round((origin_s - idle.origin * took_s) * 1_000 / count, 2),
            with_idle_ms=round(origin_s * 1_000 / count, 2),
            target_cpu_ms=round((target_s - idle.target * took_s) * 1_000 / count, 2),
            link_bytes=round((site.link_bytes() - link_bytes) / count),
        )

    async def _append_for(self, seconds: float, wait: str) -> list[float]:
        delays_ms = []
        end_s = time.perf_counter() + seconds
        while (began_s := time.perf_counter()) < end_s:
            await self._append(wait)
            delays_ms.append((time.perf_counter() - began_s) * 1_000)
        return delays_ms

    async def _append(self, wait: str) -> None:
        fields = {"failover": True} if self._log == "failover" else {}
        self._last_index += 1
        entries = [command(self._dice)]
        await self._site.append(self._log, self._last_index, entries, wait=wait, **fields)


async def measure(commit: str | None, seconds: float, partition_count: int) -> list[Row]:
    """Measure a commit's plain log, or both kinds with this source tree."""
    rows = []
    async with running(commit) as site:
        await asyncio.gather(*map(_warm_up, site.cluster.bootstraps.values()))
        logs = ["plain"] if commit else ["plain", "failover"]
        writers = [Writer(site, commit, log) for log in logs]
        await asyncio.gather(*(writer.warm_up() for writer in writers))
        for others in sorted({0, partition_count}):
            await _add_partitions(site.origin.broker.bootstrap, others)
            idle = await _idle(site)
            for wait in ("none", "one"):
                rows += [await writer.measure(wait, seconds, others, idle) for writer in writers]
    return rows


def judge(rows: Sequence[Row]) -> Iterator[Aim]:
    """Yield the JSON key `aims`, which released programs may read. No table has it."""
    earlier = {row.wait: row for row in rows if row.commit and not row.other_partitions}
    for row in (row for row in rows if not row.commit):
        if old := earlier.get(row.wait):
            yield _aim("origin's CPU, ms", row, row.origin_cpu_ms, old.origin_cpu_ms / 4)
        if row.wait == "one" and not row.other_partitions:
            yield _aim("p50, ms", row, row.p50_ms, ROUND_TRIP_MS + SPARE_MS)
            if old:
                yield _aim("link, bytes", row, row.link_bytes, old.link_bytes / 2)


def _aim(name: str, row: Row, measured: float, wanted: float) -> Aim:
    case = f"{row.log}, wait={row.wait}, {row.other_partitions:,} other partitions"
    return Aim(name, case, measured, round(wanted, 2), "met" if measured <= wanted else "missed")


async def _idle(site: Site) -> Idle:
    await asyncio.sleep(1)
    origin_s = cpu_s(site.origin)
    target_s = cpu_s(site.target)
    await asyncio.sleep(IDLE_S)
    return Idle((cpu_s(site.origin) - origin_s) / IDLE_S, (cpu_s(site.target) - target_s) / IDLE_S)


async def _warm_up(bootstrap: str) -> None:
    async with KafkaLog({"bootstrap_servers": bootstrap}) as log:
        await log.create_topics([TopicSpec("warm-up", 1)])
        async with contextlib.AsyncExitStack() as stack:
            writer = await log.open_writer("warm-up")
            stack.push_async_callback(writer.close)
            tail = await stack.enter_async_context(contextlib.aclosing(log.tail("warm-up", {0: 0})))
            for _ in range(WARM_UP_TRANSACTIONS):
                await writer.append("warm-up", 0, [NewRecord(None, b"value")])
                await anext(tail)


async def _add_partitions(bootstrap: str, count: int) -> None:
    specs = [TopicSpec(f"other-{n}", TOPIC_PARTITIONS) for n in range(count // TOPIC_PARTITIONS)]
    async with KafkaLog({"bootstrap_servers": bootstrap, "request_timeout_ms": 120_000}) as log:
        await log.create_topics(specs)
        for spec in specs:
            await log.end_offsets(spec.name)  # waits until the broker has made its files
