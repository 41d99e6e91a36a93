"""What a transactional writer does with answers that a real broker seldom gives."""

import asyncio
import os
from types import SimpleNamespace

import pytest
from aiokafka import errors
from aiokafka.protocol.produce import ProduceRequest_v7

from connectors.kafka.cluster import Cluster
from connectors.kafka.error_codes import broker_error, explain
from connectors.kafka.fetch import FetchResponse, PartitionData
from connectors.kafka.transactions import Transactions
from connectors.kafka.writer import KafkaWriter, SizeLimit
from connectors.log import Append, NewRecord
from connectors.record_batch import build_batch, read_header
from schemas.errors import (
    LogError,
    NoLeaderError,
    OutcomeUnknownError,
    RecordTooLargeError,
    WriterFencedError,
)
from tests.harness.virtual_time import run
from tests.harness.waiting import pause_s

TIMEOUT_S = 10
COUNT = 200  # too many records for a batch to be joined
BATCH = build_batch([NewRecord(None, os.urandom(500), (), 1) for _ in range(COUNT)])
CODES = {kind.message: code for code, kind in errors.kafka_errors.items()}


class Broker:
    """Stands in for the connections to a broker with the topic `orders`.

    It answers Produce with the given errors first. Transactional ids in `blocked` get nothing,
    and requests named in `unanswered` fail once.
    """

    throttled_until_s = 0.0

    def __init__(self, *error_names, bytes_per_s=float("inf")):
        self.codes = [CODES[name] for name in error_names]
        self.bytes_per_s = bytes_per_s
        self.headers = []
        self.blocked, self.unanswered = set(), set()
        self.on_unanswered = lambda: None
        self.leaders = [1, 1]
        self.epoch = self.began_s = self.throttle_s = 0
        self.size_limit = SizeLimit()

    async def open_writer(self):
        cluster = Cluster({"request_timeout_ms": 1_000, "bootstrap_servers": "127.0.0.1"})
        cluster.connections = self
        producer = Transactions(cluster, TIMEOUT_S * 1_000)
        await producer.start(["first", "second", "third"])
        return KafkaWriter(producer, 600, self.size_limit)

    async def connect(self, *_):
        """It is there."""

    async def send(self, _address, request, _lane):
        name = type(request).__name__.removesuffix("Request")
        if name in self.unanswered:
            self.unanswered.remove(name)
            self.on_unanswered()
            raise errors.RequestTimedOutError
        if name == "Produce":
            return await self.produce(request)
        if name == "Fetch":
            empty = PartitionData(0, 0, 0, [], b"", None)
            return FetchResponse(0, 0, {fetch[:2]: empty for fetch in request.partitions})
        if name == "InitProducerId":
            return self.init_producer(request)
        code = CODES["CONCURRENT_TRANSACTIONS"] * (
            vars(request).get("_transactional_id") in self.blocked
        )
        if name == "AddPartitionsToTxn":
            self.began_s = asyncio.get_running_loop().time()
        partitions = [(0, n, leader, 0, [1], [1]) for n, leader in enumerate(self.leaders)]
        return SimpleNamespace(
            error_code=code,
            errors=[("orders", [(0, code)])],
            host="127.0.0.1",
            port=1,
            brokers=[(1, "127.0.0.1", 1)],
            topics=[(0, "orders", SimpleNamespace(hex="id"), False, partitions)],
            resources=[(0, "", 2, "orders", [("max.message.bytes", "1000000", False, 1)])],
        )

    def init_producer(self, request):
        if request.transactional_id in self.blocked:
            return SimpleNamespace(error_code=CODES["CONCURRENT_TRANSACTIONS"])
        if request.producer_epoch not in (-1, self.epoch):
            return SimpleNamespace(error_code=CODES["PRODUCER_FENCED"])
        self.epoch += 1
        return SimpleNamespace(error_code=0, producer_id=7, producer_epoch=self.epoch)

    async def produce(self, request):
        ((topic, ((partition, batch),)),) = ProduceRequest_v7.decode(request.encode()).topics
        await pause_s(len(batch) / self.bytes_per_s)
        now_s = asyncio.get_running_loop().time()
        self.throttled_until_s = now_s + self.throttle_s
        self.headers.append(read_header(batch))
        code = self.codes.pop(0) if self.codes else 0
        if now_s > self.began_s + TIMEOUT_S:
            code = CODES["INVALID_PRODUCER_EPOCH"]
        row = (partition, code, 1_000 * len(self.headers), -1, 0, [], None)
        return SimpleNamespace(topics=[(topic, [row])])

    @property
    def sequences(self):
        return [header.base_sequence for header in self.headers]


def write(writer, count=1):
    return run(writer.append_all([Append("orders", 0, batches=[BATCH] * count)]))[0]


async def drain(broker, batches):
    """Copy a backlog as a mirror does; returns the numbers of commits and of aborts."""
    commits = aborts = 0
    writer = await broker.open_writer()
    while batches and aborts < 10:
        try:
            (written,) = await writer.append_some(
                [Append("orders", 0, batches=batches)],
                [("orders", 1)],
                lambda _: [[NewRecord(b"", b"")]],
            )
            batches, commits = written.rest, commits + 1
        except WriterFencedError:
            writer, aborts = await broker.open_writer(), aborts + 1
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
def test_a_batch_that_was_not_taken_is_sent_again_as_it_was(name):
    broker = Broker(name, name)
    assert write(run(broker.open_writer()), 2) == [3_000, 4_000]
    assert broker.sequences == [0, 0, 0, COUNT]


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
def test_other_errors_end_the_writer_and_are_named(name, kind, text):
    writer = run(Broker(name).open_writer())
    for _ in range(2):
        with pytest.raises(kind, match=text):
            write(writer)


