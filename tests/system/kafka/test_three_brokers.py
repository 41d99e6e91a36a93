"""What needs several brokers: racks, and the replication factor that no setting gives."""

import asyncio

import pytest

from connectors.kafka.log import KafkaLog
from connectors.log import NewRecord, TopicSpec
from dwcp.config.region import RegionConfig
from dwcp.node.preparation import prepare_topics
from streams.topics import TopicSettings, topic_specs
from tests.harness.kafka_versions import HAS_ZOOKEEPER
from tests.harness.regions import running
from tests.harness.servers import on_server_loop
from tests.harness.three_brokers import ThreeBrokers
from tests.harness.waiting import until

pytestmark = [
    pytest.mark.timeout(300),
    pytest.mark.skipif(HAS_ZOOKEEPER, reason="these brokers are their own KRaft controllers"),
]


@pytest.fixture(scope="module")
def kafka(tmp_path_factory):
    with running(ThreeBrokers(tmp_path_factory.mktemp("three"))) as brokers:
        yield brokers


async def test_every_partition_is_read_from_the_broker_in_our_rack(kafka):
    near, ends = kafka.brokers[0], [0, 0, 0]

    async def all_come_from_there():
        for partition in range(3):
            (offset,) = await log.append("racks", partition, [NewRecord(None, b"v")])
            while ends[partition] <= offset:
                for result in await asyncio.wait_for(reader.read(), 60):
                    assert (result.error, result.from_offset) == (None, ends[result.partition])
                    ends[result.partition] = result.to_offset
        followed = reader._followed.values()
        return {(f.replica[1] if f.replica else f.leader.address)[1] for f in followed} == {
            near.port
        }

    async with KafkaLog({"bootstrap_servers": kafka.bootstrap, "client_rack": near.name}) as log:
        await log.create_topics([TopicSpec("racks", 3, replication_factor=3)])
        await log.end_offsets("racks")
        reader = await log.open_batches()
        for partition in range(3):
            reader.follow("racks", partition, 0)
        await until(all_come_from_there, 60, "fetches from the nearest replica")
        await until(all_come_from_there, 60, "records from the nearest replica")
        assert sum(bool(followed.replica) for followed in reader._followed.values()) == 2
        await reader.close()


async def test_topics_keep_three_copies_also_while_a_broker_is_away(kafka):
    config = RegionConfig.model_validate({"region": "eu", "link": {"plain": True}})
    names = [spec.name for spec in topic_specs(TopicSettings())]
    async with KafkaLog({"bootstrap_servers": kafka.bootstrap}) as log:
        assert await prepare_topics(config, log, names) == 3

        await on_server_loop(kafka.brokers[2].stop())
        assert await prepare_topics(config, log, names) == 3
