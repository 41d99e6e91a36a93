"""Topics get three copies where Kafka has three brokers, without a setting."""

from pathlib import Path

import pytest

from connectors.kafka.log import KafkaLog
from dwcp.config.region import RegionConfig
from dwcp.node.preparation import prepare_topics
from streams.topics import TopicSettings, topic_specs
from tests.harness.regions import running
from tests.harness.servers import on_server_loop
from tests.harness.three_brokers import ThreeBrokers

pytestmark = pytest.mark.timeout(300)


async def test_topics_keep_three_copies_also_while_a_broker_is_away(tmp_path: Path) -> None:
    config = RegionConfig.model_validate({"region": "eu", "link": {"plain": True}})
    names = [spec.name for spec in topic_specs(TopicSettings())]
    with running(ThreeBrokers(tmp_path)) as kafka:
        async with KafkaLog({"bootstrap_servers": kafka.bootstrap}) as log:
            assert await prepare_topics(config, log, names) == 3

            await on_server_loop(kafka.brokers[2].stop())
            assert await prepare_topics(config, log, names) == 3
