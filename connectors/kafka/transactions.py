"""Kafka's transactions for whole record batches.

aiokafka's own producer takes no finished batches, and retries for ever without saying why.

A transaction ends only when each of its partitions has taken a marker. While one of them has no
leader, or too few in-sync replicas, its transactional id can do nothing else: every request gets
`ConcurrentTransactions`. The other partitions get their markers all the same.

A request that got no answer may still arrive, and Kafka would count it towards the transaction
that is open then: a late EndTxn commits half of it (KIP-890). So after such a request, the next
transaction begins with a new producer epoch.

A broker that restarts during a commit may complete it without writing its markers. The next marker
then ends those records too, and an abort would lose them. So after a broken connection, a partition
of the last commit gets an empty transaction before it gets new records.

Several batches of a partition may be in flight; the broker keeps their order by sequence numbers.
It checks these only for a producer that it knows, so a partition's first batch goes alone.
"""

import asyncio
from collections import Counter, deque
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from typing import Any, Final, NamedTuple

import structlog
from aiokafka import errors
from aiokafka.client import CoordinationType
from aiokafka.protocol.transaction import AddPartitionsToTxnRequest, EndTxnRequest

from connectors.batch_queue import BatchQueue
from connectors.kafka.cluster import RETRY_S, Cluster, Leader
from connectors.kafka.connections import FAILURES, Address, Lane, gather_or_cancel
from connectors.kafka.error_codes import broker_error, explain
from connectors.kafka.errors import is_too_large, is_transient
from connectors.kafka.partitions import Partitions
from connectors.kafka.producer_errors import (
    ProduceRow,
    Refusal,
    judge_failure,
    partition_error,
    raise_for_producer,
)
from connectors.kafka.protocol import InitProducerId, Produce, by_topic
from connectors.kafka.receipts import Receipt
from connectors.log import TopicPartition
from connectors.record_batch import BatchHeader, read_header, readdressed_parts

log = structlog.get_logger(__name__)

MARKERS_S: Final = 0.002  # the markers of a transaction take about so long on a broker nearby
BLOCKED_S: Final = 2.0  # for an id's last transaction to end, if there is a spare id
IN_FLIGHT_MAX: Final = 5  # batches of a partition: a broker recognizes no older duplicate
ROUND_SHARE: Final = 0.05  # of the transaction timeout, for all requests that are in flight at once
_SEQUENCES: Final = 1 << 31


class _Offer(NamedTuple):
    """A batch as it is sent, and sent again."""

    header: BatchHeader
    parts: tuple[bytes, memoryview]


