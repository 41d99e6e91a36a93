"""`KafkaLog` on a broker behind a proxy: lost requests, quotas, refusals, and a changed address."""

import asyncio
import math
import os

import pytest

from connectors.batches.record_batch import ZSTD, rebuilt
from connectors.kafka.admin.quotas import PRODUCE
from connectors.kafka.log import KafkaLog
from connectors.log import Append, EpochOffset, NewRecord, PartitionOffsets, TopicSpec
from schemas.errors import LogError, LogUnavailableError, NoLeaderError, RecordTooLargeError
from tests.harness.clusters import new_topic, values
from tests.harness.copying import copy, in_batches, source_records, stored
from tests.harness.faults.api_versions import BEHAVIOURS
from tests.harness.faults.broker import FrontedBroker
from tests.harness.faults.kafka_proxy import Action, Api
from tests.harness.kafka import unique_topic
from tests.harness.kafka_versions import CHOSEN_KAFKA, HAS_ZOOKEEPER, LOSES_MARKERS, is_before
from tests.harness.regions import running
from tests.harness.stock import StockKafka
from tests.harness.waiting import until

NO_FAR_FUTURE = {
    f"message_timestamp_{'difference' if is_before('3.6') else 'after'}_max_ms": str(5 * 10**12)
}


@pytest.fixture(scope="module")
def site(tmp_path_factory):
    version = None if CHOSEN_KAFKA else LOSES_MARKERS
    with running(FrontedBroker(tmp_path_factory.mktemp("proxied"), version=version)) as broker:
        yield broker


def log_of(site, **settings):
    return KafkaLog({"bootstrap_servers": site.lasting_bootstrap, **settings})


@pytest.fixture
async def log(site):
    async with log_of(site) as opened:
        yield opened


async def copy_all(log, topic, batches):
    writer = await log.open_writer(unique_topic("writer"))
    try:
        return await copy(writer, topic, batches)
    finally:
        await writer.close()


async def test_a_timestamp_that_the_topic_refuses_is_named(log):
    topic = await new_topic(log, 2, **NO_FAR_FUTURE)
    records = source_records(10)
    records[7] = records[7]._replace(record_time_ms=10**13)
    results = await copy_all(log, topic, in_batches(records, 5))
    assert "offset 107: INVALID_TIMESTAMP" in str(results[-1].refused)
    assert len(await stored(log, topic, results)) == 7


async def test_a_record_that_is_too_large_only_once_the_broker_expands_it(log):
    topic = await new_topic(log, 2, compression_type="uncompressed", max_message_bytes="5000")
    records = [record._replace(value=bytes(2_000)) for record in source_records(10)]
    records[7] = records[7]._replace(value=bytes(6_000))
    results = await copy_all(log, topic, [rebuilt(records, 110, ZSTD)])
    assert "offset 107: MESSAGE_TOO_LARGE" in str(results[-1].refused)
    assert len(await stored(log, topic, results)) == 7


async def test_the_refusal_of_a_repeated_produce_fails_only_that_transaction(site, log):
    topic = await new_topic(log, 2, **NO_FAR_FUTURE)
    records = source_records(2)
    records[1] = records[1]._replace(record_time_ms=10**13)
    with (
        site.proxy.fault(Api.PRODUCE, Action.CUT_RESPONSE, topic),
        pytest.raises(LogUnavailableError, match="INVALID_TIMESTAMP") as caught,
    ):
        await copy_all(log, topic, in_batches(records, 2))
    assert (caught.value.topic, caught.value.partition) == (topic, 0)

    results = await copy_all(log, topic, in_batches(records, 2))
    assert (results[-1].refused.offset, len(await stored(log, topic, results))) == (101, 1)


async def test_a_dropped_end_txn_is_repeated(site, log):
    topic = await new_topic(log, 2)
    async with log_of(site, request_timeout_ms=2_000) as impatient:
        with site.proxy.fault(Api.END_TXN, Action.DROP, topic) as dropped:
            results = await copy_all(impatient, topic, in_batches(source_records(10), 5))
    assert (dropped.hits, len(await stored(log, topic, results))) == (1, 10)


async def test_a_quota_aborts_no_transaction(site, log):
    await log.set_quota("client-id", "limited", {PRODUCE: 20_000})
    topic = await new_topic(log, 2)
    records = [
        record._replace(value=os.urandom(size))
        for record, size in zip(source_records(2), (260_000, 20_000), strict=True)
    ]
    async with log_of(site, client_id="limited") as limited:
        results = await copy_all(limited, topic, in_batches(records, 1))
    assert [result.offsets for result in results] == [[0], [2]]


async def test_questions_about_many_topics_share_connections(site, log):
    names = [unique_topic("wide") for _ in range(20)]
    before = site.proxy.accepted_count
    await log.create_each([TopicSpec(name, 1) for name in names])
    await asyncio.gather(*(log.end_offsets(name) for name in names))
    with site.proxy.fault(Api.LIST_OFFSETS, Action.DELAY, times=math.inf) as requests:
        offsets = await log.partition_offsets([(name, 0) for name in names])
    assert [*offsets.values()] == [PartitionOffsets(0, 0, 0, 0)] * len(names)
    assert requests.hits == 3
    assert site.proxy.accepted_count - before < len(names) / 2


