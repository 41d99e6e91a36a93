"""How many changes a second get through a node, by kind of change?

One node on a real Kafka of its own, without peers. A producer in this process writes changes of
1,000 entities as fast as it can; the clock stops when the node has applied all of them. "raw" is
what a user would write instead: the same documents by aiokafka alone, until they are durable;
nobody applies them.

One node has `state.merged_topic` off. A second, on another Kafka, has it on and takes turns with
the first. Its CPU time includes what it publishes after the clock has stopped.

Then two linked regions: how long after a change is readable over HTTP in the remote one does a
`read_committed` consumer there get it from `dwcp.merged`?
"""

import asyncio
import contextlib
import itertools
import json
import random
import tempfile
import time
from collections import defaultdict
from collections.abc import Awaitable, Callable
from pathlib import Path
from statistics import median
from typing import Any, Final

import psutil
from aiokafka import AIOKafkaConsumer, AIOKafkaProducer
from rich.console import Console
from rich.table import Table

from connectors.embedded.broker import KafkaBroker
from connectors.embedded.host import free_port
from connectors.kafka.log import KafkaLog
from connectors.log import TopicSpec
from connectors.producer import StateProducer
from dwcp.client.http import get_json, post_json
from dwcp.demo.cluster import ClusterSettings, DemoCluster
from dwcp.demo.node import NodeProcess
from schemas.errors import NodeError
from streams.topics import MERGED

REGION: Final = "eu-west"
REMOTE: Final = "us-east"
ENTITIES: Final = 1_000
LOAD_PER_S: Final = 1_000
READ_RETRIES: Final = 10
_NUMBERS: Final = itertools.count()
TEXT: Final = "state of a machine that did not change since " * 10

