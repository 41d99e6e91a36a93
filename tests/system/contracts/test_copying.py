"""What a mirror relies on: partial writes, topic ids, leader epochs, and errors by topic."""

import asyncio
import contextlib
import os

import pytest

from connectors.batches.record_batch import read_records
from connectors.errors import LogDivergedError, TopicIdChangedError
from connectors.log import EpochOffset, TopicSpec
from schemas.errors import OffsetOutOfRangeError, UnknownPartitionError, WriterFencedError
from tests.harness.clusters import InMemory, flat, new_topic, take, values
from tests.harness.copying import copy, in_batches, source_records, stored
from tests.harness.kafka import unique_topic
from tests.harness.kafka_versions import is_before
from tests.harness.waiting import until

OTHER_ID = "ab" * 16


@pytest.fixture
async def writer(log):
    opened = await log.open_writer(unique_topic("writer"))
    yield opened
    await opened.close()


async def test_one_record_batches_arrive_where_the_writer_says(log, writer):
    topic, records = await new_topic(log, 2), source_records(3_000)
    records[0] = records[0]._replace(record_time_ms=-1)

    results = await copy(writer, topic, in_batches(records, 1))

    copied = await stored(log, topic, results)
    assert [record[1:] for record in copied] == [record[1:] for record in records]
    assert [r.offset for r in copied] == [at for result in results for at in result.offsets]


@pytest.mark.parametrize("batch_size", [1, 4, 10])
@pytest.mark.parametrize(
    ("change", "is_too_large"), [({"key": None}, False), ({"value": os.urandom(9_000)}, True)]
)
async def test_a_copy_stops_right_before_a_refused_record(
    log, writer, batch_size, change, is_too_large
):
    topic = await new_topic(log, 2, cleanup_policy="compact", max_message_bytes="5000")
    # Distinct keys, because the broker's cleaner may run at any time.
    records = [record._replace(key=record.value) for record in source_records(10)]
    records[6] = records[6]._replace(**change)

    results = await copy(writer, topic, in_batches(records, batch_size))

    last = results[-1]
    assert (last.refused.offset, last.refused.is_too_large) == (106, is_too_large)
    assert [record for batch in last.rest for record in read_records(batch)] == records[6:]
    checkpoints = flat(await take(log, topic, {1: 0}, {1: 2 * len(results)}), 1)
    assert checkpoints[-1].value == b"106"
    results += await copy(writer, topic, in_batches(records[7:], batch_size))
    del records[6]
    assert [r.value for r in await stored(log, topic, results)] == [r.value for r in records]


async def test_nothing_is_committed_to_a_recreated_topic(cluster, log, writer):
    topic = await new_topic(log, 2)
    topic_id = (await log.topic_ids([topic]))[topic]
    await stored(log, topic, await copy(writer, topic, in_batches(source_records(2), 1), topic_id))
    await cluster.recreate(topic)

    with pytest.raises(TopicIdChangedError) as caught:
        await copy(writer, topic, in_batches(source_records(2), 1), topic_id)

    assert (caught.value.topic, caught.value.partition) == (topic, 0)
    assert await log.end_offsets(topic) == {0: 0, 1: 0}


@pytest.fixture
async def reader(log):
    opened = await log.open_batches()
    yield opened
    await opened.close()


async def test_nothing_is_read_from_a_recreated_topic(cluster, log, reader):
    topic = await new_topic(log)
    await log.append(topic, 0, values("old"))
    reader.follow(topic, 0, 0)
    await reader.read()
    await cluster.recreate(topic)
    await log.append(topic, 0, values("new", "newer"))

    (fetched,) = await reader.read()

    assert isinstance(fetched.error, TopicIdChangedError)
    assert not fetched.batches


async def test_a_stored_position_is_checked_by_topic_id_and_epoch(log, reader):
    topic = await new_topic(log)
    await log.append(topic, 0, values("a", "b"))
    reader.follow(topic, 0, 0)
    (fetched,) = await reader.read()
    epoch = fetched.leader_epoch
    assert await log.check_positions({(topic, 0): EpochOffset(2, epoch)}) == {}

    failures = await log.check_positions({(topic, 0): EpochOffset(5, epoch)})
    reader.follow(topic, 0, 5, leader_epoch=epoch)
    (fetched,) = await reader.read()
    assert isinstance(fetched.error, OffsetOutOfRangeError)
    # A fetch by name says no more than that, unless the leader has changed.
    for error in (failures[topic, 0], *([] if is_before("3.1") else [fetched.error])):
        assert isinstance(error, LogDivergedError)
        assert error.diverged_at == 2
    reader.follow(topic, 0, 0, topic_id=OTHER_ID)
    assert isinstance((await reader.read())[0].error, TopicIdChangedError)


