"""Two linked regions, and what can be seen of them from outside."""

import asyncio
import contextlib
import os
import subprocess
import sys
import tempfile
import time
import urllib.request
from collections.abc import AsyncIterator, Iterable, Iterator, Sequence
from pathlib import Path
from typing import Any, Final, Protocol
from unittest import mock

import orjson
import psutil

from benchmarks.state_rates.fleet import Message
from benchmarks.state_rates.stock import (
    TIMEOUT_S,
    merged_consumer,
    produce,
    stock_producer,
    until_the_end,
)
from dwcp.client.http import get_json
from dwcp.config.region import StateConfig
from dwcp.demo.cluster import ClusterSettings, DemoCluster
from dwcp.demo.registries import Registries
from schemas.errors import NodeError
from schemas.framing import merged_entity
from streams.topics import MERGED, STATE
from tests.harness.releases import BEFORE_RULES_2, unpack_release

ORIGIN: Final = "eu-west"
PEER: Final = "us-east"


class Written(Protocol):
    """A model of what was written, such as a `Fleet`."""

    def wrong_count(self, documents: Iterable[tuple[str, Any]]) -> int:
        """Count the entities that are missing, different or invented."""


class Regions:
    """The origin, whose Kafka is written, and its peer."""

    def __init__(self, cluster: DemoCluster, partition_count: int) -> None:
        self.cluster = cluster
        self.partition_count = partition_count
        self.origin, self.peer = cluster.regions[ORIGIN], cluster.regions[PEER]
        self.processes = {
            node.name: psutil.Process(node.process.pid)
            for node in (*self.origin.nodes, *self.peer.nodes)
        }
        self.producer = stock_producer(self.origin.broker.bootstrap, STATE)

    def cpu_s(self) -> dict[str, float]:
        """Return the CPU time that each node has used."""
        return {name: sum(process.cpu_times()[:2]) for name, process in self.processes.items()}

    def memory_mb(self) -> dict[str, float]:
        """Return each node's resident memory."""
        return {name: process.memory_info().rss / 1e6 for name, process in self.processes.items()}

    def wire_bytes(self) -> int:
        """Return the TCP payload of all connections between the regions, both ways."""
        links = self.cluster.links_of(ORIGIN)
        return sum(link.forward_bytes + link.backward_bytes for link in links)

    async def write(self, messages: Sequence[Message], change_count: int) -> None:
        """Produce, and wait until both regions have applied and published so many in all."""
        await asyncio.to_thread(produce, self.producer, STATE, messages)
        await self.settle(change_count)

    async def settle(self, change_count: int) -> None:
        """Wait until both regions have applied and published so many changes in all."""
        last_applied, last_s = -1, time.monotonic()
        while True:
            statuses = await self._statuses()
            applied = min(
                sum(status["changes_folded"].get(ORIGIN, 0) for status in region)
                for region in statuses
            )
            is_behind = any(_is_publishing(status) for region in statuses for status in region)
            if applied >= change_count and not is_behind:
                return
            now_s, pause_s = time.monotonic(), 0.1 if applied < change_count else 0.03
            if 0 <= last_applied < applied:  # a status costs CPU: ask rarely until near the end
                left_s = (change_count - applied) * (now_s - last_s) / (applied - last_applied)
                pause_s = min(max(left_s / 2, 0.03), 1.0)
            if applied != last_applied:
                last_applied, last_s = applied, now_s
            elif now_s - last_s > TIMEOUT_S:
                logs = (f"{r.name}:\n{r.nodes[0].last_words()}" for r in (self.origin, self.peer))
                text = f"stuck at {applied:,} of {change_count:,} changes"
                raise NodeError("\n".join([text, *logs]))
            await asyncio.sleep(pause_s)

    async def share_partitions(self) -> None:
        """Wait until the nodes of each region hold equal shares."""
        share = self.partition_count // len(self.origin.nodes)
        async with asyncio.timeout(TIMEOUT_S):
            while True:
                held = [[len(s["ownership"]["holds"]) for s in r] for r in await self._statuses()]
                if all(min(n) >= share and sum(n) == self.partition_count for n in held):
                    return
                await asyncio.sleep(0.2)

    def wrong_counts(self, written: Written) -> dict[str, int]:
        """Count the entities that differ from what was written, in each place that has some."""
        counts = {}
        for region in self.cluster.regions.values():
            counts[region.name] = written.wrong_count(_entities(region.url))
            published = _published(region.broker.bootstrap, self.partition_count)
            counts[f"{region.name} {MERGED}"] = written.wrong_count(published)
        return {place: count for place, count in counts.items() if count}

    async def _statuses(self) -> list[list[Any]]:
        return [
            [await get_json(node.url, "/status") for node in region.nodes]
            for region in (self.origin, self.peer)
        ]


