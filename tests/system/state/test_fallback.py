"""The link is cut under load: the peer's Kafka takes its place, and hands back."""

import asyncio
from pathlib import Path
from typing import Any

import pytest

from connectors.kafka.log import KafkaLog
from connectors.log import NewRecord, TopicSpec
from connectors.producer import StateProducer
from dwcp.client.http import get_json, post_json
from dwcp.demo.cluster import ClusterSettings, DemoCluster, DemoRegion
from tests.harness.waiting import pause_s, until

pytestmark = pytest.mark.timeout(300)

WRITES_S = 0.02
CUT_S = 15.0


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


async def values(region: DemoRegion, topic: str) -> list[bytes | None]:
    """Return the values of a topic."""
    async with KafkaLog({"bootstrap_servers": region.broker.bootstrap}) as log:
        if topic not in await log.list_topics():
            return []
        starts, ends = await log.start_offsets(topic), await log.end_offsets(topic)
        found = [await log.read(topic, p, starts[p], ends[p]) for p in ends]
    return [record.value for part in found for record in part.records]


async def test_a_cut_link_is_replaced_and_nothing_is_lost_or_repeated(tmp_path: Path) -> None:
    fallback: dict[str, Any] = {"after_s": 3}
    settings = ClusterSettings(("east", "west"), tmp_path, node_config={"fallback": fallback})
    cluster = DemoCluster(settings)
    fallback["kafka"] = {name: {"bootstrap": at} for name, at in cluster.bootstraps.items()}
    east, west = cluster.regions["east"], cluster.regions["west"]
    written: list[bytes] = []
    stop = asyncio.Event()

    async def state(of: str) -> str:
        return str((await get_json(west.url, "/status"))["fallbacks"]["east"][of])

    async def is_copying() -> bool:
        return await state("state") == "copying"

    async def is_ready() -> bool:
        return await state("state") == "ready"

    async def is_same_state() -> bool:
        found = {(await get_json(one.url, "/status"))["fingerprint"] for one in (east, west)}
        return len(found) == 1

    async def is_copied() -> bool:
        return await values(west, "east.orders") == written

    try:
        await cluster.start()
        log = KafkaLog({"bootstrap_servers": east.broker.bootstrap})
        await log.create_topics([TopicSpec("orders", 1)])
        await log.close()
        await post_json(west.url, "/mirror", {"from": "east", "topic": "orders"})
        writing = asyncio.ensure_future(write(east, written, stop))
        await until(lambda: len(written) > 100, 60, "some records")
        cluster.cut("east")
        await until(is_copying, 60, "the fallback")
        count = len(written)
        await until(lambda: len(written) > count + 200, 60, "more records")
        cluster.heal("east")
        await until(lambda: len(written) > count + 400, 60, "records after the cut")
        stop.set()
        await writing
        await until(is_copied, 60, "all records, once and in order")
        await until(is_same_state, 60, "equal state")
        await until(is_ready, 60, "the link to take over again")
        assert int(await state("records")) > 0
    finally:
        await cluster.stop()
