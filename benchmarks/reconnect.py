"""What a change costs on a link before and after it breaks under traffic; real nodes and Kafka.

    python -m benchmarks.reconnect

Each round writes a burst of changes of known VMs, cuts the link without a word while writes go on,
and writes an equal burst once there is a new session. What resuming takes counts as its bytes.
"""

import asyncio
import json
import statistics
import sys
import tempfile
from collections.abc import Callable
from pathlib import Path
from typing import Any, Final, NamedTuple

from benchmarks.state_rates.fleet import Fleet, Shape
from benchmarks.state_rates.steady import FLEET
from benchmarks.state_rates.stock import TIMEOUT_S, produce, stock_producer
from dwcp.client.http import get_json
from dwcp.demo.cluster import ClusterSettings, DemoCluster
from streams.topics import STATE

SOURCE, TARGET = "east", "west"
ROUNDS: Final = 3
BURST_CHANGES: Final = 4_000
LOST_CHANGES: Final = 2_000  # written into the cut

Json = dict[str, Any]


class ChangeBytes(NamedTuple):
    """Encoded bytes that the target received for each change."""

    before: float
    after: float


class _Link:
    def __init__(self, cluster: DemoCluster, producer: Any) -> None:
        self._cluster = cluster
        self._producer = producer
        self._fleet = Fleet(FLEET, SOURCE, partition_count=1)  # records are placed by their keys

    async def fill(self) -> None:
        await self._write(self._fleet.ids)

    async def reconnect(self) -> ChangeBytes:
        start_bytes = await self._received_bytes()
        await self._write(self._fleet.at_random(BURST_CHANGES))
        cut_bytes = await self._received_bytes()
        self._cluster.cut(TARGET)
        await self._write(self._fleet.at_random(LOST_CHANGES))
        await self._until(SOURCE, lambda status: status["links_out"][0]["state"] != "up")
        await self._until(TARGET, lambda status: status["links_in"][0]["state"] != "up")
        self._cluster.heal(TARGET)
        await self._received_bytes()
        await self._write(self._fleet.at_random(BURST_CHANGES))
        after = (await self._received_bytes() - cut_bytes) / (LOST_CHANGES + BURST_CHANGES)
        return ChangeBytes((cut_bytes - start_bytes) / BURST_CHANGES, after)

    async def _write(self, vms: list[str]) -> None:
        messages = self._fleet.messages(Shape.PUT, vms)
        await asyncio.to_thread(produce, self._producer, STATE, messages)

    async def _received_bytes(self) -> int:
        """Wait until both regions have applied all changes."""

        def has_all(status: Json) -> bool:
            return bool(sum(status["changes_folded"].values()) >= self._fleet.change_count)

        await self._until(SOURCE, has_all)
        status = await self._until(TARGET, has_all)
        return sum(link["encoded_bytes"] for link in status["links_in"])

    async def _until(self, region: str, condition: Callable[[Json], bool]) -> Json:
        async with asyncio.timeout(TIMEOUT_S):
            while True:
                status: Json = await get_json(self._cluster.urls[region], "/status")
                if condition(status):
                    return status
                await asyncio.sleep(0.25)


async def measure() -> ChangeBytes:
    """Return the medians of the rounds."""
    with tempfile.TemporaryDirectory(prefix="dwcp-reconnect-") as folder:
        cluster = DemoCluster(ClusterSettings((SOURCE, TARGET), Path(folder)))
        try:
            await cluster.start()
            with stock_producer(cluster.bootstraps[SOURCE], STATE) as producer:
                link = _Link(cluster, producer)
                await link.fill()
                rounds = [await link.reconnect() for _ in range(ROUNDS)]
        finally:
            await cluster.stop()
    print(*rounds, sep="\n", file=sys.stderr)
    return ChangeBytes(*map(statistics.median, zip(*rounds, strict=True)))


if __name__ == "__main__":
    print(json.dumps(asyncio.run(measure())._asdict()))
