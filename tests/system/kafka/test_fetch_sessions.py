"""A reader of many partitions, whose fetches are incremental."""

from connectors.errors import TopicIdChangedError
from connectors.kafka.log import KafkaLog
from connectors.log import NewRecord, TopicSpec
from schemas.errors import UnknownPartitionError
from tests.harness.kafka import unique_topic
from tests.harness.stock import StockKafka
from tests.harness.waiting import until

COUNT = 12


async def test_a_session_survives_pauses_and_eviction_and_notices_a_new_topic(kafka_broker):
    spec = TopicSpec(unique_topic("wide"), COUNT)

    async def arrives(partition):
        (offset,) = await log.append(spec.name, partition, [NewRecord(None, b"v")])
        assert [result[1:4] for result in await reader.read()] == [(partition, offset, offset + 1)]

    async with KafkaLog({"bootstrap_servers": kafka_broker.bootstrap}) as log:
        await log.create_topics([spec])
        await log.end_offsets(spec.name)
        reader = await log.open_batches()
        for partition in range(COUNT):
            reader.follow(spec.name, partition, 0)
        await arrives(0)
        before = reader.status(spec.name, 9)
        reader.pause(spec.name, 0)
        await arrives(1)
        reader.resume(spec.name, 0)
        await arrives(0)
        (session,) = reader._sessions.values()
        assert session.is_incremental
        assert reader.status(spec.name, 9).answered_s > before.answered_s

        session._id ^= 1  # the broker knows no such session
        await arrives(2)

        StockKafka(kafka_broker.bootstrap).delete(spec.name)

        async def is_deleted():
            return not await log.describe_topics([spec.name])

        await until(is_deleted, 60, "the topic's deletion")
        await log.create_topics([spec])
        async with KafkaLog({"bootstrap_servers": kafka_broker.bootstrap}) as other:
            await other.append(spec.name, 9, [NewRecord(None, b"of another topic")])
        results = []
        while len(results) < COUNT:
            results += await reader.read()
        await reader.close()
    assert {type(result.error) for result in results} <= {
        TopicIdChangedError,
        UnknownPartitionError,
    }
