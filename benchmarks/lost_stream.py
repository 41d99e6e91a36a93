"""How long state stalls after a TCP proxy begins to acknowledge and drop a link's data streams.

    python -m benchmarks.lost_stream --json

Two regions run with TLS and a real Kafka each. Only capacity probes are off, which would add
connections. A small change can take the control connection, and a large one needs a new stream.
"""

import argparse
import asyncio
import contextlib
import json
import secrets
import statistics
import sys
import tempfile
import time
from pathlib import Path
from typing import Final

from dwcp.client.http import get_json, post_json
from dwcp.demo.cluster import ClusterSettings, DemoCluster
from dwcp.demo.ends import End
from dwcp.demo.lane import Source
from dwcp.demo.shaper import ShapedLink
from schemas.errors import NodeError

SIZES_BYTES: Final = (20, 100_000)
RUN_COUNT: Final = 3
SETTLE_S: Final = 3
STALL_S_MAX: Final = 120


class LosingProxy(ShapedLink):
    """A link that loses connections without a word to either end."""

    def __init__(self, port: int) -> None:
        super().__init__("127.0.0.1", port, delay_ms=25)
        self._clients: list[End] = []
        self._lost: set[Source] = set()
        self._forward.tap = lambda source, _: source not in self._lost

    def opened(self, end: End) -> None:
        """See `ShapedLink`."""
        super().opened(end)
        if end.lane is self._forward:
            self._clients.append(end)

    def lose_data_streams(self) -> None:
        """Lose all connections but the oldest, which is the control connection."""
        _, *streams = (end for end in self._clients if not end.is_gone and end not in self._lost)
        assert streams, "the link has no data stream"
        self._lost.update(streams)


async def crossing_s(cluster: DemoCluster, size_bytes: int) -> float:
    """Write an entity in east, and return how long it takes until west shows it."""
    entity, document = secrets.token_hex(4), {"noise": secrets.token_hex(size_bytes // 2)}
    began_s = time.monotonic()
    await post_json(cluster.urls["east"], "/state", {"entity": entity, "document": document})
    async with asyncio.timeout(STALL_S_MAX):
        while True:
            with contextlib.suppress(NodeError):  # not yet
                await get_json(cluster.urls["west"], f"/state/{entity}")
                return time.monotonic() - began_s
            await asyncio.sleep(0.05)


async def measure(folder: Path) -> dict[int, list[float]]:
    """Return the stalls by the size of the change."""
    config = {"link": {"probe_mib_per_day": 0}}
    settings = ClusterSettings(("east", "west"), folder, node_config=config)
    cluster = DemoCluster(settings, LosingProxy)
    stalls_s: dict[int, list[float]] = {size_bytes: [] for size_bytes in SIZES_BYTES}
    try:
        await cluster.start()
        (proxy,) = cluster.links["east", "west"]
        assert isinstance(proxy, LosingProxy), "the cluster has made it"
        await crossing_s(cluster, 0)
        for size_bytes in SIZES_BYTES * RUN_COUNT:
            await asyncio.sleep(SETTLE_S)
            proxy.lose_data_streams()
            stalls_s[size_bytes].append(round(await crossing_s(cluster, size_bytes), 2))
    finally:
        await cluster.stop()
    return stalls_s


def main() -> None:
    """Measure and report."""
    parser = argparse.ArgumentParser(
        description=__doc__, formatter_class=argparse.RawTextHelpFormatter
    )
    parser.add_argument("--json", action="store_true")
    options = parser.parse_args()
    with tempfile.TemporaryDirectory(prefix="dwcp-stall-") as folder:
        stalls_s = asyncio.run(measure(Path(folder)))
    result = {"stall_s": max(map(statistics.median, stalls_s.values())), "by_size": stalls_s}
    sys.stdout.write(json.dumps(result, indent=None if options.json else 2) + "\n")


if __name__ == "__main__":
    main()
