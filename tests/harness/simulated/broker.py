"""A Kafka broker in virtual time, for the product's own writer.

    log = FakeBroker(cluster).attach(MemoryLog(cluster))

It stores into a `MemoryCluster`, where `MemoryLog` reads. A cluster has one such broker.

It follows Kafka 3.6 to 4 for a client of transaction protocol 1: a commit leaves the epoch as it
is, EndTxn is answered before the markers are written, and a leader asks the coordinator only about
a transaction's first batch. Producer state does not expire, and no truncation takes it back.
"""

import asyncio
import itertools
import math
import random
import struct
import uuid
from bisect import bisect_left
from collections import defaultdict, deque
from dataclasses import dataclass, field
from functools import partial
from operator import attrgetter
from types import SimpleNamespace

from aiokafka import errors
from aiokafka.protocol.produce import ProduceRequest_v7

from connectors.batches.record_batch import build_batch, read_header, read_records, sealed
from connectors.kafka.cluster import Cluster
from connectors.kafka.connections import Lane
from connectors.kafka.log import (
    APPEND_TIMEOUT_S,
    REQUEST_TIMEOUT_MS,
    TRANSACTION_TIMEOUT_MS,
    KafkaLog,
)
from connectors.kafka.producer.idempotence import IdempotentProducer
from connectors.kafka.producer.lost_markers import LostMarkers
from connectors.kafka.producer.writer import KafkaWriter
from connectors.kafka.protocol.capabilities import Capabilities
from connectors.kafka.protocol.error_codes import CORRECTED, broker_error, explain
from connectors.kafka.protocol.fetch import FetchResponse, PartitionData
from connectors.kafka.protocol.requests import Produce, by_topic
from connectors.kernel.layout import HEADER
from connectors.log import LogRecord, NewRecord
from connectors.throughput import Throughput

CODES = {explain(broker_error(code)): code for code in {*errors.kafka_errors, *CORRECTED}}
ADDRESS = ("127.0.0.1", 1)
MARKERS_S = 0.002
RETRY_S = 0.1  # of a marker whose partition has no leader
_TRANSACTIONAL, _CONTROL = 0x10, 0x20
_OFFSET = attrgetter("offset")


class _RefusedError(Exception):
    """Its argument is the name of an error code."""


@dataclass
class _Transaction:
    """What the coordinator knows of a transactional id."""

    producer_id: int
    epoch: int = -1
    last_epoch: int | None = None  # with which an InitProducerId may be repeated
    timeout_s: float = 0.0
    is_commit: bool | None = None  # None until the transaction is decided
    partitions: set = field(default_factory=set)  # those that have no marker yet
    timer: asyncio.TimerHandle | None = None
    name: str = ""
    began_ms: int = -1
    unnoticed: set = field(default_factory=set)  # those whose marker the coordinator has missed

    @property
    def is_ongoing(self):
        return bool(self.partitions) and self.is_commit is None

    @property
    def state(self):
        if self.is_commit is None:
            return "Ongoing" if self.partitions else "Empty"
        phase = "Prepare" if self.partitions or self.unnoticed else "Complete"
        return phase + ("Commit" if self.is_commit else "Abort")

    def require(self, *, epoch=None, fenced="PRODUCER_FENCED"):
        """Refuse an old epoch, and everything while markers are being written."""
        if epoch not in (None, self.epoch):
            raise _RefusedError(fenced)
        if (self.partitions or self.unnoticed) and self.is_commit is not None:
            raise _RefusedError("CONCURRENT_TRANSACTIONS")


@dataclass
class _Producer:
    """What a leader knows of a producer id in one partition; all are headers of batches."""

    epoch: int = -1
    latest: deque = field(default_factory=lambda: deque(maxlen=5))
    undecided: list = field(default_factory=list)


