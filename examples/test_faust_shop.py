"""Runs faust_shop.py in one of two regions, and kills it: `pytest test_faust_shop.py`."""

import asyncio
import base64
import contextlib
import json
import os
import socket
import sys
from collections.abc import AsyncIterator, Callable
from pathlib import Path
from typing import Any

import aiohttp
from aiokafka import AIOKafkaProducer
from aiokafka.admin import AIOKafkaAdminClient, NewTopic

from dwcp.testing import Region, Regions

PRODUCTS = ("tea", "rice", "salt", "oil", "jam")
KILLED_AT = 20  # orders of tea


async def call(url: str, body: Any = None) -> Any:
    """GET or POST; return the answer, or None unless it is a success."""
    with contextlib.suppress(aiohttp.ClientConnectionError):
        async with aiohttp.request("POST" if body else "GET", url, json=body) as response:
            return await response.json() if response.ok else None
    return None


async def wait_for(url: str, holds: Callable[[Any], bool] = bool) -> Any:
    """Return the first answer for which `holds` is true."""
    async with asyncio.timeout(120):
        while not holds(answer := await call(url)):  # noqa: ASYNC110 - polls another process
            await asyncio.sleep(0.05)
    return answer


@contextlib.asynccontextmanager
async def worker(region: Region, folder: Path) -> AsyncIterator[str]:
    """Run the app and yield its URL; it ends by SIGKILL."""
    with socket.create_server(("127.0.0.1", 0)) as probe:
        port = probe.getsockname()[1]
    process = await asyncio.create_subprocess_exec(
        *(sys.executable, "-m", "faust", "-A", "faust_shop", "--datadir", folder, "worker"),
        *("--web-port", str(port)),
        cwd=Path(__file__).parent,
        env=os.environ | {"BROKER": f"kafka://{region.bootstrap}", "PRICES_ORIGIN": "east"},
    )
    try:
        await wait_for(f"http://127.0.0.1:{port}/table/")
        yield f"http://127.0.0.1:{port}"
    finally:
        process.kill()
        await process.wait()


async def append_prices(region: Region, term: int, index: int, *texts: str) -> None:
    """Append entries to the service log, and wait until the other region has them."""
    entries = [
        {"term": term, "index": at, "data": base64.b64encode(text.encode()).decode()}
        for at, text in enumerate(texts, index)
    ]
    assert await call(
        f"{region.url}/logs/prices", {"entries": entries, "wait": "all", "wait_s": 50}
    )


async def order(region: Region, stop: asyncio.Event) -> int:
    """Order one of each product again and again; return how often."""
    rounds = 0
    async with AIOKafkaProducer(bootstrap_servers=region.bootstrap, enable_idempotence=True) as out:
        while not stop.is_set():
            rounds += 1
            for product in PRODUCTS:
                value = json.dumps({"product": product, "quantity": 1}).encode()
                await out.send_and_wait("orders", value, partition=rounds % 2)
            await asyncio.sleep(0.01)
    return rounds


def sold(entity: Any) -> int:
    """Return the counter of a product, from a node's answer or the worker's."""
    return entity["document"].get("sold", 0) if entity else 0


async def scenario(east: Region, west: Region, folder: Path) -> None:
    """Orders and the worker are in the west; prices and other changes come from the east."""
    admin = AIOKafkaAdminClient(bootstrap_servers=west.bootstrap)
    await admin.start()
    await admin.create_topics([NewTopic("orders", 2, 1)])
    async with asyncio.timeout(120):
        while not {"orders", "dwcp.merged"} <= set(await admin.list_topics()):  # noqa: ASYNC110 - polls Kafka
            await asyncio.sleep(0.05)
    await admin.close()
    await append_prices(east, 1, 1, "tea 3", "rice 2", "salt 1")
    await call(f"{east.url}/state", {"entity": "product-old", "type": "product", "document": {}})

    stop = asyncio.Event()
    async with worker(west, folder) as url:
        await wait_for(f"{url}/table/prices/3/")
        old = await wait_for(f"{url}/table/products/product-old/")
        assert (old["document"], old["version"] > 0) == ({}, True)
        ordering = asyncio.create_task(order(west, stop))
        await wait_for(f"{west.url}/state/product-tea", lambda entity: sold(entity) >= KILLED_AT)
    stop.set()
    rounds = await ordering

    await append_prices(east, 2, 2, "rice 4")
    await call(f"{east.url}/state", {"entity": "product-old", "document": None})
    async with AIOKafkaProducer(bootstrap_servers=west.bootstrap, enable_idempotence=True) as out:
        for partition in range(2):  # a large order ends each partition
            for product in PRODUCTS:
                value = json.dumps({"product": product, "quantity": 10**6}).encode()
                await out.send_and_wait("orders", value, partition=partition)

    async with worker(west, folder) as url:
        for product in PRODUCTS:
            for place in (
                f"{url}/table/products/product-{product}/",
                f"{east.url}/state/product-{product}",
            ):
                entity = await wait_for(place, lambda entity: sold(entity) >= 2 * 10**6)
                assert sold(entity) == 2 * 10**6 + rounds
        await wait_for(f"{url}/table/products/product-old/", lambda entity: entity is None)
        await wait_for(f"{url}/table/prices/2/", lambda text: text == "rice 4")
        assert [await call(f"{url}/table/prices/{index}/") for index in (1, 3)] == ["tea 3", None]
        assert (await call(f"{url}/"))["Sensor0"]["events_total"] > 0


def test_a_killed_worker_counts_each_order_once(dwcp_regions: Regions, tmp_path: Path) -> None:
    """Its tables follow a delete and an overwritten tail that came while it was down."""
    asyncio.run(scenario(dwcp_regions["east"], dwcp_regions["west"], tmp_path))
