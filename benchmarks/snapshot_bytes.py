"""What do snapshots write for a trickle of changes to many entities?

    python -m benchmarks.snapshot_bytes [--entities 200000] [--rate 20] [--hours 24] [--json]

One of the default four state partitions gets its share of the entities and puts, in virtual time
and with Kafka in memory. Bytes are those of the records before compression, for all four. The
first snapshot, of the initial load, is not counted.
"""

import argparse
import asyncio
import json
import random
import sys
from typing import Final

import structlog
from rich.console import Console
from rich.progress import track

from connectors.log import LogRecord, NewRecord
from connectors.memory import MemoryCluster, MemoryLog
from dwcp.config.region import StateConfig
from streams import topics
from streams.state.snapshots.pacing import max_snapshot_delay_s
from tests.harness.events import APPENDED_MS, event, put
from tests.harness.partitions import DrivenManager
from tests.harness.virtual_time import VirtualTimeLoop

DEFAULTS: Final = StateConfig()
DOCUMENT_BYTES: Final = 700


def _wall_ms() -> int:
    return APPENDED_MS + round(asyncio.get_running_loop().time() * 1_000)


class Workload:
    """Puts to one state partition."""

    def __init__(self) -> None:
        self._cluster = MemoryCluster(_wall_ms)
        for spec in topics.topic_specs(topics.TopicSettings(partition_count=1)):
            self._cluster.create(spec)
        self.manager = DrivenManager("ams", 1, MemoryLog(self._cluster))
        self.random = random.Random(1)

    async def put(self, entity: int) -> None:
        """Append a new document, and apply it."""
        document = json.dumps({"data": self.random.randbytes(DOCUMENT_BYTES // 2).hex()})
        value = event(put(f"vm-{entity}", document))
        offset = self._cluster.append(topics.STATE, 0, NewRecord(None, value))
        await self.manager.apply(topics.STATE, 0, [LogRecord(offset, _wall_ms(), None, value, ())])

    def end(self, topic: str) -> int:
        """Return the end offset."""
        return self._cluster.offsets(topic)[0][1]

    def records(self, topic: str, offset: int) -> list[LogRecord]:
        """Return the records from an offset on."""
        return [*self._cluster.read(topic, 0, offset, self.end(topic)).records]


async def measure(entity_count: int, rate: float, hours: float) -> dict[str, float]:
    """Return the gigabytes a day that the log and the snapshots grow by."""
    workload, share = Workload(), DEFAULTS.partition_count
    interval_s = DEFAULTS.snapshot_interval_s
    await workload.manager.recover(0)
    for entity in range(entity_count // share):
        await workload.put(entity)
    assert len(workload.manager.view.store.partitions[0].entities) == entity_count // share
    await workload.manager.get(0).snapshot()
    measured = {"log": topics.STATE, "snapshots": topics.SNAPSHOTS}
    offsets = {topic: workload.end(topic) for topic in measured.values()}
    max_delay_s = max_snapshot_delay_s(DEFAULTS.retention_hours * 3_600)
    intervals = range(round(hours * 3_600 / interval_s))
    for _ in track(intervals, "intervals", console=Console(stderr=True)):
        await asyncio.sleep(interval_s)
        for _ in range(round(rate * interval_s / share)):
            await workload.put(workload.random.randrange(entity_count // share))
        await workload.manager.get(0).snapshot(max_delay_s)
    return {
        f"{name}_gb_per_day": round(
            sum(record.size_bytes for record in workload.records(topic, offsets[topic]))
            * (share * 24 / hours / 1e9),
            2,
        )
        for name, topic in measured.items()
    }


def main() -> None:
    """Run and report."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--entities", type=int, default=200_000)
    parser.add_argument("--rate", type=float, default=20.0, help="puts a second")
    parser.add_argument("--hours", type=float, default=24.0)
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    structlog.configure(logger_factory=structlog.PrintLoggerFactory(sys.stderr))
    with asyncio.Runner(loop_factory=VirtualTimeLoop) as runner:
        row = runner.run(measure(options.entities, options.rate, options.hours))
    text = json.dumps(row) if options.json else "\n".join(f"{k}: {v}" for k, v in row.items())
    sys.stdout.write(text + "\n")


if __name__ == "__main__":
    main()
