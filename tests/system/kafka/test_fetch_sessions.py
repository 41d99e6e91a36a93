"""A reader of many partitions, whose fetches are incremental."""

from unittest.mock import AsyncMock

from confluent_kafka import TopicPartition
from confluent_kafka.admin import AdminClient

from connectors.errors import TopicIdChangedError
from connectors.kafka.connections import Lane
from connectors.kafka.consumer import offset_watch
from connectors.kafka.log import KafkaLog
from connectors.kafka.protocol.fetch import Fetch
from connectors.log import NewRecord, TopicSpec
from schemas.errors import LogError, UnknownPartitionError
from tests.harness.kafka import unique_topic
from tests.harness.stock import StockKafka
from tests.harness.waiting import until

COUNT = 12
SESSION_ID_NOT_FOUND = 70


async def is_at_broker(log, session_id):
    """Ask with a wrong epoch, which changes no session."""
    (address,) = log._cluster.brokers.values()
    request = Fetch([], 0, 1, session=(session_id, 1_000_000))
    response = await log._cluster.connections.send(address, request, Lane.QUICK)
    return response.error_code != SESSION_ID_NOT_FOUND


async def test_a_closed_reader_leaves_no_session_at_the_broker(kafka_broker):
    spec = TopicSpec(unique_topic("wide"), COUNT)
    async with KafkaLog({"bootstrap_servers": kafka_broker.bootstrap}) as log:
        await log.create_topics([spec])
        await log.end_offsets(spec.name)
        await log.append(spec.name, 0, [NewRecord(None, b"v")])
        reader = await log.open_batches()
        for partition in range(COUNT):
            reader.follow(spec.name, partition, 0)
        await reader.read()
        (session_id,) = (session._id for session in reader._sessions.values())
        assert await is_at_broker(log, session_id)

        await reader.close()

        assert not await is_at_broker(log, session_id)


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


async def test_a_watch_asks_only_about_partitions_that_have_changed(kafka_broker, monkeypatch):
    spec, stock = TopicSpec(unique_topic("idle"), COUNT), StockKafka(kafka_broker.bootstrap)
    partitions = [(spec.name, number) for number in range(COUNT)]
    asking = AsyncMock(side_effect=offset_watch.partition_offsets)
    monkeypatch.setattr(offset_watch, "partition_offsets", asking)
    monkeypatch.setattr(offset_watch, "PARTITIONS_MIN", COUNT)

    async def asked():
        assert await watch.offsets(partitions, ()) == await log.partition_offsets(partitions)
        return {number for _, number in asking.call_args.args[1]}

    async def is_settled():
        return not await asked() and not await asked()

    async def is_deleted():
        return all(isinstance(o, LogError) for o in (await watch.offsets(partitions, ())).values())

    async with KafkaLog({"bootstrap_servers": kafka_broker.bootstrap}) as log:
        await log.create_topics([spec])
        await log.end_offsets(spec.name)
        watch = log.watch_offsets()
        await until(is_settled, 60, "the session")
        await log.append(spec.name, 3, [NewRecord(None, b"v")])
        assert 3 in await asked()
        await until(is_settled, 60, "the new end")
        admin = AdminClient({"bootstrap.servers": kafka_broker.bootstrap})
        for trimmed in admin.delete_records([TopicPartition(spec.name, 3, 1)]).values():
            trimmed.result(60)
        del admin
        assert 3 in await asked()
        await until(is_settled, 60, "the new start")
        (session_id,) = (session._id for session in watch._sessions.values())
        await watch.close()
        assert not await is_at_broker(log, session_id)
        await until(is_settled, 60, "a new session")
        stock.delete(spec.name)
        await until(is_deleted, 60, "the topic's deletion")
