"""Kafka's idempotent producer for whole record batches; `transactions` builds on it.

aiokafka's own producer takes no finished batches, and retries for ever without saying why.

A broker recognizes a repeated batch by its producer id and sequence number, so retries write
nothing twice. Without a transactional id, a successor has another producer id: it cannot fence
this producer, and the broker takes what it sends again for new records.

Without a transaction nothing can be taken back, and not every broker that speaks Kafka's protocol
orders batches by their sequence numbers. So a partition has one batch in flight.
"""

import asyncio
import math
from collections import Counter, deque
from collections.abc import Collection, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

from connectors.batches.batch_queue import BatchQueue
from connectors.batches.record_batch import BatchHeader, read_header, readdressed_parts
from connectors.kafka.cluster import Cluster, Leader
from connectors.kafka.connections import FAILURES, Address, Lane, gather_or_cancel
from connectors.kafka.errors import is_too_large, is_transient
from connectors.kafka.producer.partitions import Partitions
from connectors.kafka.producer.producer_errors import (
    ProduceRow,
    Refusal,
    judge_failure,
    partition_error,
    raise_for_producer,
)
from connectors.kafka.producer.receipts import Receipt
from connectors.kafka.producer.round_size import RoundSize
from connectors.kafka.protocol.error_codes import explain
from connectors.kafka.protocol.requests import InitProducerId, Produce
from connectors.kafka.request_size import in_requests
from connectors.log import TopicPartition
from connectors.throughput import FIRST_BYTES_PER_S, ROUND_S, Throughput

SENDING_SHARE: Final = 0.3  # of the timeout, for what is sent at once, at the estimated rate
PIECE_BYTES_MIN: Final = 1 << 10
_SEQUENCES: Final = 1 << 31


class _Offer(NamedTuple):
    """A batch as it is sent, and sent again."""

    header: BatchHeader
    parts: tuple[bytes, memoryview]