Put = Callable[[StateProducer, str, int], Awaitable[object]]
KINDS: Final[dict[str, Put]] = {
    "documents of 500 bytes": lambda s, e, n: s.put(e, {"text": TEXT, "n": n}),
    "patches of one field": lambda s, e, n: s.patch(e, {"/n": n}),
    "adds to a counter": lambda s, e, _: s.add(e, {"/count": 1}),
    "inserts into a set of 50": lambda s, e, n: s.insert(e, {"/tags": [n // ENTITIES % 50]}),
    "new documents": lambda s, _, n: s.put(f"new-{next(_NUMBERS)}", {"text": TEXT, "n": n}),
}

console = Console(stderr=True)


def run(changes: int, rounds: int, delay_count: int) -> dict[str, Any]:
    """Measure, print and return the report."""
    rows = asyncio.run(measure(changes, rounds))
    table = Table("changes", "a second", f"with {MERGED}", "cost", "CPU, us", "with it", box=None)
    for row in rows:
        rate, merged = row["changes_per_s"], row.get("merged_changes_per_s")
        rates = (f"{merged:,}", f"{1 - merged / rate:.0%}") if merged else ("-", "-")
        cpu = (str(row.get(key, "-")) for key in ("node_cpu_us", "merged_node_cpu_us"))
        table.add_row(row["name"], f"{rate:,}", *rates, *cpu)
    console.print(table)
    delays = asyncio.run(measure_delays(delay_count)) if delay_count else {}
    for load, ms in delays.items():
        console.print(f"from HTTP to {MERGED}, {load}: p50 {ms['p50']} ms, p99 {ms['p99']} ms")
    return {"rows": rows, "merged_delay_ms": delays}


async def measure(count: int, rounds: int = 1) -> list[dict[str, Any]]:
    """Write each kind to each node in turn."""
    async with contextlib.AsyncExitStack() as stack:
        folder = Path(stack.enter_context(tempfile.TemporaryDirectory(prefix="dwcp-rates-")))
        sites = {}
        for prefix in ("", "merged_"):
            broker = KafkaBroker(folder / f"{prefix}kafka", port=free_port())
            await stack.enter_async_context(broker)
            node = NodeProcess(f"{REGION}-1", folder / f"{prefix}node")
            await node.start(
                {
                    "region": REGION,
                    "kafka": {"bootstrap": broker.bootstrap},
                    "link": {"plain": True},
                    "state": {"merged_topic": bool(prefix)},
                }
            )
            stack.push_async_callback(node.stop)
            sites[prefix] = (broker.bootstrap, node)
            await _run(next(iter(KINDS)), *sites[prefix], count)  # warms the broker up
        rows = []
        for kind in KINDS:
            samples: defaultdict[str, list[float]] = defaultdict(list)
            for _, (prefix, site) in itertools.product(range(rounds), sites.items()):
                for name, value in (await _run(kind, *site, count)).items():
                    samples[prefix + name].append(value)
            rows.append({"name": kind} | {k: round(median(v)) for k, v in samples.items()})
        rows.append(await _run_raw(sites[""][0], count))
    return rows


async def _run(kind: str, bootstrap: str, node: NodeProcess, count: int) -> dict[str, float]:
    url, process = node.url, psutil.Process(node.process.pid)
    cpu_before_s = sum(process.cpu_times()[:2])
    log, before = KafkaLog({"bootstrap_servers": bootstrap}), await _applied(url)
    async with StateProducer(log, name="bench") as states:
        began_s = time.monotonic()
        for number in range(count):
            await KINDS[kind](states, f"vm-{number % ENTITIES}", number)
        await states.flush()
        while await _applied(url) < before + count:  # noqa: ASYNC110 - another process
            await asyncio.sleep(0.02)
        seconds = time.monotonic() - began_s
    await log.close()
    while ((await get_json(url, "/status"))["merged_topic"] or {}).get("behind_s"):  # noqa: ASYNC110 - likewise
        await asyncio.sleep(0.1)
    cpu_s = sum(process.cpu_times()[:2]) - cpu_before_s
    return {"changes_per_s": count / seconds, "node_cpu_us": cpu_s / count * 1_000_000}


async def measure_delays(count: int) -> dict[str, dict[str, float]]:
    """Time changes of one region in another, alone and beside a steady load."""
    with tempfile.TemporaryDirectory(prefix="dwcp-rates-") as folder:
        cluster = DemoCluster(
            ClusterSettings([REGION, REMOTE], Path(folder), rate_bytes_per_s=None)
        )
        try:
            await cluster.start()
            await cluster.wait_for_routes()
            delays = {"alone": await _time_changes(cluster, count)}
            load = asyncio.ensure_future(_load(cluster.bootstraps[REGION]))
            delays[f"beside {LOAD_PER_S:,} changes/s"] = await _time_changes(cluster, count)
            load.cancel()
            await asyncio.wait({load})
        finally:
            await cluster.stop()
    return delays


async def _time_changes(cluster: DemoCluster, count: int) -> dict[str, float]:
    async def arrival_s(entity: str) -> float:
        while (await consumer.getone()).key != entity.encode():
            pass
        return time.monotonic()

    delays_ms = []
    async with AIOKafkaConsumer(
        MERGED,
        bootstrap_servers=cluster.bootstraps[REMOTE],
        isolation_level="read_committed",
        auto_offset_reset="earliest",
    ) as consumer:
        for _ in range(count):
            entity = f"timed-{next(_NUMBERS)}"
            arrival = asyncio.ensure_future(arrival_s(entity))
            change = {"entity": entity, "document": {"text": TEXT}}
            token = (await post_json(cluster.urls[REGION], "/state", change))["token"]
            await _read(cluster.urls[REMOTE], f"/state/{entity}?token={token}")
            readable_s = time.monotonic()
            delays_ms.append((await arrival - readable_s) * 1_000)
            await asyncio.sleep(random.uniform(0, 0.1))  # out of step with the rounds
    delays_ms.sort()
    return {"p50": round(median(delays_ms), 1), "p99": round(delays_ms[count * 99 // 100], 1)}


async def _read(url: str, path: str) -> None:
    """Wait for a read with a token; on a busy machine, longer than the node does."""
    for _ in range(READ_RETRIES):
        with contextlib.suppress(NodeError):
            await get_json(url, path)
            return
    await get_json(url, path)


async def _load(bootstrap: str) -> None:
    async with (
        KafkaLog({"bootstrap_servers": bootstrap}) as log,
        StateProducer(log, name="load") as states,
    ):
        began_s = time.monotonic()
        for number in itertools.count():
            await states.patch(f"vm-{number % ENTITIES}", {"/n": number})
            await asyncio.sleep(began_s + number / LOAD_PER_S - time.monotonic())


async def _run_raw(bootstrap: str, count: int) -> dict[str, Any]:
    log = KafkaLog({"bootstrap_servers": bootstrap})
    await log.create_topics([TopicSpec("raw", 1)])
    await log.close()
    producer = AIOKafkaProducer(bootstrap_servers=bootstrap, acks="all", linger_ms=10)
    await producer.start()
    began_s = time.monotonic()
    sent = [
        await producer.send("raw", json.dumps({"text": TEXT, "n": number}).encode())
        for number in range(count)
    ]
    await asyncio.gather(*sent)
    seconds = time.monotonic() - began_s
    await producer.stop()
    return {"name": "raw: documents, not applied", "changes_per_s": round(count / seconds)}


async def _applied(url: str) -> int:
    status = await get_json(url, "/status")
    return int(status["changes_folded"].get(REGION, 0))
