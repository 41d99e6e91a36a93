"""What needs several brokers: racks, and the replication factor that no setting gives."""

import asyncio

import pytest
from structlog.testing import capture_logs

from connectors.kafka.admin.reassignment import reassign_command
from connectors.kafka.log import KafkaLog
from connectors.log import NewRecord, TopicSpec
from dwcp.config.region import RegionConfig
from dwcp.node.preparation import prepare_topics
from streams.topics import TopicSettings, topic_specs
from tests.harness.kafka import unique_topic
from tests.harness.kafka_tools import run_kafka_tools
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


@pytest.mark.long
async def test_kafkas_own_tools_take_the_command_that_adds_replicas(kafka, tmp_path):
    single, pair = names = [unique_topic("single"), unique_topic("pair")]
    async with KafkaLog({"bootstrap_servers": kafka.bootstrap}) as log:
        weak = TopicSpec(single, 3, 1, {"min.insync.replicas": "1"})
        await log.create_topics([weak, TopicSpec(pair, 2, 2)])
        command = reassign_command(await log.replica_layout(names), names, 3, kafka.bootstrap)

        await run_kafka_tools(command, tmp_path)

        async def is_safe():
            settings = (await log.inspect_topics([single]))[single].effective_settings
            factors = (await log.replica_layout(names)).factors()
            return (settings["min.insync.replicas"], factors) == ("2", {single: 3, pair: 3})

        await until(is_safe, 30, "three replicas, of which a write needs two")


def is_waiting(logs):
    return any(entry["event"] == "kafka.brokers_awaited" for entry in logs)


async def test_topics_get_and_keep_three_copies_also_while_a_broker_is_away(kafka):
    config = RegionConfig.model_validate({"region": "eu", "link": {"plain": True}})
    names = [spec.name for spec in topic_specs(TopicSettings())]
    async with KafkaLog({"bootstrap_servers": kafka.bootstrap}) as log:
        await on_server_loop(kafka.brokers[2].stop())
        with capture_logs() as logs:
            first_start = asyncio.ensure_future(prepare_topics(config, log, names))
            await until(lambda: first_start.done() or is_waiting(logs), 60, "the wait")
        assert {*names}.isdisjoint(await log.list_topics())
        await on_server_loop(kafka.brokers[2].start())
        assert await first_start == 3

        await on_server_loop(kafka.brokers[2].stop())
        assert await prepare_topics(config, log, names) == 3
