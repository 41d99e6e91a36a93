"""A node whose Kafka user lacks DELETE keeps a whole service log, and trims once it may."""

import aiohttp
import pytest

from connectors.kafka.log import KafkaLog
from dwcp.client.http import get_json, post_json
from dwcp.demo.node import NodeProcess
from streams.security.kafka_access import node_access, service_log_access, trimming_access
from tests.harness.secured_kafka import NODE_PASSWORD, secured_kafka
from tests.harness.waiting import until

pytestmark = pytest.mark.timeout(280)

TOPIC = "dwcp.wal.raft"


@pytest.fixture
def kafka(tmp_path):
    with secured_kafka(tmp_path) as broker:
        yield broker


@pytest.fixture
async def url(kafka, tmp_path):
    password = tmp_path / "password"
    password.write_text(NODE_PASSWORD)
    await kafka.allow([*node_access("eu"), *service_log_access()])
    node = NodeProcess("eu-1", tmp_path / "node")
    try:
        await node.start({"region": "eu", "kafka": kafka.config(password), "link": {"plain": True}})
        yield node.url
    finally:
        await node.stop()


async def test_a_trim_waits_for_delete(kafka, url):
    async def start_offset():
        async with KafkaLog({"bootstrap_servers": kafka.broker.bootstrap}) as log:
            return (await log.start_offsets(TOPIC))[0]

    for index in range(1, 6):
        entries = [{"term": 1, "index": index, "data": ""}]
        await post_json(url, "/logs/raft", {"entries": entries, "failover": True})
    path = "/logs/raft/snapshot?index=3&term=1&trim=true"
    async with aiohttp.request("PUT", url + path, data=b"state", raise_for_status=True) as answer:
        assert f"DELETE on topic {TOPIC}" in (await answer.json())["trim_error"]
    assert "DELETE" in (await get_json(url, "/status"))["modules"]["service_logs"]["cause"]
    assert await start_offset() == 0

    await kafka.add(trimming_access([]))
    await until(start_offset, 60, "the trim")
    page = await get_json(url, "/logs/raft?from=4")
    assert [entry["index"] for entry in page["entries"]] == [4, 5]
