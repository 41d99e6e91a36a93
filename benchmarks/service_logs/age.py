"""Do a log's offsets, disk, memory and start time follow its tail, or its age?"""

import asyncio
import random
import sys
import time
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from benchmarks.service_logs.site import WAIT_S, Site, command, memory_mb, running
from connectors.kafka.log import KafkaLog
from connectors.log import NewRecord
from dwcp.demo.cluster import DemoRegion
from schemas.registry import encode_event
from streams.service_logs.io.changes import Changes
from streams.service_logs.io.stored_log import StoredLog
from streams.service_logs.records import BATCH
from streams.settings_topic import SettingsView
from streams.topics import SERVICE_LOGS

LOG: Final = "aging"
TOPIC: Final = SERVICE_LOGS + LOG
BATCH_ENTRIES: Final = 10_000
ENTRY_BYTES: Final = 24  # random, so that segments fill
SNAPSHOT_ENTRIES: Final = 250_000  # between two snapshots
TAIL_ENTRIES: Final = 50_000  # after each snapshot when it is stored
SNAPSHOT_BYTES: Final = 1 << 20
SAMPLES: Final = 4
SETTLE_S: Final = 4.0
# By default Kafka looks for deleted segments every five minutes.
BROKER_SETTINGS: Final = {
    "log.retention.check.interval.ms": "1000",
    "log.initial.task.delay.ms": "0",
}
GROWTH_MAX: Final = {"offsets": 50, "disk_mb": 80, "memory_mb": 60, "first_read_s": 2}


class Size(NamedTuple):
    """A region's log at some age. `first_read_s` is what it takes a node after its start."""

    region: str
    entries: int
    offsets: int
    disk_mb: int
    memory_mb: int
    first_read_s: float


async def measure(entry_count: int) -> list[Size]:
    """Write about so many entries, with nodes that run throughout."""
    stage_entries = max(1, entry_count // SAMPLES // SNAPSHOT_ENTRIES) * SNAPSHOT_ENTRIES
    sizes = []
    async with running(broker_settings=BROKER_SETTINGS) as site:
        for written in range(0, SAMPLES * stage_entries, stage_entries):
            sizes += await grow(site, written, written + stage_entries)
            print(*sizes[-2:], sep="\n", file=sys.stderr)
    return sorted(sizes)


async def grow(site: Site, from_count: int, to_count: int) -> list[Size]:
    """Append, store snapshots and trim; then measure both regions."""
    dice = random.Random(from_count)
    async with KafkaLog({"bootstrap_servers": site.origin.broker.bootstrap}) as kafka:
        for written in range(from_count, to_count, TAIL_ENTRIES):
            await _append_tail(site, kafka, written + 1, dice)
            if (written + TAIL_ENTRIES) % SNAPSHOT_ENTRIES == 0:
                query = f"index={written}&term=1&trim=true&wait=all&wait_s={WAIT_S}"
                url = f"{site.origin.url}/logs/{LOG}/snapshot?{query}"
                await site.call("PUT", url, data=dice.randbytes(SNAPSHOT_BYTES))
    await asyncio.sleep(SETTLE_S)
    return [
        await _size(site.origin, TOPIC),
        await _size(site.target, f"{site.origin.name}.{TOPIC}"),
    ]


def faults(sizes: Sequence[Size]) -> Iterator[str]:
    """Say what has grown since each region's first sample."""
    firsts: dict[str, Size] = {}
    for size in sizes:
        first = firsts.setdefault(size.region, size)
        for name, growth_max in GROWTH_MAX.items():
            if getattr(size, name) - getattr(first, name) > growth_max:
                yield f"{name} has grown in {size.region}, at {size.entries:,} entries"


async def _append_tail(site: Site, kafka: KafkaLog, first_index: int, dice: random.Random) -> None:
    """Only the first entry goes over HTTP, because JSON would take most of the time."""
    await site.append(LOG, first_index, [command(dice)], failover=True)
    indexes = range(first_index + 1, first_index + TAIL_ENTRIES)
    for start in range(0, len(indexes), BATCH_ENTRIES):
        entries = [
            {"term": 1, "index": index, "data": dice.randbytes(ENTRY_BYTES)}
            for index in indexes[start : start + BATCH_ENTRIES]
        ]
        batch = {"log": LOG, "leader_term": 1, "previous_term": 1, "entries": entries}
        await kafka.append(TOPIC, 0, [NewRecord(LOG.encode(), encode_event(BATCH, batch))])


async def _size(region: DemoRegion, topic: str) -> Size:
    """Read the log with a node's own class, because a restart would hide a leak of memory."""
    async with KafkaLog({"bootstrap_servers": region.broker.bootstrap}) as log:
        offsets = (await log.end_offsets(topic))[0] - (await log.start_offsets(topic))[0]
        began_s = time.perf_counter()
        stored = StoredLog(SettingsView(log), topic, region.name, LOG, Changes())
        await stored.refresh()
        read_s = round(time.perf_counter() - began_s, 2)
        await stored.stop()
    disk_mb = round(region.stored_bytes(topic) / 1e6)
    return Size(
        region.name, stored.history.index.last_index, offsets, disk_mb, memory_mb(region), read_s
    )
