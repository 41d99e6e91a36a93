"""Ends hanging transactions: those whose marker Kafka has lost.

An unclean leader election can lose a marker, and so can a broker that stops or starts while it
writes them. The coordinator counts the transaction as complete, so it stays open in that partition
for ever. A marker ends whatever its producer id has open there, so an empty transaction mends it.

A writer does that by itself before it writes to a partition. This module serves the partitions that
nobody is about to write to with that producer id, and aiokafka's producer.
"""

import asyncio
import contextlib
import weakref
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from typing import Final

from aiokafka.client import CoordinationType

from connectors.kafka.cluster import RETRY_S, Cluster
from connectors.kafka.connections import FAILURES
from connectors.kafka.consumer.offsets import held_back
from connectors.kafka.errors import is_transient
from connectors.kafka.producer.open_transactions import (
    describe_transaction,
    header_at,
    open_transactions,
    transactional_id_of,
)
from connectors.kafka.producer.outcomes import (
    Description,
    OpenTransaction,
    Outcome,
    Outcomes,
    TransactionState,
)
from connectors.kafka.producer.transactions import Transactions
from connectors.kafka.producer.writer import KafkaWriter
from connectors.log import TopicPartition
from schemas.access_errors import KafkaAccessError

ONGOING_S: Final = 0.5  # for an open transaction to end by itself: it may supply markers too

CommittedEnds = Mapping[TopicPartition, int | None]


