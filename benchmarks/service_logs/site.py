"""Two linked regions with default settings, and a service that writes logs to the first."""

import asyncio
import base64
import contextlib
import json
import os
import random
import tempfile
from collections.abc import AsyncIterator, Mapping
from pathlib import Path
from typing import Any, Final
from unittest import mock

import aiohttp
import psutil

from benchmarks.state_rates.regions import ORIGIN, PEER, environment_of
from connectors.embedded.broker import KafkaBroker
from dwcp.demo.cluster import ClusterSettings, DemoCluster, DemoRegion
from schemas.errors import NodeError

ROUND_TRIP_MS: Final = 50.0
ENTRY_BYTES: Final = 289
WAIT_S: Final = 50


class Site:
    """The regions, and a kept-alive HTTP connection to their nodes."""

    def __init__(self, cluster: DemoCluster, http: aiohttp.ClientSession) -> None:
        self.cluster = cluster
        self.http = http
        self.origin = cluster.regions[ORIGIN]
        self.target = cluster.regions[PEER]

    async def call(self, method: str, url: str, **options: Any) -> Any:
        """Return a node's answer; raises NodeError unless it is a success."""
        async with self.http.request(method, url, **options) as response:
            if not response.ok:
                raise NodeError(f"{method} {url}: {response.status} {await response.text()}")
            return await response.json()

    async def append(self, log: str, first_index: int, entries: list[str], **fields: Any) -> None:
        """Append entries, given in Base64."""
        numbered = enumerate(entries, first_index)
        records = [{"term": 1, "index": index, "data": data} for index, data in numbered]
        body = {"entries": records, "wait_s": WAIT_S, **fields}
        await self.call("POST", f"{self.origin.url}/logs/{log}", json=body)

    def link_bytes(self) -> int:
        """Return the TCP payload of all connections between the regions, both ways."""
        return sum(link.forward_bytes + link.backward_bytes for link in self.cluster.links_of(PEER))


def cpu_s(region: DemoRegion) -> float:
    """Return the CPU time that a region's node has used."""
    return float(sum(psutil.Process(region.node.pid).cpu_times()[:2]))


def memory_mb(region: DemoRegion) -> int:
    """Return the resident memory of a region's node."""
    return round(psutil.Process(region.node.pid).memory_info().rss / 1e6)


def command(dice: random.Random) -> str:
    """Return an entry in Base64: a scheduler's JSON command with three random ids."""
    fields = {
        "op": dice.choice(["place", "resize", "migrate", "release"]),
        "request": dice.randbytes(16).hex(),
        "vm": dice.randbytes(16).hex(),
        "lease": dice.randbytes(16).hex(),
        "host": f"compute-{dice.randrange(1_000):03}.eu-west.example.com",
        "vcpus": 1 << dice.randrange(6),
        "memory_mb": 512 << dice.randrange(8),
        "deadline_ms": 1_800_000_000_000 + dice.randrange(10**7),
    }
    return base64.b64encode(json.dumps(fields).ljust(ENTRY_BYTES).encode()).decode()


@contextlib.asynccontextmanager
async def running(
    commit: str | None = None, broker_settings: Mapping[str, str] | None = None
) -> AsyncIterator[Site]:
    """Start the regions with the nodes of a commit; None for this source tree."""
    with tempfile.TemporaryDirectory(prefix="dwcp-logs-") as folder:
        environment = await asyncio.to_thread(environment_of, commit, folder) if commit else {}
        cluster = DemoCluster(ClusterSettings((ORIGIN, PEER), Path(folder), ROUND_TRIP_MS / 2))
        for region in cluster.regions.values():
            usual = region.broker
            region.broker = KafkaBroker(usual.data_dir, port=usual.port, settings=broker_settings)
        try:
            with mock.patch.dict(os.environ, environment):
                await cluster.start()
            await cluster.wait_for_routes()
            async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(1_800)) as http:
                yield Site(cluster, http)
        finally:
            await cluster.stop()
