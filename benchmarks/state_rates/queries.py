"""What a query costs beside one read, and what two indexes add to a change.

Each case is a lone node with its own Kafka. All get the same records, and take turns,
because the machine's speed drifts. No snapshot falls into the run.
"""

import asyncio
import contextlib
import os
import random
import tempfile
import time
import uuid
from collections.abc import AsyncIterator, Mapping, Sequence
from pathlib import Path
from statistics import median
from typing import Any, Final
from unittest import mock

import aiohttp
import psutil
from rich.console import Console
from rich.table import Table

from benchmarks.state_rates.fleet import Fleet, Message, Shape
from benchmarks.state_rates.regions import ORIGIN, environment_of, state_config_of
from benchmarks.state_rates.stock import TIMEOUT_S, produce, stock_producer
from connectors.embedded.broker import KafkaBroker
from connectors.embedded.host import free_port
from dwcp.client.http import get_json
from dwcp.demo.node import NodeProcess
from streams.topics import STATE

PLAIN: Final = "no index"
INDEXED: Final = "two indexes"
HOST_VMS: Final = 100
PARTITION_COUNT: Final = 4
REQUESTS: Final = 200
_SLICE: Final = 50_000
_ONE_READ: Final = "one read"
_QUERY: Final = "100 by an indexed field"

console = Console(stderr=True)


class Site:
    """A running node, and a producer to its Kafka."""

    def __init__(self, node: NodeProcess, producer: Any) -> None:
        self.url = node.url
        self.process = psutil.Process(node.process.pid)
        self.producer = producer

    async def cpu_s_of(self, messages: Sequence[Message], change_count: int) -> float:
        """Write messages, and return the node's CPU time until it has settled."""
        before_s = sum(self.process.cpu_times()[:2])
        await asyncio.to_thread(produce, self.producer, STATE, messages)
        await self.settle(change_count)
        return float(sum(self.process.cpu_times()[:2]) - before_s)

    async def settle(self, change_count: int) -> None:
        """Wait until so many changes are applied and published, and a moment for the indexes."""
        async with asyncio.timeout(5 * TIMEOUT_S):
            while True:
                status = await get_json(self.url, "/status")
                await asyncio.sleep(0.2)
                is_applied = status["changes_folded"].get(ORIGIN, 0) >= change_count
                if is_applied and not status["merged_topic"]["behind_s"]:
                    return


async def run(size: int, change_count: int, rounds: int, commit: str | None) -> dict[str, Any]:
    """Measure and print; with a commit, also its node without an index."""
    async with contextlib.AsyncExitStack() as stack:
        sites = {
            PLAIN: await stack.enter_async_context(lone_node({}, None)),
            INDEXED: await stack.enter_async_context(
                lone_node({"indexes": ["/host", "/power"]}, None)
            ),
        }
        if commit:
            sites[commit] = await stack.enter_async_context(lone_node({}, commit))
        fleet = Fleet(size, ORIGIN, PARTITION_COUNT, host_vms=HOST_VMS)
        for start in range(0, size, _SLICE):
            console.print(f"writing VMs from {start:,} of {size:,}")
            messages = fleet.messages(Shape.BATCH, fleet.ids[start : start + _SLICE])
            for site in sites.values():
                produce(site.producer, STATE, messages)
        for site in sites.values():
            await site.settle(size)
        memory_mb = {name: round(s.process.memory_info().rss / 1e6) for name, s in sites.items()}
        session = await stack.enter_async_context(aiohttp.ClientSession(raise_for_status=True))
        requests_ms = await _reads_ms(session, sites, fleet)
        rows = [
            await _change_row(sites, fleet, shape, change_count, rounds)
            for shape in (Shape.PUT, Shape.PATCH, None)
        ]
        requests_ms |= await _writes_ms(session, sites[INDEXED].url)
    report = {
        "fleet": size,
        "requests_ms": {name: round(ms, 2) for name, ms in requests_ms.items()},
        "reads_per_query": round(requests_ms[_QUERY] / requests_ms[_ONE_READ], 1),
        "memory_mb": memory_mb,
        "rows": rows,
    }
    _show(report)
    return report