class Transactions:
    """One transactional producer. Methods retry until cancelled.

    They raise aiokafka's errors, and ours for what concerns one partition. After an error or a
    cancellation it can only be closed.

    Args:
        cluster: Its own connections.
        timeout_ms: After how long the broker aborts an open transaction.

    Attributes:
        name: Its transactional id, once it is started.
        receipts: Of the batches written in the current transaction.
        largest_batch_bytes: Of those sent in it.
    """

    def __init__(self, cluster: Cluster, timeout_ms: int) -> None:
        self.name = ""
        self.cluster = cluster
        self.timeout_ms = timeout_ms
        self.partitions = Partitions(cluster)
        self.receipts: dict[TopicPartition, list[Receipt]] = {}
        self.largest_batch_bytes = 0
        self._coordinator: Address | None = None
        self._identity = (-1, -1)  # producer id and epoch
        self._sequences = Counter[TopicPartition]()
        self._needs_new_epoch = False
        self._in_flight_max = 1
        self._added: Collection[TopicPartition] = ()
        self._watched: Collection[TopicPartition] = ()
        self._breaks_before_commit = 0  # `Connections.break_count` when the last one was sent
        self._perhaps_unmarked: set[TopicPartition] = set()

    @property
    def producer_id(self) -> int:
        """Known once it is started."""
        return self._identity[0]

    async def start(self, names: Sequence[str]) -> None:
        """Take the first transactional id whose last transaction ends; its last owner is fenced."""
        await self.cluster.refresh([])
        for name in names:
            self.name, self._coordinator = name, None
            try:
                await self._take_epoch(has_spare=name != names[-1])
            except errors.ConcurrentTransactions:
                log.warning("transactional_id.blocked", id=name)
            else:
                return

    async def begin(self, partitions: Collection[TopicPartition], *, is_patient: bool) -> None:
        """Begin a transaction.

        Args:
            partitions: All that it may write to.
            is_patient: Whether to wait for a partition that takes no writes.

        Raises:
            LogUnavailableError: Such a partition holds up this transaction or the last one.
        """
        self.receipts, self.largest_batch_bytes = {}, 0
        self._watched = () if is_patient else {*self._added, *partitions}
        if self._needs_new_epoch:
            await self._take_epoch()
        topics = by_topic({tp: tp[1] for tp in partitions})
        await self._coordinate(
            AddPartitionsToTxnRequest(self.name, *self._identity, topics), _check_added
        )
        if self.cluster.connections.break_count != self._breaks_before_commit:
            self._perhaps_unmarked.update(self._added)
        self._added = [*partitions]
        self._watched = () if is_patient else self._added
        if not self._perhaps_unmarked.isdisjoint(partitions):
            self._perhaps_unmarked.difference_update(partitions)
            await self.end(commit=True)
            await self.begin(partitions, is_patient=is_patient)

    async def write(
        self,
        queues: Mapping[TopicPartition, BatchQueue],
        *,
        deadline_s: float | None = None,
        lane: Lane = Lane.RECORDS,
    ) -> None:
        """Write batches in the open transaction.

        Args:
            queues: They are told what was written, and what refused.
            deadline_s: From then on, partitions that have advanced get no more. Without a
                deadline everything has to be written, and a refusal is raised.
            lane: The connections to use.
        """
        loop = asyncio.get_running_loop()
        while True:
            next_send_s = max(loop.time(), self.cluster.connections.throttled_until_s)
            is_late = deadline_s is not None and next_send_s > deadline_s
            due = {tp: q for tp, q in queues.items() if q.has_more and not (is_late and q.offsets)}
            if not due:
                return
            offers, began_s = await self._offers(due), loop.time()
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

    async def end(self, *, commit: bool) -> None:
        """Commit the transaction, or abort it.

        Raises:
            LogUnavailableError: A repeated request waits for the marker of a partition that takes
                no writes. Whether the transaction is committed is unknown then.
        """
        self._breaks_before_commit = self.cluster.connections.break_count
        await self._coordinate(EndTxnRequest(self.name, *self._identity, commit))

    def check_watched(self) -> None:
        """Raise if a watched partition has no leader or too few in-sync replicas, by metadata."""
        for tp in self._watched:
            if refusal := self.partitions.refusal(tp):
                raise refusal

    async def close(self) -> None:
        """Release all connections; an open transaction stays open."""
        self.partitions.close()
        await self.cluster.close()

    async def _take_epoch(self, *, has_spare: bool = False) -> None:
        # Naming the current epoch keeps a fenced producer from fencing its successor.
        request = InitProducerId(self.name, self.timeout_ms, *self._identity, {})
        response = await self._coordinate(request, has_spare=has_spare)
        self._identity = (response.producer_id, response.producer_epoch)
        self._sequences.clear()
        self._needs_new_epoch = False

    async def _coordinate(
        self,
        request: Any,
        check: Callable[[Any], None] = lambda response: raise_for_producer(response.error_code),
        *,
        has_spare: bool = False,
    ) -> Any:
        """Send a request to the transaction coordinator until it is granted."""
        blocked_s = 0.0
        while True:
            try:
                if self._coordinator is None:
                    kind = CoordinationType.TRANSACTION
                    self._coordinator = await self.cluster.coordinator(kind, self.name)
                response = await self._send(self._coordinator, request, Lane.QUICK)
                check(response)
            except errors.ConcurrentTransactions:
                if has_spare and blocked_s > BLOCKED_S:
                    raise
                wait_s = min(RETRY_S, MARKERS_S + blocked_s / 2)
                blocked_s += wait_s
                await (asyncio.sleep(wait_s) if wait_s < RETRY_S else self._back_off())
            except FAILURES as error:
                if not is_transient(error):
                    raise
                self._coordinator = None
                await self._back_off()
            else:
                return response

    async def _send(self, address: Address, request: Any, lane: Lane) -> Any:
        try:
            return await self.cluster.connections.send(address, request, lane)
        except FAILURES:
            self._needs_new_epoch = True
            raise

    def _note_speed(self, request_s: float) -> None:
        """Requests in flight cannot be held back when time runs out, or a quota strikes."""
        count = ROUND_SHARE * self.timeout_ms / 1_000 / max(request_s, MARKERS_S)
        has_quota = self.cluster.connections.throttled_until_s > 0
        self._in_flight_max = 1 if has_quota else max(1, min(IN_FLIGHT_MAX, int(count)))

    async def _offers(
        self, queues: Mapping[TopicPartition, BatchQueue]
    ) -> dict[TopicPartition, deque[_Offer]]:
        offers: dict[TopicPartition, deque[_Offer]] = {}
        for tp, queue in queues.items():
            sequence = self._sequences[tp]
            for _ in range(self._in_flight_max if sequence else 1):
                batch = await asyncio.to_thread(queue.offer) if queue.must_split else queue.offer()
                if batch is None:
                    break
                parts = readdressed_parts(batch, *self._identity, sequence % _SEQUENCES)
                header = read_header(parts[0])
                offers.setdefault(tp, deque()).append(_Offer(header, parts))
                sequence += header.record_count
                self.largest_batch_bytes = max(self.largest_batch_bytes, len(batch))
                if not queue.has_more:
                    break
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
            responses = await gather_or_cancel(
                self._produce_all(address, {tp: offers[tp] for tp in leaders}, lane)
                for address, leaders in by_broker.items()
            )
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

    async def _produce_all(
        self, address: Address, offers: Mapping[TopicPartition, Sequence[_Offer]], lane: Lane
    ) -> list[dict[TopicPartition, ProduceRow]]:
        """Send all at once; a request carries one batch of each partition."""
        return await gather_or_cancel(
            self._produce(address, {tp: o[n].parts for tp, o in offers.items() if n < len(o)}, lane)
            for n in range(max(map(len, offers.values())))
        )

    async def _produce(
        self,
        address: Address,
        batches: Mapping[TopicPartition, tuple[bytes, memoryview]],
        lane: Lane,
    ) -> dict[TopicPartition, ProduceRow]:
        """Return the response for each partition; nothing if the request has to be repeated."""
        try:
            response = await self._send(address, Produce(self.name, self.timeout_ms, batches), lane)
        except FAILURES as error:
            if not is_transient(error):
                raise
            return {}
        return {(topic, row[0]): row[1:] for topic, rows in response.topics for row in rows}

    async def _back_off(self, failed: Iterable[TopicPartition] = ()) -> None:
        """Wait before another try; raises why a watched partition takes no writes."""
        await self.cluster.back_off([*failed, *self._watched])
        self.check_watched()


def _check_added(response: Any) -> None:
    """Raise the error of AddPartitionsToTxn that caused the others."""
    failed = [((topic, p), code) for topic, rows in response.errors for p, code in rows if code]
    for tp, code in sorted(failed, key=lambda row: row[1] == errors.OperationNotAttempted.errno):
        if code == errors.TopicAuthorizationFailedError.errno:
            raise partition_error(tp, broker_error(code, "WRITE is not allowed"))
        raise_for_producer(code)
