"""What a transactional writer does with answers that a real broker seldom gives."""

import asyncio
import os
from unittest.mock import AsyncMock

import pytest
from aiokafka import errors

from connectors.batches.record_batch import build_batch
from connectors.kafka.protocol.error_codes import broker_error, explain
from connectors.kafka.protocol.fetch import FetchResponse, PartitionData
from connectors.log import Append, NewRecord, TopicSpec
from connectors.memory import MemoryCluster
from schemas.errors import (
    LogError,
    LogUnavailableError,
    NoLeaderError,
    OutcomeUnknownError,
    RecordTooLargeError,
    WriterFencedError,
)
from tests.harness.simulated.broker import CODES, FakeBroker
from tests.harness.waiting import pause_s

IDS = ("first", "second", "third")
COUNT = 200  # too many records for a batch to be joined


def batch_of(number):
    return build_batch([NewRecord(b"%d" % number, os.urandom(500), (), 1) for _ in range(COUNT)])


BATCH = batch_of(0)


@pytest.fixture
def broker():
    cluster = MemoryCluster(lambda: 0)
    cluster.create(TopicSpec("orders", 2))
    return FakeBroker(cluster)


@pytest.fixture
async def writer(broker):
    return await broker.open_writer(*IDS)


def now_s():
    return asyncio.get_running_loop().time()


def sequences(broker):
    return [header.base_sequence for header in broker.produced]


async def write(writer, count=1):
    return (await writer.append_all([Append("orders", 0, batches=[BATCH] * count)]))[0]


async def drain(broker, batches):
    """Copy a backlog as a mirror does; returns the numbers of commits and of aborts."""
    commits = aborts = 0
    writer = await broker.open_writer(*IDS)
    while batches and aborts < 10:
        try:
            (written,) = await writer.append_some(
                [Append("orders", 0, batches=batches)],
                [("orders", 1)],
                lambda _: [[NewRecord(b"", b"")]],
            )
            batches, commits = written.rest, commits + 1
        except WriterFencedError:
            writer, aborts = await broker.open_writer(*IDS), aborts + 1
    return commits, aborts


@pytest.mark.parametrize(
    "name",
    [
        "NOT_LEADER_OR_FOLLOWER",
        "REQUEST_TIMED_OUT",
        "NETWORK_EXCEPTION",
        "CONCURRENT_TRANSACTIONS",
        "REPLICA_NOT_AVAILABLE",
        "KAFKA_STORAGE_ERROR",
        "NOT_ENOUGH_REPLICAS_AFTER_APPEND",
    ],
)
async def test_a_batch_that_was_not_taken_is_sent_again_as_it_was(broker, writer, name):
    broker.cluster.append("orders", 0, NewRecord(None, b"earlier"))
    broker.produce_errors = [name, name]
    assert await write(writer, 2) == [1, 1 + COUNT]
    assert sequences(broker) == [0, 0, 0, COUNT]


@pytest.mark.parametrize(
    ("name", "kind", "text"),
    [
        ("INVALID_PRODUCER_EPOCH", WriterFencedError, "took over"),
        ("PRODUCER_FENCED", WriterFencedError, "took over"),
        ("MESSAGE_TOO_LARGE", RecordTooLargeError, "orders/0: MESSAGE_TOO_LARGE"),
        ("INVALID_RECORD", LogError, "orders/0: INVALID_RECORD"),
        ("TRANSACTION_ABORTABLE", LogError, "TRANSACTION_ABORTABLE"),
    ],
)
async def test_other_errors_end_the_writer_and_are_named(broker, writer, name, kind, text):
    broker.produce_errors = [name]
    for _ in range(2):
        with pytest.raises(kind, match=text):
            await write(writer)


def test_every_error_code_has_a_name_or_keeps_its_number():
    assert not [code for code in range(137) if "ERROR_CODE" in explain(broker_error(code))]
    assert explain(broker_error(999, "why")) == "ERROR_CODE_999: why"


def test_a_denial_omits_the_brokers_dump_of_the_request():
    detail = "Request Request(processor=1, connectionId=a-b, buffer=java.nio.HeapByteBuffer[pos=9])"
    error = broker_error(31, f"{detail} needs ALTER permission.")
    assert explain(error) == "CLUSTER_AUTHORIZATION_FAILED: the request needs ALTER permission."