async def test_all_clients_find_a_broker_that_returns_at_another_address(site, log):
    topic = await new_topic(log, 2)
    reader, writer = await log.open_batches(), await log.open_writer(unique_topic("writer"))
    batches = in_batches(source_records(2), 1)
    (before,) = await copy(writer, topic, batches[:1])
    (offset,) = await log.append(other := await new_topic(log), 0, values("before"))
    reader.follow(other, 0, offset)
    await reader.read()
    reading = asyncio.create_task(reader.read())

    await site.stop()
    await until(lambda: isinstance(reader.status(other, 0).error, NoLeaderError), 60, "the cause")
    await site.start()

    assert await log.append(other, 0, values("after")) == [1]
    assert [(fetched.to_offset, fetched.error) for fetched in await reading] == [(2, None)]
    (after,) = await copy(writer, topic, batches[1:])
    for written in (before, after):
        assert await log.check_positions({(topic, 0): written.end}) == {}
    if not HAS_ZOOKEEPER:  # where a single broker keeps its epoch
        assert after.end.leader_epoch > before.end.leader_epoch + 1
        # The epoch in which the broker was away has no records, which is no sign of a loss.
        empty_epoch = after.end.leader_epoch - 1
        assert await log.check_positions({(other, 0): EpochOffset(1, empty_epoch)}) == {}
        reader.follow(other, 0, 1, leader_epoch=empty_epoch)
        assert [(fetched.to_offset, fetched.error) for fetched in await reader.read()] == [
            (2, None)
        ]
    await reader.close()
    await writer.close()


async def test_a_lost_marker_is_replaced_before_the_opposite_one_can_take_its_place(site, log):
    """After a commit, one writer aborts and one is idle. After an abort, a new process commits."""
    retried = await new_topic(log, 2)
    aborted, idle = topics = [await new_topic(log, 2) for _ in range(2)]
    writers = {topic: await log.open_writer(f"marker-{topic}") for topic in topics}
    first, second = in_batches(source_records(2), 1)
    for topic, writer in writers.items():
        await copy(writer, topic, [first])

    async def has_markers():
        return all([(await log.end_offsets(topic))[0] == 2 for topic in (*topics, retried)])

    def give_up(_):
        raise LogError("no checkpoint")

    failed = await log.open_writer(f"marker-{retried}")
    with pytest.raises(LogError, match="no checkpoint"):
        await failed.append_some([Append(retried, 0, (), [first])], [], give_up)
    await failed.transactional.end(commit=False)
    await failed.close()
    await until(has_markers, 30, "the markers")
    await site.stop()
    for topic in (*topics, retried):
        site.lose_last_batch(topic)
    await site.start()

    async with log_of(site) as other_process:
        writers[retried] = await other_process.open_writer(f"marker-{retried}")
        await copy(writers[retried], retried, [first])

    with pytest.raises(LogError, match="no checkpoint"):
        await writers[aborted].append_some([Append(aborted, 0, (), [second])], [], give_up)
    successor = await log.open_writer(f"marker-{aborted}")
    assert await log.restore_commit((idle, 0), 1, "marker-")
    await copy(writers[idle], idle, [second])
    for writer in (successor, *writers.values()):
        await writer.close()

    async def committed_values(topic):
        records = (await asyncio.to_thread(StockKafka(site.direct_bootstrap).read, topic))[0]
        return [record.value for record in records.values()]

    assert await committed_values(aborted) == [b"0"]
    assert await committed_values(idle) == [b"0", b"1"]
    assert await committed_values(retried) == [b"0"]


async def test_no_request_exceeds_max_request_size(site):
    records = [NewRecord(None, os.urandom(200_000)) for _ in range(3)]
    with site.proxy.behaving(BEHAVIOURS["EVENT_HUBS"]):
        async with log_of(site, max_request_size=1_000_000) as log:
            topic = await new_topic(log, 8, max_message_bytes=str(8 << 20))
            writer = await log.open_writer(unique_topic("writer"))
            await asyncio.gather(*(log.append(topic, number, records) for number in range(8)))
            offsets = await writer.append_all([Append(topic, n, records) for n in range(8)])
            for append in (log.append, writer.append):
                with pytest.raises(RecordTooLargeError, match="max_request_size"):
                    await append(topic, 0, [NewRecord(None, os.urandom(1_100_000))])
            await writer.close()

    assert (offsets, site.proxy.oversized_count) == ([[3, 4, 5]] * 8, 0)


async def test_a_setting_that_is_stored_as_another_value(site, log):
    endless = dict.fromkeys(("retention.ms", "delete.retention.ms"), str(2**63 - 1))
    topic = await new_topic(log, 1)
    with site.proxy.behaving(BEHAVIOURS["REDPANDA"]):
        refused = await log.alter_topic_settings(topic, endless)

    assert refused == {"delete.retention.ms": "Kafka has accepted it, but stores 9223372036854"}
    described = (await log.inspect_topics([topic]))[topic]
    assert described.own_settings["retention.ms"] == endless["retention.ms"]
