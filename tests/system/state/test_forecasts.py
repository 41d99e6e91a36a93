"""A node on real Kafka forecasts its links, and goes on after a restart."""

from pathlib import Path
from typing import Any

import pytest

from connectors.embedded.broker import KafkaBroker
from connectors.kafka.log import KafkaLog
from connectors.log import NewRecord
from dwcp.client.http import get_json
from dwcp.demo.node import NodeProcess
from schemas.registry import decode_event, encode_event
from streams import topics
from tests.harness.forecasts import link_sample
from tests.harness.kafka import free_port
from tests.harness.waiting import until

pytestmark = pytest.mark.timeout(180)


async def forecast(node: NodeProcess) -> dict[str, Any]:
    (found,) = (await get_json(node.url, "/forecasts"))["forecasts"]
    assert (found["region"], found["node"], found["peer"]) == ("ams", "ams-1", "iad")
    return dict(found)


async def test_forecasts_are_learnt_from_one_topic_written_to_another_and_outlive_the_node(
    kafka_broker: KafkaBroker, tmp_path: Path
) -> None:
    log = KafkaLog({"bootstrap_servers": kafka_broker.bootstrap})
    node = NodeProcess("ams-1", tmp_path / "node")
    config = {
        "region": "ams",
        "kafka": {"bootstrap": kafka_broker.bootstrap},
        "state": {"partition_count": 1},
        "peers": {"iad": f"127.0.0.1:{free_port()}"},  # nobody is there
        "link": {"plain": True},
    }
    second = 0

    async def learns_until(count: int) -> bool:
        """Write a sample; the first ones may come before the node reads."""
        nonlocal second
        second += 1
        value = encode_event("LinkSample", link_sample(second, 80.0))
        await log.append(topics.LINKS, 0, [NewRecord(b"iad", value)])
        return int((await forecast(node))["sample_count"]) >= count

    try:
        await node.start(config)
        assert (await forecast(node))["horizons"] == []
        await until(lambda: learns_until(50), 60, "50 samples learnt")
        await node.stop()
        await node.start(config)
        await until(lambda: learns_until(51), 60, "the 51st sample, after a restart")

        known = await forecast(node)
        assert [one["horizon_s"] for one in known["horizons"]] == [5, 15, 30, 60]
        assert [round(one["predicted_mbit_s"]) for one in known["horizons"]] == [80] * 4
        end = (await log.end_offsets(topics.FORECASTS))[0]
        (newest,) = (await log.read(topics.FORECASTS, 0, end - 1, end)).records
        assert newest.key == b"ams/ams-1/iad"
        assert decode_event(newest.value or b"")[0] == "Forecast"
    finally:
        await node.stop()
        await log.close()