@contextlib.asynccontextmanager
async def open_transaction(cluster, topic):
    if isinstance(cluster, InMemory):
        (offset,) = await cluster.log.append(topic, 0, values("open"))
        cluster.cluster.open_transactions[topic, 0] = offset
        yield
    else:
        async with cluster.transactional() as producer, producer.transaction():
            await producer.send_and_wait(topic, b"open", partition=0)
            yield


async def test_an_open_transaction_shows_between_stable_offset_and_high_watermark(
    cluster, log, reader
):
    topic = await new_topic(log)
    await log.append(topic, 0, values("a"))
    async with open_transaction(cluster, topic):
        await log.append(topic, 0, values("b"))
        offsets = await log.partition_offsets([(topic, 0), (topic, 9)])
        reader.follow(topic, 0, 1)
        assert reader.status(topic, 0).answered_s is None
        reading = asyncio.create_task(reader.read())
        await until(lambda: reader.status(topic, 0).answered_s, 60, "an empty fetch")
        assert reading.cancel()
        status = reader.status(topic, 0)  # the fetch in flight will see the transaction's end

    assert offsets[topic, 0][:3] == (0, 1, 3)
    assert isinstance(offsets[topic, 9], UnknownPartitionError)
    assert status[:2] == (3, 1)


async def test_a_refused_setting_costs_only_itself(cluster, log):
    bad = {"confluent.value.schema.validation": "true", "flush.ms": "soon"}
    if isinstance(cluster, InMemory):
        cluster.cluster.refused_settings |= {*bad}
    good = {"max.message.bytes": "33554432", "min.compaction.lag.ms": "5", "segment.ms": "900000"}
    topic, plain = unique_topic("picky"), unique_topic("plain")

    created = await log.create_each([TopicSpec(topic, 1, 1, bad | good), TopicSpec(plain, 1)])

    assert {name: {*refused} for name, refused in created.items()} == {topic: {*bad}, plain: set()}
    described = await log.inspect_topics([topic, unique_topic("missing")])
    assert [description.info.settings for description in described.values()] == [good]
    assert described[topic].effective_settings["cleanup.policy"] == "delete"

    changes = {"segment.ms": None, "min.compaction.lag.ms": "7"}
    assert {*await log.alter_topic_settings(topic, bad | changes)} == {*bad}
    (info,) = await log.describe_topics([topic])
    assert info.settings == {"max.message.bytes": "33554432", "min.compaction.lag.ms": "7"}


@pytest.mark.parametrize("next_generation", [b"", b"2"])
async def test_only_a_claim_of_another_generation_fences(log, writer, next_generation):
    topic = await new_topic(log)
    other = await log.open_writer(unique_topic("sibling"))
    await writer.claim(topic, 0, b"slot", b"1")
    await other.claim(topic, 0, b"slot", b"1")
    await other.close()
    await writer.append(topic, 0, values("goes on"))
    successor = await log.open_writer(unique_topic("successor"))
    await successor.claim(topic, 0, b"slot", next_generation)
    await successor.close()

    with pytest.raises(WriterFencedError):
        await writer.append(topic, 0, values("too late"))


@pytest.mark.parametrize("lost", [0, 1])
async def test_a_transaction_fails_if_any_of_its_claims_is_lost(log, writer, lost):
    topic = await new_topic(log, 2)
    both = [(topic, 0), (topic, 1)]
    for tp in both:
        await writer.claim(*tp, b"slot")
    await writer.append_some([], both, lambda _: [values("first"), values("second")])
    successor = await log.open_writer(unique_topic("successor"))
    await successor.claim(topic, lost, b"slot")
    await successor.close()

    await writer.append(topic, 1 - lost, values("still ours"))
    with pytest.raises(WriterFencedError):
        await writer.append_some([], both, lambda _: [values("too"), values("late")])