def test_every_error_code_has_a_name_or_keeps_its_number():
    assert not [code for code in range(137) if "ERROR_CODE" in explain(broker_error(code))]
    assert explain(broker_error(999, "why")) == "ERROR_CODE_999: why"


def test_sequence_numbers_begin_at_0_again():
    writer = run((broker := Broker()).open_writer())
    writer._producer._sequences["orders", 0] = 2**31 - 2
    write(writer, 2)
    assert broker.sequences == [2**31 - 2, COUNT - 2]


def test_a_partition_that_fails_before_its_marker_costs_one_id():
    writer = run((broker := Broker()).open_writer())
    write(writer)
    broker.leaders[0] = -1
    broker.blocked.add("first")

    with pytest.raises(NoLeaderError, match="orders/0"):
        run(writer._producer.begin([("orders", 1)], is_patient=False))
    assert run(broker.open_writer())._producer.name == "second"


@pytest.mark.parametrize(
    ("name", "kind"), [("Fetch", NoLeaderError), ("EndTxn", OutcomeUnknownError)]
)
def test_a_partition_that_fails_after_its_records_is_named_at_once(name, kind):
    async def timed():
        began_s = asyncio.get_running_loop().time()
        with pytest.raises(kind, match="orders/0") as caught:
            await writer.append_all([Append("orders", 0, batches=[BATCH])])
        return caught.value.partition, asyncio.get_running_loop().time() - began_s

    def fail():
        broker.leaders[0] = -1
        broker.blocked.add("first")

    writer = run((broker := Broker()).open_writer())
    writer._producer.cluster.timeout_s = 30
    run(writer.claim("orders", 1, b"key"))
    broker.unanswered.add(name)
    broker.on_unanswered = fail

    assert run(timed()) == (0, pytest.approx(0, abs=2))


@pytest.mark.parametrize("question", ["batch", "truncation", "claim"])
def test_a_partition_that_fails_while_it_is_read_back_is_named_at_once(question):
    partition = int(question == "claim")

    async def send(address, request, lane):
        name = type(request).__name__
        if name == "Fetch" and question == "batch" and not broker.unanswered:
            broker.unanswered.add(name)
            beyond_end = PartitionData(CODES["OFFSET_OUT_OF_RANGE"], 0, 0, [], b"", None)
            return FetchResponse(0, 0, {("id", 0): beyond_end})
        if name in ("Fetch", "OffsetForLeaderEpoch"):
            broker.leaders[partition] = -1
            raise errors.RequestTimedOutError
        return await Broker.send(broker, address, request, lane)

    async def timed():
        began_s = asyncio.get_running_loop().time()
        claimed = Append("orders", 1, [NewRecord(b"k", b"v")])
        with pytest.raises(NoLeaderError, match=f"orders/{partition}"):
            await writer.append_all([claimed if partition else Append("orders", 0, (), [BATCH])])
        return asyncio.get_running_loop().time() - began_s

    writer = run((broker := Broker()).open_writer())
    writer._producer.cluster.timeout_s = 30
    run(writer.claim("orders", 1, b"key"))
    write(writer)
    broker.codes = [CODES["OUT_OF_ORDER_SEQUENCE_NUMBER"]] * (question == "truncation")
    broker.send = send

    assert run(timed()) < 2


@pytest.mark.parametrize("name", ["AddPartitionsToTxn", "Produce", "EndTxn"])
def test_the_transaction_after_an_unanswered_request_has_a_new_epoch(name):
    writer = run((broker := Broker()).open_writer())
    broker.unanswered.add(name)
    for _ in range(3):
        write(writer)
    assert [header.producer_epoch for header in broker.headers] == [1, 2, 2]
    assert broker.sequences == [0, 0, COUNT]


def test_taking_a_new_epoch_does_not_fence_a_successor():
    writer = run((broker := Broker()).open_writer())
    broker.unanswered.add("EndTxn")
    write(writer)
    run(broker.open_writer())
    with pytest.raises(WriterFencedError):
        write(writer)


def test_a_backlog_that_outlasts_a_transaction_is_committed_in_parts():
    assert run(drain(Broker(bytes_per_s=len(BATCH) / 0.3), [BATCH] * 100)) == (25, 0)


def test_a_batch_that_outlasts_a_transaction_is_split_after_one_abort():
    _, aborts = run(drain(Broker(bytes_per_s=len(BATCH) / 15), [BATCH] * 5))
    assert aborts == 1


def test_a_quota_is_waited_out_between_transactions():
    async def timed():
        began_s = asyncio.get_running_loop().time()
        return await drain(broker, [BATCH] * 3), asyncio.get_running_loop().time() - began_s

    broker = Broker()
    broker.throttle_s = 30
    assert run(timed()) == ((3, 0), pytest.approx(60, abs=1))


def test_a_refusal_of_a_repeated_batch_is_not_blamed_on_a_record():
    with pytest.raises(LogError, match="INVALID_RECORD"):
        run(drain(Broker("REQUEST_TIMED_OUT", "INVALID_RECORD"), [BATCH]))