@contextlib.asynccontextmanager
async def two_regions(
    node_count: int,
    partition_count: int,
    commit: str | None,
    pace_ms: int | None = None,
    *,
    is_merged: bool = True,
    has_registries: bool = False,
) -> AsyncIterator[Regions]:
    """Start them with the nodes of a commit; None for this source tree."""
    state = state_config_of(commit) | {"merged_topic": is_merged}
    if pace_ms is not None:
        state["round_ms"] = pace_ms
    with tempfile.TemporaryDirectory(prefix="dwcp-state-") as folder:
        environment = await asyncio.to_thread(environment_of, commit, folder) if commit else {}
        settings = ClusterSettings(
            (ORIGIN, PEER),
            Path(folder),
            partition_count=partition_count,
            node_count=node_count,
            node_config={"state": state},
            registries=Registries(is_embedded=has_registries),
        )
        cluster = DemoCluster(settings)
        try:
            with mock.patch.dict(os.environ, environment):
                await cluster.start()
            await cluster.wait_for_routes()
            regions = Regions(cluster, partition_count)
            await regions.share_partitions()
            with regions.producer:
                yield regions
        finally:
            await cluster.stop()


def state_config_of(commit: str | None) -> dict[str, Any]:
    """Return the `state` settings that are measured; the demo's snapshots are more frequent."""
    return defaults_for(commit) | {"snapshot_interval_s": StateConfig().snapshot_interval_s}


def defaults_for(commit: str | None) -> dict[str, Any]:
    """Return the `state` settings that give another commit today's defaults, if it can."""
    state: dict[str, Any] = {"merged_topic": True} if commit else {}
    if commit and not commit.startswith(BEFORE_RULES_2):
        state["merge_rules"] = 2
    return state


def environment_of(commit: str, folder: str) -> dict[str, str]:
    """Unpack a commit into a folder, and return the variables with which nodes run it."""
    release = unpack_release(commit, folder)
    if (release.root / "connectors" / "kernel" / "compiler.py").exists():
        command = [sys.executable, "-m", "connectors.kernel.compiler"]
        subprocess.run(command, env=release.env, check=True)
    return dict(release.env)


def _is_publishing(status: Any) -> bool:
    """Tell whether an output lacks changes that the node has applied."""
    outputs = [table["publishing"] for table in status.get("tables", ())]
    outputs += filter(None, [status["merged_topic"]])
    return any(not one or one["behind_s"] or one["left_out"] for one in outputs)


def _entities(url: str) -> Iterator[tuple[str, Any]]:
    opener = urllib.request.build_opener(urllib.request.ProxyHandler({}))
    with opener.open(f"{url}/state", timeout=TIMEOUT_S) as lines:
        for entity in map(orjson.loads, lines):
            yield entity.get("entity"), entity.get("document")


def _published(bootstrap: str, partition_count: int) -> Iterator[tuple[str, Any]]:
    with contextlib.closing(merged_consumer(bootstrap, partition_count, from_start=True)) as reader:
        values = {record.key(): record.value() for record in until_the_end(reader, partition_count)}
    for key, value in values.items():
        if value is not None:  # a tombstone shows no entity
            yield key.decode(), orjson.loads(merged_entity(value)["document"])