class FakeBroker:
    """Stands in for the `Connections` of all writers of a cluster.

    Attributes:
        failures: How often `dice` lose or hold up requests, answers and markers; 0.1 is often.
        produce_stalls: Times `failures`, the share of Produce requests that take seconds.
        abort_losses: Times `failures`, the share of abort markers that a restart loses.
        unmarked: Partitions whose next marker is lost in a restart.
        skips_leaderless: As Kafka 4.4.0, it drops the marker of a partition without a leader.
        stuck: Transactional ids whose next transaction gets its markers, but does not complete
            until `restart_coordinator`.
        stuck_share: The share of all transactions to which `dice` do that.
        unsupported: Names of requests that it lacks.
        produce_errors: Names of error codes, with which the next batches are refused.
        unanswered: Names of requests whose next answer is lost; `on_unanswered` is called then.
        bytes_per_s: At which Produce requests arrive.
        request_timeout_s: How long clients wait for an answer.
        throttle_s: How long a quota holds clients back after each Produce.
        produced: The headers of all batches that came, except duplicates.
    """

    def __init__(self, cluster, dice=None, failures=0.0):
        self.cluster = cluster
        self.dice = dice or random.Random(0)
        self.failures = failures
        self.produce_stalls = 0.1
        self.abort_losses = 1.0
        self.unmarked = []
        self.skips_leaderless = False
        self.stuck, self.stuck_share = set(), 0.0
        self.unsupported = set()
        self.produce_errors = []
        self.unanswered, self.on_unanswered = set(), lambda: None
        self.bytes_per_s = math.inf
        self.request_timeout_s = REQUEST_TIMEOUT_MS / 1_000
        self.throttle_s = self.throttled_until_s = 0.0
        self.produced = []
        self.timeout_max_ms = 900_000
        self.break_count = self.least_response_s = 0
        self.capabilities = Capabilities()
        self._last_arrival_s = self._line_free_s = 0.0
        self._throughputs = defaultdict(Throughput)
        self._transactions = {}
        self._producer_ids = itertools.count()
        self._producers = defaultdict(partial(defaultdict, _Producer))  # by partition and id
        self._headers = defaultdict(dict)  # of each record's batch, by partition and offset
        self._markers = defaultdict(list)

    @property
    def is_idle(self):
        """Whether no request is on its way, and each transaction has its markers."""
        is_open = any(transaction.partitions for transaction in self._transactions.values())
        return not is_open and asyncio.get_running_loop().time() > self._last_arrival_s

    def is_stuck_without_marker(self, name):
        """Two faults of Kafka have met in one transaction, so no producer can end it."""
        if (transaction := self._transactions.get(name)) is None:
            return False
        dropped = transaction.unnoticed - transaction.partitions
        return any(self._producers[tp][transaction.producer_id].undecided for tp in dropped)

    def restart_coordinator(self):
        """Complete the stuck transactions; their markers are written once more."""
        self.break_count += 1
        for transaction in self._transactions.values():
            marked = transaction.unnoticed - transaction.partitions
            transaction.unnoticed = set()
            transaction.partitions |= marked
            self._write_markers(transaction, sorted(marked))

    def attach(self, log):
        """Let a `MemoryLog` open real writers, as a process of its own; returns it."""
        process = self.new_process()
        log.open_writer, log.open_writer_of = process.open_writer, process.open_writer_of
        log.open_shared_writer = process.open_shared_writer
        log.announce_takeover = process.announce_takeover
        log.transactional_producer = process.transactional_producer
        log.end_hanging_transactions = process.end_hanging_transactions
        log.undecided_transactions = process.undecided_transactions
        log.decide_transactions = process.decide_transactions
        log.read_transaction = process.read_transaction
        log.open_unfenced_writer = self.open_unfenced_writer
        return log

    def new_process(self):
        """Return a `KafkaLog` for transactions, which knows nothing of earlier writers."""
        log = KafkaLog({"bootstrap_servers": ADDRESS[0]})
        log._cluster, log._throughputs = self._client(), self._throughputs
        log._markers = LostMarkers(log._cluster, self._client, TRANSACTION_TIMEOUT_MS)
        return log

    async def open_writer(self, name, *spare_names):
        """As `KafkaLog.open_writer`, in a new process."""
        return await self.new_process().open_writer(name, *spare_names)

    async def open_unfenced_writer(self, name):
        """As `KafkaLog.open_unfenced_writer`."""
        producer = IdempotentProducer(self._client(), TRANSACTION_TIMEOUT_MS)
        return KafkaWriter(producer, APPEND_TIMEOUT_S, self._throughputs[name], name=name)

    def _client(self):
        client = Cluster(
            {"request_timeout_ms": REQUEST_TIMEOUT_MS, "bootstrap_servers": ADDRESS[0]}
        )
        client.connections = self
        return client

    async def connect(self, *_):
        """It is there."""

    def is_connected(self, *_):
        return True

    def forget_all_but(self, _addresses):
        """There is one broker."""

    async def close(self):
        """What was sent still arrives."""

    async def _wait_out_quota(self, request, lane):
        """As the connection does that was throttled."""
        if isinstance(request, Produce) and lane is Lane.RECORDS and self.throttle_s:
            await asyncio.sleep(self.throttled_until_s - asyncio.get_running_loop().time())

    async def send(self, _address, request, lane):
        """Deliver a request, even if its sender has given up by then."""
        loop = asyncio.get_running_loop()
        await self._wait_out_quota(request, lane)
        name = type(request).__name__.removesuffix("Request")
        handler = self._handler(name)
        answer = loop.create_future()

        def settle(set_outcome, outcome):
            if not answer.done():
                set_outcome(outcome)

        def arrive():
            try:
                response = handler(self, request)
            except Exception as error:  # noqa: BLE001 - the loop would only log it
                answer.set_exception(AssertionError(f"the fake broker failed: {error!r}"))
                return
            if name in self.unanswered or self._happens(0.05):
                self.unanswered.discard(name)
                self.on_unanswered()
                self.break_count += 1
                settle(answer.set_exception, errors.KafkaConnectionError("the answer is lost"))
            else:
                settle(answer.set_result, response)

        delay_s = self.dice.random() * 0.2 * self.failures
        if isinstance(request, Produce):
            self._line_free_s = max(self._line_free_s, loop.time())
            self._line_free_s += sum(map(len, request.parts)) / self.bytes_per_s
            delay_s += self._line_free_s - loop.time()
        if self._happens(self.produce_stalls if isinstance(request, Produce) else 0.02):
            delay_s += self.dice.uniform(0, 13)  # some outlast the request and the transaction
            if self.dice.random() < 0.2:  # so that its repetition overtakes it
                settle(answer.set_exception, errors.KafkaConnectionError("the connection broke"))
        self._last_arrival_s = max(self._last_arrival_s, loop.call_later(delay_s, arrive).when())
        if delay_s > (timeout_s := max(self.request_timeout_s, getattr(request, "arrival_s", 0))):
            loop.call_later(timeout_s, settle, answer.set_exception, errors.RequestTimedOutError())
        return await answer

    def _handler(self, name):
        if name in self.unsupported:
            raise errors.UnsupportedVersionError
        return self._HANDLERS[name]

    def _happens(self, weight):
        return self.dice.random() < weight * self.failures

    def _metadata(self, request):
        def topic(name):
            if not self.cluster.has(name, 0):
                return CODES["UNKNOWN_TOPIC_OR_PARTITION"], name, uuid.UUID(int=0), False, []
            partitions = [
                (0, number, -1, 0, [1], [1])
                if (name, number) in self.cluster.leaderless
                else (0, number, 1, self.cluster.bounds((name, number)).leader_epoch, [1], [1])
                for number in range(len(self.cluster.offsets(name)))
            ]
            return 0, name, uuid.UUID(self.cluster.topic_id(name)), False, partitions

        return SimpleNamespace(brokers=[(1, *ADDRESS)], topics=[*map(topic, request._topics)])

    def _describe_configs(self, request):
        resources = [
            (0, "", kind, topic, [("max.message.bytes", self.cluster.size_limit(topic), False, 1)])
            for kind, topic, _ in request.resources
        ]
        return SimpleNamespace(resources=resources)

    def _find_coordinator(self, _request):
        return SimpleNamespace(error_code=0, host=ADDRESS[0], port=ADDRESS[1])

    def _init_producer_id(self, request):
        fresh = _Transaction(producer_id=next(self._producer_ids), name=request.transactional_id)
        if request.transactional_id is None:
            return SimpleNamespace(error_code=0, producer_id=fresh.producer_id, producer_epoch=0)
        transaction = self._transactions.setdefault(request.transactional_id, fresh)

        def bump():
            if request.timeout_ms > self.timeout_max_ms:
                raise _RefusedError("INVALID_TRANSACTION_TIMEOUT")
            if transaction.is_ongoing:  # whichever epoch the request names
                self._fence(transaction)
            transaction.require()
            if request.producer_epoch != transaction.last_epoch:
                named = None if request.producer_epoch < 0 else request.producer_epoch
                transaction.require(epoch=named)
                transaction.epoch, transaction.last_epoch = transaction.epoch + 1, named
            transaction.is_commit = None
            transaction.timeout_s = request.timeout_ms / 1_000

        code, _ = _attempt(bump)
        return SimpleNamespace(
            error_code=code, producer_id=transaction.producer_id, producer_epoch=transaction.epoch
        )

    def _add_partitions(self, request):
        transaction = self._transactions[request.transactional_id]
        partitions = {(topic, number) for topic, rows in request.topics for (number,) in rows}

        def add():
            transaction.require(epoch=request.producer_epoch)
            if not all(self.cluster.has(*tp) for tp in partitions):
                raise _RefusedError("UNKNOWN_TOPIC_OR_PARTITION")
            if not transaction.is_ongoing:
                # The coordinator looks for expired transactions only now and then.
                expiry_s = transaction.timeout_s + self.dice.random() * 50 * self.failures
                loop = asyncio.get_running_loop()
                transaction.timer = loop.call_later(expiry_s, self._fence, transaction)
                transaction.began_ms = round(loop.time() * 1_000)
            transaction.is_commit = None
            transaction.partitions |= partitions

        code, _ = _attempt(add)
        return SimpleNamespace(errors=by_topic({tp: (tp[1], code) for tp in sorted(partitions)}))

    def _end_transaction(self, request):
        transaction = self._transactions[request.transactional_id]

        def end():
            transaction.require(epoch=request.producer_epoch)
            if transaction.is_ongoing:
                self._decide(transaction, is_commit=request.is_commit)
            elif transaction.is_commit != request.is_commit:
                raise _RefusedError("INVALID_TXN_STATE")

        return SimpleNamespace(error_code=_attempt(end)[0])

    def _fence(self, transaction):
        transaction.epoch, transaction.last_epoch = transaction.epoch + 1, None
        self._decide(transaction, is_commit=False)

    def _decide(self, transaction, *, is_commit):
        loop = asyncio.get_running_loop()
        transaction.timer.cancel()
        transaction.is_commit = is_commit
        partitions = sorted(transaction.partitions)
        is_unlucky = self.stuck_share and self.dice.random() < self.stuck_share
        if is_unlucky or transaction.name in self.stuck:
            self.stuck.discard(transaction.name)
            transaction.unnoticed = {*partitions}
        if self._happens(0.2):  # long enough for a successor to take a spare id
            late = [partitions.pop(self.dice.randrange(len(partitions)))]
            loop.call_later(self.dice.uniform(0, 6), self._write_markers, transaction, late)
        if partitions:
            loop.call_later(MARKERS_S, self._write_markers, transaction, partitions)

    def _write_markers(self, transaction, partitions):
        if self.skips_leaderless:
            transaction.partitions -= self.cluster.leaderless & {*partitions}
            partitions = [tp for tp in partitions if tp in transaction.partitions]
        if waiting := [tp for tp in partitions if tp in self.cluster.leaderless]:
            asyncio.get_running_loop().call_later(
                RETRY_S, self._write_markers, transaction, waiting
            )
        for tp in partitions:
            if tp in waiting:
                continue
            if tp[0] not in self.cluster.topics():  # deleted meanwhile, with its open transactions
                self._producers[tp].clear()
                self._update_last_stable_offset(tp)
                transaction.partitions.remove(tp)
                continue
            if self._loses_marker(transaction, tp):
                transaction.partitions.remove(tp)
                self.break_count += 1
                continue
            producer = self._producers[tp][transaction.producer_id]
            for header in () if transaction.is_commit else producer.undecided:
                self.cluster.abort(tp, header.base_offset, header.next_offset)
            producer.undecided.clear()
            _note_epoch(producer, transaction.epoch)
            offset = self.cluster.append(*tp, NewRecord(None, None), is_aborted=True)
            key = struct.pack(">hh", 0, transaction.is_commit)
            self._markers[tp].append(marker := LogRecord(offset, 0, key, bytes(6), ()))
            self._headers[tp][offset] = read_header(build_batch([marker]))._replace(
                base_offset=offset,
                attributes=_TRANSACTIONAL | _CONTROL,
                producer_id=transaction.producer_id,
                producer_epoch=transaction.epoch,
            )
            transaction.partitions.remove(tp)
            self._update_last_stable_offset(tp)
        self.cluster.appended.set()

    def _loses_marker(self, transaction, tp):
        if tp in self.unmarked:
            self.unmarked.remove(tp)
            return True
        return not transaction.is_commit and self._happens(self.abort_losses)

    def _describe_transactions(self, request):
        def row(name):
            code = 0 if name in self._transactions else CODES["TRANSACTIONAL_ID_NOT_FOUND"]
            known = self._transactions.get(name, _Transaction(-1))
            waiting = known.partitions | known.unnoticed
            topics = [(*row, {}) for row in by_topic({tp: tp[1] for tp in waiting})]
            times_ms = (round(known.timeout_s * 1_000), known.began_ms)
            identity = (known.producer_id, known.epoch)
            return code, name, known.state, *times_ms, *identity, topics, {}

        return SimpleNamespace(transactions=[*map(row, request.ids)])

    def _list_transactions(self, request):
        rows = [
            (name, known.producer_id, known.state, {})
            for name, known in self._transactions.items()
            if known.producer_id in request.producer_ids
        ]
        return SimpleNamespace(error_code=0, transactions=rows)

    def _describe_producers(self, request):
        def row(tp):
            producers = [
                (producer_id, producer.epoch, 0, 0, 0, producer.undecided[0].base_offset, {})
                for producer_id, producer in self._producers[tp].items()
                if producer.undecided
            ]
            return tp[1], _attempt(partial(self._bounds, tp))[0], None, producers, {}

        topics = [(t, [row((t, n)) for n in numbers], {}) for t, numbers, _ in request.topics]
        return SimpleNamespace(topics=topics)

    def _list_offsets(self, request):
        """Writers ask only for the latest offsets."""

        def row(tp):
            code, bounds = _attempt(partial(self._bounds, tp))
            _, stable, end, _ = bounds or (-1,) * 4
            return tp[1], code, -1, stable if request.isolation_level else end

        topics = [(t, [row((t, n)) for n, *_ in rows]) for t, rows in request.topics]
        return SimpleNamespace(topics=topics)

    def _bounds(self, tp):
        if not self.cluster.has(*tp):
            raise _RefusedError("UNKNOWN_TOPIC_OR_PARTITION")
        if tp in self.cluster.leaderless:
            raise _RefusedError("NOT_LEADER_OR_FOLLOWER")
        return self.cluster.bounds(tp)

    def _update_last_stable_offset(self, tp):
        producers = self._producers[tp].values()
        if firsts := [p.undecided[0].base_offset for p in producers if p.undecided]:
            self.cluster.open_transactions[tp] = min(firsts)
        else:
            self.cluster.open_transactions.pop(tp, None)

    def _produce(self, request):
        decoded = ProduceRequest_v7.decode(b"".join(request.parts))
        transaction, rows = self._transactions.get(decoded.transactional_id), {}
        for topic, batches in decoded.topics:
            for number, batch in batches:
                code, offset = _attempt(partial(self._append, transaction, (topic, number), batch))
                rows[topic, number] = (number, code, offset, -1, 0, [], None)
        if self.throttle_s:
            self.throttled_until_s = asyncio.get_running_loop().time() + self.throttle_s
        return SimpleNamespace(topics=by_topic(rows))

    def _append(self, transaction, tp, batch):
        header = read_header(batch)
        producer = self._producers[tp][header.producer_id]
        for stored in producer.latest:
            if stored._replace(base_offset=0) == header:
                return stored.base_offset
        self.produced.append(header)
        if self.produce_errors:
            raise _RefusedError(self.produce_errors.pop(0))
        if tp in self.cluster.leaderless:
            raise _RefusedError("NOT_LEADER_OR_FOLLOWER")
        if header.producer_epoch < producer.epoch:
            raise _RefusedError("INVALID_PRODUCER_EPOCH")
        assert bool(header.attributes & _TRANSACTIONAL) == (transaction is not None)
        if transaction and not producer.undecided:
            transaction.require(epoch=header.producer_epoch, fenced="INVALID_PRODUCER_EPOCH")
            if tp not in transaction.partitions:
                raise _RefusedError("INVALID_TXN_STATE")
            self.cluster.begin_transaction(tp)
        last = (
            producer.latest[-1]
            if header.producer_epoch == producer.epoch and producer.latest
            else None
        )
        expected = (last.base_sequence + last.record_count) % 2**31 if last else 0
        if producer.epoch >= 0 and header.base_sequence != expected:
            raise _RefusedError("OUT_OF_ORDER_SEQUENCE_NUMBER")
        offsets = [
            self.cluster.append(*tp, NewRecord(r.key, r.value, r.headers, r.record_time_ms))
            for r in read_records(batch)
        ]
        header = header._replace(base_offset=offsets[0])
        self._headers[tp] |= dict.fromkeys(offsets, header)
        _note_epoch(producer, header.producer_epoch)
        producer.latest.append(header)
        if transaction:
            producer.undecided.append(header)
            self._update_last_stable_offset(tp)
        else:
            self.cluster.appended.set()
        return offsets[0]

    def _fetch(self, request):
        """A writer reads uncommitted, or asks for no bytes; so aborted transactions go unnamed."""
        names = {self.cluster.topic_id(name): name for name in self.cluster.topics()}
        partitions = {}
        for topic, number, topic_id, _, offset, _, bytes_max in request.partitions:
            read = partial(self._read, (names.get(topic_id), number), offset, bytes_max)
            code, data = _attempt(read)
            partitions[topic, number] = data or PartitionData(code, -1, -1, [], b"", None)
        return FetchResponse(0, 0, partitions)

    def _read(self, tp, offset, bytes_max):
        if tp[0] is None:
            raise _RefusedError("UNKNOWN_TOPIC_ID")
        start, stable, end, _ = self._bounds(tp)
        if not start <= offset <= end:
            raise _RefusedError("OFFSET_OUT_OF_RANGE")
        data = b""
        if bytes_max:
            records = sorted([*self.cluster.read_uncommitted(tp), *self._markers[tp]], key=_OFFSET)
            wanted = records[bisect_left(records, offset, key=_OFFSET) :]
            for header, batch in itertools.groupby(
                wanted, lambda r: self._headers[tp].get(r.offset)
            ):
                if len(data) < bytes_max:
                    data += _stored_batch([*batch], header, partial(self.cluster.epoch_at, tp))
        return PartitionData(0, end, stable, [], data, None)

    _HANDLERS = {  # noqa: RUF012 - it never changes
        "TopicQuestion": _metadata,
        "DescribeConfigs": _describe_configs,
        "FindCoordinator": _find_coordinator,
        "InitProducerId": _init_producer_id,
        "AddPartitionsToTxn": _add_partitions,
        "EndTxn": _end_transaction,
        "DescribeTransactions": _describe_transactions,
        "ListTransactions": _list_transactions,
        "DescribeProducers": _describe_producers,
        "ListOffsets": _list_offsets,
        "Produce": _produce,
        "Fetch": _fetch,
    }


def _attempt(act):
    """Return an error code and a result."""
    try:
        return 0, act()
    except _RefusedError as refusal:
        return CODES[refusal.args[0]], None


def _note_epoch(producer, epoch):
    if epoch != producer.epoch:
        producer.epoch = epoch
        producer.latest.clear()


def _stored_batch(records, header, epoch_at):
    """Return what compaction has left of a batch; `MemoryLog.append` leaves no header."""
    base_offset = header.base_offset if header else records[0].offset
    batch = build_batch(records, 0, [record.offset - base_offset for record in records])
    stored = read_header(batch)._replace(
        base_offset=base_offset, leader_epoch=epoch_at(base_offset)
    )
    if header:
        kept = ("last_offset_delta", "producer_id", "producer_epoch", "base_sequence")
        stored = stored._replace(
            attributes=header.attributes & (_TRANSACTIONAL | _CONTROL),
            **{name: getattr(header, name) for name in kept},
        )
    return sealed(HEADER.pack(*stored) + batch[HEADER.size :])