class IdempotentProducer:
    """Methods retry until cancelled.

    They raise aiokafka's errors, and ours for what concerns one partition. After an error or a
    cancellation it can only be closed.

    Args:
        cluster: Its connections.
        timeout_ms: How long a broker may take to replicate a batch.
        partitions: What another producer on the same connections knows.

    Attributes:
        name: Its transactional id; empty if it has none.
        receipts: Of the batches written since `begin`.
        throughput: Of the path to the cluster; a writer hands it on to its successor.
        round_size: Bounds what a `write` with a deadline sends at once.
    """

    def __init__(
        self, cluster: Cluster, timeout_ms: int, partitions: Partitions | None = None
    ) -> None:
        self.name = ""
        self.cluster = cluster
        self.timeout_ms = timeout_ms
        self.partitions = partitions or Partitions(cluster)
        self.receipts: dict[TopicPartition, list[Receipt]] = {}
        self.throughput = Throughput()
        self.round_size = RoundSize()
        self._identity = (-1, -1)  # producer id and epoch
        self._sequences = Counter[TopicPartition]()
        self._in_flight_max = 1
        self._sending_s = self._arrival_s = 0.0
        self._watched: Collection[TopicPartition] = ()

    @property
    def producer_id(self) -> int:
        """Known once it has begun to write."""
        return self._identity[0]

    @property
    def room_bytes(self) -> int:
        """How much can be sent at once, well within the timeout."""
        return self.throughput.bytes_in(SENDING_SHARE * self.timeout_ms / 1_000)

    def allow_time(self, sending_s: float) -> None:
        """Say before `begin` how long the bytes will take that cannot be left for later."""
        self._sending_s = sending_s

    async def begin(self, partitions: Collection[TopicPartition], *, is_patient: bool) -> None:
        """Begin to write.

        Args:
            partitions: All that it may write to.
            is_patient: Whether to wait for a partition that takes no writes.
        """
        self.receipts = {}
        self._watched = () if is_patient else [*partitions]
        while self.producer_id < 0:
            try:
                request = InitProducerId(None, self.timeout_ms, *self._identity, {})
                response = await self.cluster.ask_any(request)
                raise_for_producer(response.error_code)
            except FAILURES as error:
                if not is_transient(error):
                    raise
                await self._back_off()
            else:
                self._identity = (response.producer_id, response.producer_epoch)

    @property
    def has_quota(self) -> bool:
        """Whether a broker has ever throttled its connections."""
        return self.cluster.connections.throttled_until_s > 0

    async def write(
        self,
        queues: Mapping[TopicPartition, BatchQueue],
        *,
        deadline_s: float | None = None,
        lane: Lane = Lane.RECORDS,
    ) -> None:
        """Write batches, between `begin` and `end`.

        Args:
            queues: They are told what was written, and what refused.
            deadline_s: From then on, partitions that have advanced get no more. If a broker
                throttles us beyond it, writing stops for all partitions. Without a deadline
                everything has to be written, and a refusal is raised.
            lane: The connections to use.
        """
        loop = asyncio.get_running_loop()
        while True:
            next_send_s = max(loop.time(), self.cluster.connections.throttled_until_s)
            is_late = deadline_s is not None and next_send_s > deadline_s
            room_bytes = math.inf if deadline_s is None else 0 if is_late else self.room_bytes
            due = {
                tp: queue
                for tp, queue in queues.items()
                if queue.has_more and (not queue.offsets or queue.next_bytes <= room_bytes)
            }
            if not due:
                return
            if is_late and self.throughput.is_limit:
                self._cut_to_shares(due.values())
            round_bytes = math.inf if deadline_s is None else self._round_bytes(loop.time())
            offers, began_s = await self._offers(due, room_bytes, round_bytes), loop.time()
            request_count = max(map(len, offers.values()), default=0)
            refusals = await self._write_round(offers, due, lane)
            if lane is Lane.RECORDS and request_count:
                self._note_speed((loop.time() - began_s) / request_count)
            for tp, (error, index) in refusals.items():
                if deadline_s is None:
                    raise partition_error(tp, error)
                due[tp].refuse(explain(error), index, is_too_large=is_too_large(error))
            for queue in due.values():
                if queue.refused and deadline_s is None:
                    raise queue.refused
            if deadline_s is not None and self.cluster.connections.throttled_until_s > deadline_s:
                return

    async def end(self, *, commit: bool) -> None:
        """End what `begin` began. What was written stays, whatever `commit` says."""
        del commit
        self._watched = ()

    def check_watched(self) -> None:
        """Raise if a watched partition has no leader or too few in-sync replicas, by metadata."""
        for tp in self._watched:
            if refusal := self.partitions.refusal(tp):
                raise refusal

    async def close(self) -> None:
        """Release all connections; a transaction that is open stays so."""
        self.partitions.close()
        await self.cluster.close()

    async def _send(self, address: Address, request: Any, lane: Lane) -> Any:
        return await self.cluster.connections.send(address, request, lane)

    def _time_left_s(self) -> float | None:
        """Return for how long more it is of use to send."""
        return None

    def _note_speed(self, request_s: float) -> None:
        """Take the time that one Produce request took."""

    def _round_bytes(self, now_s: float) -> float:
        """A quota would hold back each further round, so one has to serve all partitions."""
        return math.inf if self.has_quota else self.round_size.bytes_at(now_s)

    def _cut_to_shares(self, queues: Collection[BatchQueue]) -> None:
        """Each partition has to advance, but those that time has run out for need only a piece."""
        share_bytes = max(PIECE_BYTES_MIN, self.throughput.bytes_in(ROUND_S) // len(queues))
        for queue in queues:
            queue.prefer(share_bytes)

    async def _offers(
        self, queues: Mapping[TopicPartition, BatchQueue], room_bytes: float, round_bytes: float
    ) -> dict[TopicPartition, deque[_Offer]]:
        """Take a batch of each partition in turn, so that few requests carry them.

        A partition's first batch may exceed `room_bytes`, and the round's first `round_bytes` too.
        """
        offers: dict[TopicPartition, deque[_Offer]] = {}
        size_bytes, room_bytes = 0, min(room_bytes, round_bytes)
        by_progress = sorted(queues, key=lambda tp: len(queues[tp].offsets))
        turns = deque((tp, self._sequences[tp]) for tp in by_progress)
        while turns:
            tp, sequence = turns.popleft()
            queue = queues[tp]
            bytes_max = room_bytes if queue.offsets or tp in offers else round_bytes
            if offers and size_bytes + queue.next_bytes > bytes_max:
                continue
            batch = await asyncio.to_thread(queue.offer) if queue.must_split else queue.offer()
            if batch is None:
                continue
            parts = readdressed_parts(
                batch, *self._identity, sequence % _SEQUENCES, is_transactional=bool(self.name)
            )
            header = read_header(parts[0])
            offers.setdefault(tp, deque()).append(_Offer(header, parts))
            size_bytes += len(batch)
            if queue.has_more and self._sequences[tp] and len(offers[tp]) < self._in_flight_max:
                turns.append((tp, sequence + header.record_count))
        return offers

    async def _write_round(
        self,
        offers: dict[TopicPartition, deque[_Offer]],
        queues: Mapping[TopicPartition, BatchQueue],
        lane: Lane,
    ) -> dict[TopicPartition, Refusal]:
        """Send offers until each partition has taken all of its own, or has refused one."""
        refusals, is_repeat = {}, False
        while offers:
            by_broker, _ = self.cluster.by_leader(offers)
            responses = await self._produce_measured(by_broker, offers, lane)
            for leaders, by_request in zip(by_broker.values(), responses, strict=True):
                for tp, leader in leaders.items():
                    rows = [response.get(tp) for response in by_request[: len(offers[tp])]]
                    count = self._accept(tp, leader, offers[tp], rows, queues[tp])
                    if offers[tp] and (
                        refusal := judge_failure(tp, rows, count, is_repeat=is_repeat)
                    ):
                        refusals[tp] = refusal
                    if not offers[tp] or tp in refusals:
                        del offers[tp]
            if offers:
                is_repeat = True
                await self._back_off(offers)
        return refusals

    def _accept(
        self,
        tp: TopicPartition,
        leader: Leader,
        offers: deque[_Offer],
        rows: Sequence[ProduceRow | None],
        queue: BatchQueue,
    ) -> int:
        """Remove the leading offers that were written; returns how many."""
        for count, row in enumerate(rows):
            if row is None or row[0]:
                return count
            header = BatchHeader._make((row[1], *offers.popleft().header[1:]))
            self.receipts.setdefault(tp, []).append(Receipt(header, leader))
            self._sequences[tp] += header.record_count
            queue.accept(header.base_offset)
        return len(rows)

    async def _produce_measured(
        self,
        by_broker: Mapping[Address, Collection[TopicPartition]],
        offers: Mapping[TopicPartition, Sequence[_Offer]],
        lane: Lane,
    ) -> list[list[dict[TopicPartition, ProduceRow]]]:
        """Send offers to their brokers once, and learn the path's rate from it."""
        loop = asyncio.get_running_loop()
        sent = (offer for tps in by_broker.values() for tp in tps for offer in offers[tp])
        size_bytes = sum(offer.header.size_bytes for offer in sent)
        began_s, is_large = loop.time(), size_bytes > FIRST_BYTES_PER_S
        # They share the line, so any of them may be the last to arrive.
        self._arrival_s = 2 * min(self._sending_s, size_bytes / self.throughput.bytes_per_s)
        responses = None
        try:
            async with asyncio.timeout(self._time_left_s() if is_large else None):
                responses = await gather_or_cancel(
                    self._produce_all(address, {tp: offers[tp] for tp in tps}, lane)
                    for address, tps in by_broker.items()
                )
        except TimeoutError:
            text = f"{size_bytes:,} bytes did not arrive within the transaction; less is sent now"
            raise TimeoutError(text) from None
        finally:
            if responses is not None and all(map(all, responses)):
                self._note_round(size_bytes, loop.time() - began_s, lane)
            elif is_large:
                self.throughput.note_failure(size_bytes, loop.time() - began_s)
                self._sending_s = max(self._sending_s, loop.time() - began_s)
        return responses

    def _note_round(self, size_bytes: int, took_s: float, lane: Lane) -> None:
        self.throughput.note(size_bytes, took_s)
        if lane is Lane.CHECKPOINTS:
            self.round_size.note_checkpoint(took_s)
        else:
            self.round_size.note_records(size_bytes, took_s, asyncio.get_running_loop().time())

    async def _produce_all(
        self, address: Address, offers: Mapping[TopicPartition, Sequence[_Offer]], lane: Lane
    ) -> list[dict[TopicPartition, ProduceRow]]:
        """Send all at once. Return the responses to each partition's first batch, and so on."""
        turns = range(max(map(len, offers.values())))
        requests = [
            (turn, request)
            for turn in turns
            for request in in_requests(
                {tp: offered[turn] for tp, offered in offers.items() if turn < len(offered)},
                lambda offer: offer.header.size_bytes,
                self.cluster.request_bytes_max,
            )
        ]
        responses = await gather_or_cancel(
            self._produce(address, {tp: offer.parts for tp, offer in request.items()}, lane)
            for _, request in requests
        )
        by_turn: list[dict[TopicPartition, ProduceRow]] = [{} for _ in turns]
        for (turn, _), response in zip(requests, responses, strict=True):
            by_turn[turn] |= response
        return by_turn

    async def _produce(
        self,
        address: Address,
        batches: Mapping[TopicPartition, tuple[bytes, memoryview]],
        lane: Lane,
    ) -> dict[TopicPartition, ProduceRow]:
        """Return the response for each partition; nothing if the request has to be repeated."""
        name: Any = self.name or None
        try:
            response = await self._send(
                address, Produce(name, self.timeout_ms, batches, self._arrival_s), lane
            )
        except FAILURES as error:
            if not is_transient(error):
                raise
            return {}
        return {(topic, row[0]): row[1:] for topic, rows in response.topics for row in rows}

    async def _back_off(self, failed: Iterable[TopicPartition] = ()) -> None:
        """Wait before another try; raises why a watched partition takes no writes."""
        await self.cluster.back_off([*failed, *self._watched])
        self.check_watched()
