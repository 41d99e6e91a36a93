"""The link is cut under load: the peer's Kafka takes its place, and hands back."""

import asyncio
from typing import Any

import pytest

from connectors.kafka.log import KafkaLog
from connectors.log import NewRecord
from connectors.producer import StateProducer
from dwcp.client.http import get_json, post_json
from dwcp.demo.cluster import DemoRegion
from tests.harness.asking import WAIT_S, eventually, shown
from tests.harness.regions import Regions, running
from tests.harness.stock import StockKafka
from tests.harness.waiting import pause_s, until

WRITES_S = 0.02


async def write(region: DemoRegion, written: list[bytes], stop: asyncio.Event) -> None:
    """Write records and changes until told to stop."""
    async with (
        KafkaLog({"bootstrap_servers": region.broker.bootstrap}) as log,
        StateProducer(log, name="test") as states,
    ):
        while not stop.is_set():
            written.append(b"%d" % len(written))
            await log.append("orders", 0, [NewRecord(b"k", written[-1])])
            await states.put(f"vm-{len(written) % 100}", {"n": len(written)}, entity_type="vm")
            await pause_s(WRITES_S)


@pytest.mark.long("simulation/test_written_documents.py")
async def test_a_cut_link_is_replaced_and_nothing_is_lost_or_repeated(tmp_path, broker_pool):
    fallback: dict[str, Any] = {"after_s": 3}
    cluster = Regions(tmp_path, make_broker=broker_pool.lend, node_config={"fallback": fallback})
    fallback["kafka"] = {name: {"bootstrap": at} for name, at in cluster.bootstraps.items()}
    east, west = cluster.regions.values()
    source, target = map(StockKafka, cluster.bootstraps.values())
    written: list[bytes] = []
    stop = asyncio.Event()

    async def fallback_is(state: str) -> dict[str, Any]:
        status = await shown(
            west.url, "/status", lambda s: s["fallbacks"]["east"]["state"] == state
        )
        return status["fallbacks"]["east"]

    async def more_is_written() -> None:
        count = len(written)
        await until(lambda: len(written) > count + 100, WAIT_S, "more records")

    async def is_same_state() -> bool:
        statuses = [await get_json(region.url, "/status") for region in (east, west)]
        return statuses[0]["fingerprint"] == statuses[1]["fingerprint"]

    async def is_copied() -> bool:
        return target.values("east.orders") == written

    with running(cluster):
        source.create("orders")
        await post_json(west.url, "/mirror", {"from": "east", "topic": "orders"})
        writing = asyncio.ensure_future(write(east, written, stop))
        await more_is_written()
        cluster.cut("east")
        await fallback_is("copying")
        await shown(west.url, "/status", lambda status: status["fallbacks"]["east"]["records"])
        await more_is_written()
        cluster.heal("east")
        await fallback_is("ready")
        await more_is_written()
        stop.set()
        await writing
        await eventually(is_copied, "all records, once and in order")
        await shown(west.url, "/status", lambda s: s["fallbacks"]["east"]["is_verified"])
        await eventually(is_same_state, "equal state")
        assert (await fallback_is("ready"))["records"] > 0