async def test_sequence_numbers_begin_at_0_again(broker, writer):
    writer._producer._sequences["orders", 0] = 2**31 - 2
    await write(writer, 2)
    assert sequences(broker) == [2**31 - 2, COUNT - 2]


async def test_a_partition_that_fails_before_its_marker_costs_one_id(broker, writer):
    await write(writer)
    broker.cluster.leaderless.add(("orders", 0))

    with pytest.raises(NoLeaderError, match="orders/0"):
        await writer._producer.begin([("orders", 1)], is_patient=False)
    assert (await broker.open_writer(*IDS))._producer.name == "second"


@pytest.mark.parametrize(
    ("name", "kind"), [("Fetch", NoLeaderError), ("EndTxn", OutcomeUnknownError)]
)
async def test_a_partition_that_fails_after_its_records_is_named_at_once(
    broker, writer, name, kind
):
    await writer.claim("orders", 1, b"key")
    broker.unanswered.add(name)
    broker.on_unanswered = lambda: broker.cluster.leaderless.add(("orders", 0))

    with pytest.raises(kind, match="orders/0") as caught:
        await write(writer)

    assert caught.value.partition == 0
    assert now_s() < 2


@pytest.mark.parametrize("question", ["batch", "truncation", "claim"])
async def test_a_partition_that_fails_while_it_is_read_back_is_named_at_once(
    broker, writer, question
):
    partition = int(question == "claim")
    beyond_end = PartitionData(CODES["OFFSET_OUT_OF_RANGE"], 0, 0, [], b"", None)
    first_answers = [FetchResponse(0, 0, {(broker.cluster.topic_id("orders"), 0): beyond_end})]

    async def send(address, request, lane):
        name = type(request).__name__
        if name == "Fetch" and question == "batch" and first_answers:
            return first_answers.pop()
        if name in ("Fetch", "OffsetForLeaderEpoch"):
            broker.cluster.leaderless.add(("orders", partition))
            raise errors.RequestTimedOutError
        return await FakeBroker.send(broker, address, request, lane)

    await writer.claim("orders", 1, b"key")
    await write(writer)
    broker.cluster.append("orders", 1, NewRecord(b"another writer's", b"v"))
    broker.produce_errors = ["OUT_OF_ORDER_SEQUENCE_NUMBER"] * (question == "truncation")
    broker.send = send
    claimed = Append("orders", 1, [NewRecord(b"k", b"v")])

    with pytest.raises(NoLeaderError, match=f"orders/{partition}"):
        await writer.append_all([claimed if partition else Append("orders", 0, (), [BATCH])])

    assert now_s() < 2


@pytest.mark.parametrize("name", ["AddPartitionsToTxn", "Produce", "EndTxn"])
async def test_the_transaction_after_an_unanswered_request_has_a_new_epoch(broker, writer, name):
    broker.unanswered.add(name)
    for _ in range(3):
        await write(writer)
    assert [header.producer_epoch for header in broker.produced] == [0, 1, 1]
    assert sequences(broker) == [0, 0, COUNT]


async def test_taking_a_new_epoch_does_not_fence_a_successor(broker, writer):
    broker.unanswered.add("EndTxn")
    await write(writer)
    successor = await broker.open_writer(*IDS)
    with pytest.raises(WriterFencedError):
        await write(writer)
    await write(successor)


async def test_a_backlog_that_outlasts_a_transaction_is_committed_in_parts(broker):
    broker.bytes_per_s = len(BATCH) / 0.3
    assert await drain(broker, [BATCH] * 100) == (25, 0)


async def test_a_batch_that_outlasts_a_transaction_is_split_after_one_abort(broker):
    broker.bytes_per_s, broker.request_timeout_s = len(BATCH) / 12, 30
    _, aborts = await drain(broker, [BATCH] * 5)
    assert aborts == 1


@pytest.mark.parametrize("timeout_max_ms", [900_000, 25_000])
async def test_only_the_transaction_of_a_slow_record_gets_a_longer_timeout(broker, timeout_max_ms):
    broker.bytes_per_s, broker.timeout_max_ms = 64_000, timeout_max_ms
    large = build_batch([NewRecord(None, os.urandom(900_000))])
    assert await drain(broker, [large, BATCH]) == (2, 0)
    assert broker._transactions[IDS[0]].timeout_s == 9.999


async def test_taking_a_longer_timeout_does_not_undo_a_fence(broker, writer):
    successor = await broker.open_writer(*IDS)
    large = Append("orders", 0, (), [build_batch([NewRecord(None, os.urandom(900_000))])])
    with pytest.raises(WriterFencedError):
        await writer.append_some([large], [], lambda _: [])
    assert await write(successor) == [0]