@contextlib.asynccontextmanager
async def lone_node(state: dict[str, Any], commit: str | None) -> AsyncIterator[Site]:
    """Run a broker, and a node of a commit or of this tree with more `state` settings."""
    with tempfile.TemporaryDirectory(prefix="dwcp-queries-") as folder:
        async with KafkaBroker(Path(folder) / "kafka", port=free_port()) as broker:
            config = {
                "region": ORIGIN,
                "kafka": {"bootstrap": broker.bootstrap},
                "state": state_config_of(commit) | state | {"snapshot_interval_s": 3_600},
                "link": {"plain": True},
            }
            node = NodeProcess(f"{ORIGIN}-1", Path(folder) / "node")
            with mock.patch.dict(os.environ, environment_of(commit, folder) if commit else {}):
                await node.start(config)
            try:
                with stock_producer(broker.bootstrap, STATE) as producer:
                    site = Site(node, producer)
                    await site.settle(0)
                    yield site
            finally:
                node.kill()  # it would write a snapshot first
                await node.stop()


async def _reads_ms(
    session: aiohttp.ClientSession, sites: Mapping[str, Site], fleet: Fleet
) -> dict[str, float]:
    async def timed(case: str, path: str, line_count: int) -> float:
        began_s = time.perf_counter()
        async with session.get(sites[case].url + path) as answer:
            body = await answer.read()
        elapsed_s = time.perf_counter() - began_s
        assert body.count(b'{"entity"') == line_count, f"{path}: {body[:200]!r}"
        return 1_000 * elapsed_s

    dice, turns = random.Random(1), []
    for _ in range(REQUESTS):
        vm, host = dice.choice(fleet.ids[:-HOST_VMS]), dice.randrange(len(fleet.ids) // HOST_VMS)
        query = f"/state?where=/host=host-{host}"
        turn = {
            _ONE_READ: await timed(INDEXED, f"/state/{vm}", 1),
            _QUERY: await timed(INDEXED, f"{query}&limit={HOST_VMS}", HOST_VMS),
            "a page of 100": await timed(INDEXED, f"/state?limit=100&after={vm}", 100),
        }
        turns.append(turn)
    scan = asyncio.ensure_future(timed(PLAIN, f"{query}&limit={HOST_VMS}", HOST_VMS))
    during_ms: list[float] = []
    while not during_ms or not scan.done():
        during_ms.append(await timed(PLAIN, f"/state/{vm}", 1))
        await asyncio.sleep(0.01)
    return {name: median(turn[name] for turn in turns) for name in turns[0]} | {
        "100 by a scan, once": await scan,
        "one read during the scan": median(during_ms),
        "the slowest of those": max(during_ms),
    }


async def _writes_ms(session: aiohttp.ClientSession, url: str) -> dict[str, float]:
    async def timed(headers: dict[str, str]) -> float:
        change, began_s = {"entity": "counter", "add": {"/n": 1}}, time.perf_counter()
        async with session.post(f"{url}/state", json=change, headers=headers):
            return 1_000 * (time.perf_counter() - began_s)

    keys = [str(uuid.uuid4()) for _ in range(REQUESTS)]
    return {
        "an add": median([await timed({}) for _ in keys]),
        "an add with a key": median([await timed({"Idempotency-Key": key}) for key in keys]),
    }


async def _change_row(
    sites: Mapping[str, Site], fleet: Fleet, shape: Shape | None, change_count: int, rounds: int
) -> dict[str, Any]:
    """Without a shape, each change patches an indexed field."""
    turns = []
    for _ in range(rounds):
        vms = fleet.at_random(change_count)
        messages = fleet.messages(shape, vms) if shape else fleet.migrations(vms)
        turns.append({n: await s.cpu_s_of(messages, fleet.change_count) for n, s in sites.items()})
    cpu_us = {n: round(1e6 * median(turn[n] for turn in turns) / change_count, 1) for n in sites}
    added = median(turn[INDEXED] / turn[PLAIN] for turn in turns) - 1
    return {
        "name": shape or "patch of /host",
        "cpu_us": cpu_us,
        "added_percent": round(100 * added),
    }


def _show(report: dict[str, Any]) -> None:
    requests = Table(f"request, {report['fleet']:,} VMs", "ms", box=None)
    for name, ms in report["requests_ms"].items():
        requests.add_row(name, f"{ms:,.2f}")
    requests.add_row("the indexed query in reads", str(report["reads_per_query"]))
    changes = Table("CPU, µs a change", *report["memory_mb"], "indexes add", box=None)
    for row in report["rows"]:
        changes.add_row(row["name"], *map(str, row["cpu_us"].values()), f"{row['added_percent']} %")
    changes.add_row("memory, MB", *(f"{mb:,}" for mb in report["memory_mb"].values()))
    console.print(requests, changes)