class LostMarkers:
    """For the transactional ids of one process in one cluster.

    Args:
        cluster: For questions.
        new_cluster: Makes the connections of a producer.
        timeout_ms: Of transactions.

    Attributes:
        writers: Those of this process, which need not be fenced to supply a marker.
    """

    def __init__(
        self, cluster: Cluster, new_cluster: Callable[[], Cluster], timeout_ms: int
    ) -> None:
        self.writers = weakref.WeakSet[KafkaWriter]()
        self._cluster = cluster
        self._new_cluster = new_cluster
        self._timeout_ms = timeout_ms
        self._outcomes = Outcomes()
        self._taking_id = asyncio.Lock()  # two repairs would abort each other

    def new_producer(self) -> Transactions:
        """Return a producer that shares what is known of outcomes; it is not started yet."""
        return Transactions(self._new_cluster(), self._timeout_ms, self._outcomes)

    async def end_hanging(self, ends: CommittedEnds, id_prefix: str) -> dict[TopicPartition, int]:
        """See `Log.end_hanging_transactions`."""
        by_producer: dict[int, list[OpenTransaction]] = {}
        for transaction in await open_transactions(self._cluster, ends):
            by_producer.setdefault(transaction.producer_id, []).append(transaction)
        ours: list[OpenTransaction] = []
        for producer_id, transactions in by_producer.items():
            if await self._end_of_producer(producer_id, transactions, ends, id_prefix):
                ours += transactions
        left = sorted(await self._still_open(ours), key=lambda t: t.first_offset, reverse=True)
        return {transaction.tp: transaction.first_offset for transaction in left}

    async def end_hanging_of(self, name: str, partitions: Collection[TopicPartition]) -> None:
        """As `end_hanging`, for one transactional id that the caller is about to take."""
        if transactions := await open_transactions(self._cluster, partitions):
            await self._end_by_fencing(name, transactions, dict.fromkeys(partitions))

    async def repeat_last(
        self, name: str, partitions: Collection[TopicPartition], group: str
    ) -> None:
        """End the last transaction of an id again, and fence its owner.

        Unlike `end_hanging`, it also reaches a group's offsets, and does without READ.
        """
        held = await held_back(self._cluster, partitions)
        if not held and not group:
            return
        last = await self._last_description(name)
        if last is None and not held:
            return
        async with self._fencing(name) as producer:
            outcome = await self._last_outcome(producer, last, held)
            connections = producer.cluster.connections
            break_count = None
            while outcome is not Outcome.UNKNOWN and break_count != connections.break_count:
                break_count = connections.break_count  # a restart can lose these markers too
                await producer.write_markers(held, outcome, group)
                await self._last_description(name)

    async def _last_outcome(
        self, producer: Transactions, last: Description | None, held: Collection[TopicPartition]
    ) -> Outcome:
        """`last` was asked for before `producer` was started."""
        with contextlib.suppress(KafkaAccessError):
            for transaction in await producer.hanging(held):
                if self._is_committed(transaction):
                    return Outcome.COMMIT
                if last is None:
                    return Outcome.ABORT
        if last is None:
            return Outcome.UNKNOWN
        # Otherwise a later transaction was aborted, and may have lost its markers instead.
        is_last = producer.epoch == last.epoch + 1 or not producer.cluster.connections.break_count
        is_committed = is_last and last.state is TransactionState.COMPLETE_COMMIT
        return Outcome.COMMIT if is_committed else Outcome.ABORT

    async def _end_of_producer(
        self,
        producer_id: int,
        transactions: Sequence[OpenTransaction],
        ends: CommittedEnds,
        id_prefix: str,
    ) -> bool:
        """Return whether the producer id is one of ours."""
        for writer in [*self.writers]:
            # Fencing it would abort its open transaction, and with it those that lack their marker.
            if (epoch := writer.first_epoch_as(producer_id, id_prefix)) is not None:
                complete = [t for t in transactions if t.epoch < epoch or self._is_committed(t)]
                if outcomes := await self._judge_all(complete, ends, epoch):
                    await writer.end_hanging(outcomes)
                return True
        if not (await self._cluster.capabilities()).has_transaction_list:
            return False
        name = await transactional_id_of(self._cluster, producer_id)
        if name is None or not name.startswith(id_prefix):
            return False
        async with self._taking_id:
            await self._end_by_fencing(name, transactions, ends)
        return True

    async def _end_by_fencing(
        self, name: str, transactions: Sequence[OpenTransaction], ends: CommittedEnds
    ) -> None:
        description = await self._describe(name)
        if description is None or description.state.is_ending:
            return
        # What was open both before and after that answer is not just waiting for its marker.
        of_id = (t for t in transactions if t.producer_id == description.producer_id)
        hanging = await self._still_open([t for t in of_id if t.tp not in description.partitions])
        committed_from = description.epoch + description.state.is_abort
        outcomes = await self._judge_all(hanging, ends, committed_from)
        if outcomes:
            async with self._fencing(name) as producer:
                await producer.end_hanging(outcomes)

    @contextlib.asynccontextmanager
    async def _fencing(self, name: str) -> AsyncIterator[Transactions]:
        producer = self.new_producer()
        try:
            await producer.start([name])
            yield producer
        finally:
            await producer.close()

    async def _judge_all(
        self, transactions: Sequence[OpenTransaction], ends: CommittedEnds, committed_from: int
    ) -> dict[OpenTransaction, Outcome]:
        """Return the outcomes that are known. No epoch since `committed_from` had an abort."""
        outcomes: dict[OpenTransaction, Outcome] = {}
        for transaction in transactions:
            outcome = Outcome.COMMIT
            if transaction.epoch < committed_from:
                outcome = await self._judge(transaction, ends[transaction.tp])
            if outcome is not Outcome.UNKNOWN:
                outcomes[transaction] = outcome
        return outcomes

    async def _judge(self, transaction: OpenTransaction, end: int | None) -> Outcome:
        """The caller goes on from `end`, so that counts more than how the transaction ended."""
        if end is None:
            return self._outcomes.marker_for(transaction)
        if transaction.first_offset >= end:
            return Outcome.ABORT
        tp = transaction.tp
        outcome = self._outcomes.of(transaction)
        hidden = (await held_back(self._cluster, [tp])).get(tp, range(0))
        if outcome is Outcome.COMMIT or hidden.stop < end:
            return outcome
        if (await header_at(self._cluster, tp, end - 1)).producer_id != transaction.producer_id:
            return Outcome.ABORT  # a successor would have waited for the marker of a commit
        # Later records of the same producer may be aborted ones, and one marker would end both.
        return Outcome.COMMIT if hidden.stop == end else Outcome.UNKNOWN

    def _is_committed(self, transaction: OpenTransaction) -> bool:
        return self._outcomes.of(transaction) is Outcome.COMMIT

    async def _still_open(self, transactions: Sequence[OpenTransaction]) -> list[OpenTransaction]:
        partitions = {transaction.tp for transaction in transactions}
        current = set(await open_transactions(self._cluster, partitions))
        return [transaction for transaction in transactions if transaction in current]

    async def _describe(self, name: str) -> Description | None:
        while True:
            try:
                coordinator = await self._cluster.coordinator(CoordinationType.TRANSACTION, name)
                description = await describe_transaction(self._cluster, coordinator, name)
            except FAILURES as error:
                if not is_transient(error):
                    raise
                await asyncio.sleep(RETRY_S)
            else:
                self._outcomes.note_description(description)
                return description

    async def _last_description(self, name: str) -> Description | None:
        """Describe an id once its coordinator writes no more markers."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + ONGOING_S
        while description := await self._describe(name):
            may_end = description.state is TransactionState.ONGOING and loop.time() < deadline_s
            if not may_end and not description.state.is_ending:
                break
            await asyncio.sleep(RETRY_S)
        return description