async def test_a_coordinator_with_followers_gets_a_request_after_a_commit(broker, writer):
    await write(writer)
    writer._producer.cluster.brokers[2] = ("127.0.0.1", 2)
    await write(writer)
    broker.send = AsyncMock()
    await pause_s(0.1)
    assert broker.send.await_count


async def test_a_quota_is_waited_out_between_transactions(broker):
    broker.throttle_s = 30
    assert (await drain(broker, [BATCH] * 3), now_s()) == ((3, 0), pytest.approx(60, abs=1))


async def test_a_quota_aborts_no_transaction_whose_partitions_need_several_rounds(broker, writer):
    broker.throttle_s = 30
    broker.cluster.create(TopicSpec("wide", 24))
    rests, advanced_counts = [[BATCH] * 2] * 24, []
    for _ in range(2):
        appends = [Append("wide", number, batches=rest) for number, rest in enumerate(rests)]
        results = await writer.append_some(
            appends, [("orders", 1)], lambda _: [[NewRecord(b"", b"")]]
        )
        rests = [written.rest for written in results]
        advanced_counts.append(sum(bool(written.batches) for written in results))

    assert 0 < advanced_counts[0] < 24
    assert advanced_counts[1] == 24


async def test_a_refusal_of_a_repeated_batch_is_not_blamed_on_a_record(broker):
    broker.produce_errors = ["REQUEST_TIMED_OUT", "INVALID_RECORD"]
    with pytest.raises(LogError, match="INVALID_RECORD"):
        await drain(broker, [BATCH])


async def test_five_batches_are_in_flight_once_the_broker_knows_the_producer(broker, writer):
    in_flight, most = 0, []

    async def send(address, request, lane):
        nonlocal in_flight
        in_flight += 1
        most.append(in_flight)
        try:
            return await FakeBroker.send(broker, address, request, lane)
        finally:
            in_flight -= 1

    broker.send, broker.bytes_per_s = send, len(BATCH) / 0.01
    offsets = await write(writer, 8)

    assert offsets == sequences(broker) == [n * COUNT for n in range(8)]
    assert max(most) == 5


@pytest.mark.parametrize("name", ["NOT_LEADER_OR_FOLLOWER", "MESSAGE_TOO_LARGE"])
async def test_batches_behind_a_failed_one_are_written_once_and_in_order(broker, writer, name):
    batches = [batch_of(n) for n in range(5)]
    await write(writer)
    broker.produce_errors = [name]

    (written,) = await writer.append_some([Append("orders", 0, (), batches)], [], lambda _: [])

    assert (written.rest, written.refused) == ([], None)
    keys = [record.key for record in broker.cluster.read_uncommitted(("orders", 0))][COUNT:]
    assert keys == [b"%d" % n for n in range(5) for _ in range(COUNT)]


async def test_a_refusal_before_an_unanswered_batch_fails_the_transaction(broker, writer):
    """That batch may arrive once the refused one's halves are written, and go unnoticed."""

    async def send(address, request, lane):
        response = await FakeBroker.send(broker, address, request, lane)
        is_produce = type(request).__name__ == "Produce"
        if is_produce and response.topics[0][1][0][1] == CODES["OUT_OF_ORDER_SEQUENCE_NUMBER"]:
            raise errors.KafkaConnectionError
        return response

    await write(writer)
    broker.send, broker.produce_errors = send, ["MESSAGE_TOO_LARGE"]
    with pytest.raises(LogUnavailableError, match="MESSAGE_TOO_LARGE"):
        await writer.append_some([Append("orders", 0, (), [BATCH] * 2)], [], lambda _: [])


@pytest.mark.parametrize("opening_offsets", [0, 2])
@pytest.mark.parametrize("foreign", [[], [None], [b"key"]])
async def test_only_a_record_overtakes_an_append(broker, writer, opening_offsets, foreign):
    broker.cluster.opening_offsets = opening_offsets
    await write(writer)
    _, end = broker.cluster.offsets("orders")[0]
    for key in foreign:
        broker.cluster.append("orders", 0, NewRecord(key, b"theirs"))

    append = Append("orders", 0, batches=[BATCH] * 2, expected_end=end)
    (written,) = await writer.append_some([append], [], lambda _: [])

    assert written.is_overtaken == bool(foreign)
