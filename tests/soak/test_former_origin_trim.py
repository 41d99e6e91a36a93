"""On real Kafka, where a copy has other offsets, a trim reaches a former origin's topics."""

from functools import partial

import pytest

from benchmarks.service_logs.site import running
from connectors.kafka.log import KafkaLog
from tests.harness.waiting import until

pytestmark = pytest.mark.timeout(280)

TOPIC = "dwcp.wal.raft"


async def start_offset(region, topic):
    async with KafkaLog({"bootstrap_servers": region.broker.bootstrap}) as log:
        return (await log.start_offsets(topic))[0]


async def is_healthy(site, region):
    modules = (await site.call("GET", f"{region.url}/status"))["modules"]
    return modules["service_logs"]["health"] == modules["mirror"]["health"] == "ok"


async def test_new_nodes_read_the_rest_and_fail_back():
    async with running() as site:
        old = site.origin
        new = site.target
        for index in range(1, 11):
            await site.append("raft", index, [""], failover=True, wait="all")
        await site.call("POST", f"{new.url}/logs/raft/promote")

        query = "index=8&term=1&trim=true&wait=all&wait_s=50"
        await site.call("PUT", f"{new.url}/logs/raft/snapshot?{query}", data=b"state")

        for region, topic in ((old, TOPIC), (new, f"{old.name}.{TOPIC}")):
            await until(partial(start_offset, region, topic), 60, f"the trim of {topic}")
            await region.stop_node()
            await region.start_nodes()
            page = await site.call("GET", f"{region.url}/logs/raft?origin={old.name}")
            assert [entry["index"] for entry in page["entries"]] == [9, 10]
        for region in (old, new):
            await until(partial(is_healthy, site, region), 60, f"the health of {region.name}")
        await site.call("POST", f"{old.url}/logs/raft/promote")
        await site.append("raft", 11, [""], wait="all")
