"""Ends hanging transactions: those whose marker Kafka has lost.

An unclean leader election can lose a marker, and so can a coordinator while the partition has no
leader (KAFKA-20734). The coordinator counts the transaction as complete, so it stays open in that
partition for ever. A marker ends whatever its producer id has open there, so an empty transaction
mends it. That cannot be undone, so a transaction whose outcome nothing proves is left open.

A writer does that by itself before it writes to a partition. This module serves the partitions that
nobody is about to write to with that producer id, and aiokafka's producer.

Some topics need no proof from the coordinator. In a mirror topic, the stored position tells the
outcome. In `dwcp.merged` the transaction is aborted, and its entities are published again. In
`dwcp.audit` it is committed, because an entry only says that an act was attempted.
"""

import asyncio
import contextlib
import weakref
from collections import defaultdict
from collections.abc import AsyncIterator, Callable, Collection, Mapping, Sequence
from typing import Final, NamedTuple

from aiokafka.client import CoordinationType

from connectors.errors import OpenTransactionError
from connectors.kafka.cluster import RETRY_S, Cluster
from connectors.kafka.connections import FAILURES
from connectors.kafka.consumer.offsets import all_or_raise, held_back, partition_offsets
from connectors.kafka.errors import is_transient
from connectors.kafka.producer.open_transactions import (
    finish_restoring,
    header_at,
    open_transactions,
    transactional_id_of,
)
from connectors.kafka.producer.outcomes import (
    Description,
    Outcomes,
    Purpose,
    TransactionState,
)
from connectors.kafka.producer.spare_ids import Sighting, SpareIds
from connectors.kafka.producer.transactions import Transactions
from connectors.kafka.producer.writer import KafkaWriter
from connectors.log import OpenTransaction, Outcome, TopicPartition, Undecided
from schemas.access_errors import KafkaAccessError
from schemas.errors import LogError

ONGOING_S: Final = 0.5  # for an open transaction to end by itself

CommittedEnds = Mapping[TopicPartition, int | None]


class _Producer(NamedTuple):
    """One of our transactional ids, and its open transactions.

    Attributes:
        outcomes: Of those that hang; the others are in progress.
        writer: Of this process, if it has the id.
    """

    name: str
    transactions: Sequence[OpenTransaction]
    outcomes: Mapping[OpenTransaction, Outcome]
    writer: KafkaWriter | None = None

    @property
    def undecided(self) -> list[Undecided]:
        unknown = (t for t, outcome in self.outcomes.items() if outcome is Outcome.UNKNOWN)
        return [Undecided(self.name, transaction) for transaction in sorted(unknown)]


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
        self._sightings: dict[str, Sighting] = {}
        self._id_locks = defaultdict[str, asyncio.Lock](asyncio.Lock)
        self._repeated: dict[str, tuple[Transactions, Outcome]] = {}  # by `repeat_last`

    def new_producer(self) -> Transactions:
        """Return a producer that shares what is known of outcomes; it is not started yet."""
        return Transactions(self._new_cluster(), self._timeout_ms, self._outcomes)

    async def start(self, producer: Transactions, names: Sequence[str]) -> bool:
        """Start a producer, but not during a repair under its id, which that could abort."""
        async with self._id_locks[names[0]]:
            return await producer.start(names)

    async def start_alone(self, producer: Transactions, name: str) -> None:
        """Start the only writer of a name, under a spare id if it must; see `spare_ids`."""
        producer.spares = SpareIds(producer.cluster, name, self._sightings)
        while not await self.start(producer, [producer.spares.own]):
            await self.end_hanging_of(producer.spares.own, producer.together)
        while awaited := await producer.take_over_spares():
            for other in awaited:
                await self.end_hanging_of(other, producer.together)
            await asyncio.sleep(RETRY_S)

    async def end_hanging(self, ends: CommittedEnds, id_prefix: str) -> dict[TopicPartition, int]:
        """See `Log.end_hanging_transactions`."""
        ours: list[OpenTransaction] = []
        for producer in await self._producers(ends, id_prefix):
            await self._end(await self._with_siblings(producer, ends))
            ours += producer.transactions
        left = sorted(await self._still_open(ours), key=lambda t: t.first_offset, reverse=True)
        return {transaction.tp: transaction.first_offset for transaction in left}

    async def end_hanging_of(self, name: str, partitions: Collection[TopicPartition]) -> None:
        """As `end_hanging`, for one transactional id that the caller is about to take.

        Raises:
            UndecidedTransactionError: Nothing proves how one of them ended.
        """
        if transactions := await open_transactions(self._cluster, partitions):
            producer = await self._described(name, transactions, dict.fromkeys(partitions))
            await self._end(producer)
            if producer.undecided:
                raise producer.undecided[0].error()

    async def undecided(
        self, partitions: Collection[TopicPartition], id_prefix: str
    ) -> list[Undecided]:
        """See `Log.undecided_transactions`."""
        producers = await self._producers(dict.fromkeys(partitions), id_prefix)
        return [undecided for producer in producers for undecided in producer.undecided]

    async def decide(self, undecided: Collection[Undecided], outcome: Outcome) -> None:
        """See `Log.decide_transactions`."""
        by_producer = defaultdict[tuple[str, int], list[OpenTransaction]](list)
        for name, transaction in undecided:
            by_producer[name, transaction.producer_id].append(transaction)
        for (name, producer_id), transactions in by_producer.items():
            outcomes = dict.fromkeys(transactions, outcome)
            writer = self._writer_as(producer_id)
            await self._end(_Producer(name, transactions, outcomes, writer))

    async def repeat_last(
        self, name: str, partitions: Collection[TopicPartition], group: str, *, has_committed: bool
    ) -> None:
        """End the last transaction of an id again, and fence its owner.

        Unlike `end_hanging`, it also reaches a group's offsets, and does without READ.
        `has_committed` is false if the caller knows that no transaction of the id was committed.

        Raises:
            UndecidedTransactionError: Nothing proves how the transaction ended.
            OpenTransactionError: That may be so; it takes READ to tell whose transaction is open.
        """
        held = await held_back(self._cluster, partitions)
        if not held and not group:
            return
        last = await self._last_description(name)
        if last is None and not held:
            return
        is_commit = last is not None and last.state is TransactionState.COMPLETE_COMMIT
        purpose = Purpose.COMMIT_MARKERS if is_commit else Purpose.OTHER
        async with self._id_locks[name], self._fencing(name, purpose) as producer:
            described = self._described_outcome(name, last)
            self._repeated[name] = (producer, described)  # the coordinator has forgotten it now
            held = await held_back(self._cluster, partitions)  # the fenced owner may have written
            hanging = None
            with contextlib.suppress(KafkaAccessError):
                hanging = await producer.hanging(held)
            outcome = self._outcomes.of(hanging[0]) if hanging else described
            if outcome is Outcome.UNKNOWN and not has_committed:
                outcome = Outcome.ABORT
            if outcome is not Outcome.UNKNOWN:
                self._repeated[name] = (producer, outcome)
                await self._write_unseen(producer, held, outcome, group)
                still_open = await self._still_open(hanging or ())
                await producer.end_hanging(dict.fromkeys(still_open, outcome))
            elif hanging:
                raise Undecided(name, hanging[0]).error()
            elif hanging is None and last is not None:
                await self._await_ends(held)

    async def _write_unseen(
        self,
        producer: Transactions,
        partitions: Collection[TopicPartition],
        outcome: Outcome,
        group: str,
    ) -> None:
        """Write markers until each partition has grown, under one leader and connection."""
        connections = producer.cluster.connections
        while True:
            break_count = connections.break_count
            before = all_or_raise(await partition_offsets(self._cluster, partitions))
            await producer.write_markers(partitions, outcome, group)
            await self._last_description(producer.name)
            await asyncio.sleep(RETRY_S if partitions else 0)
            after = all_or_raise(await partition_offsets(self._cluster, partitions))
            if break_count == connections.break_count and all(
                after[tp].leader_epoch == bounds.leader_epoch
                and after[tp].high_watermark > bounds.high_watermark
                for tp, bounds in before.items()
            ):
                return

    def _described_outcome(self, name: str, last: Description | None) -> Outcome:
        if last is None:
            return Outcome.UNKNOWN
        if name in self._repeated:
            producer, outcome = self._repeated[name]
            if (producer.producer_id, producer.epoch) == (last.producer_id, last.epoch):
                return outcome  # nobody has had the id since our last attempt
        if last.state is TransactionState.EMPTY:
            return Outcome.UNKNOWN
        epoch = last.epoch - 1 if last.state.is_abort else last.epoch
        return self._outcomes.of_last(last.producer_id, epoch)

    async def _await_ends(self, held: Mapping[TopicPartition, range]) -> None:
        """Transactions that end by themselves are not hanging ones of ours."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + self._cluster.timeout_s
        for tp, offsets in held.items():
            while hidden := (await held_back(self._cluster, [tp])).get(tp):
                if hidden.start >= offsets.stop:
                    break
                if loop.time() > deadline_s:
                    raise OpenTransactionError(*tp, hidden.start)
                await asyncio.sleep(RETRY_S)

    async def _producers(self, ends: CommittedEnds, id_prefix: str) -> list[_Producer]:
        """Return our producers that have open transactions in these partitions."""
        by_producer = defaultdict[int, list[OpenTransaction]](list)
        for transaction in await open_transactions(self._cluster, ends):
            by_producer[transaction.producer_id].append(transaction)
        producers = []
        for producer_id, transactions in by_producer.items():
            if writer := self._writer_as(producer_id):
                if writer.transactional.name.startswith(id_prefix):
                    producers.append(await self._running(writer, transactions, ends))
            elif (await self._cluster.capabilities()).has_transaction_list:
                name = await transactional_id_of(self._cluster, producer_id)
                if name is not None and name.startswith(id_prefix):
                    producers.append(await self._described(name, transactions, ends))
        return producers

    def _writer_as(self, producer_id: int) -> KafkaWriter | None:
        writers = (writer for writer in self.writers if writer.writes_as(producer_id))
        return max(writers, key=lambda writer: writer.transactional.epoch, default=None)

    async def _running(
        self, writer: KafkaWriter, transactions: Sequence[OpenTransaction], ends: CommittedEnds
    ) -> _Producer:
        """Judge the transactions of an id that a writer of this process has."""
        outcomes = {}
        for transaction in transactions:
            if transaction.epoch < writer.transactional.first_epoch:
                outcomes[transaction] = await self._judge(transaction, ends[transaction.tp])
            elif self._outcomes.of(transaction) is Outcome.COMMIT:
                outcomes[transaction] = Outcome.COMMIT
        return _Producer(writer.transactional.name, transactions, outcomes, writer)

    async def _described(
        self, name: str, transactions: Sequence[OpenTransaction], ends: CommittedEnds
    ) -> _Producer:
        """Judge the transactions of any other id, by what its coordinator says."""
        description = await self._describe(name)
        if description is None or description.state.is_ending:
            return _Producer(name, transactions, {})
        # What was open both before and after that answer is not just waiting for its marker.
        of_id = (t for t in transactions if t.producer_id == description.producer_id)
        hanging = await self._still_open([t for t in of_id if t.tp not in description.partitions])
        outcomes = {}
        for transaction in hanging:
            if transaction.epoch == description.epoch and not description.state.is_abort:
                outcomes[transaction] = Outcome.COMMIT  # an abort would have ended the epoch
            else:
                outcomes[transaction] = await self._judge(transaction, ends[transaction.tp])
        return _Producer(name, transactions, outcomes)

    async def _with_siblings(self, producer: _Producer, ends: CommittedEnds) -> _Producer:
        """Add what hangs in its topics' other partitions: a repair erases the proof for those."""
        outcomes = dict(producer.outcomes)
        producer_id = producer.transactions[0].producer_id
        topics = {t.tp[0] for t in outcomes if ends[t.tp] is None}
        if producer.writer is not None or not topics:
            return producer
        metadata = await self._cluster.refresh(topics)
        others = {(topic, number) for topic in topics for number in metadata[topic].partitions}
        reachable = [
            tp for tp in others - ends.keys() if not isinstance(self._cluster.leader(tp), LogError)
        ]
        with contextlib.suppress(LogError):
            transactions = await open_transactions(self._cluster, reachable)
            if siblings := [t for t in transactions if t.producer_id == producer_id]:
                described = await self._described(producer.name, siblings, dict.fromkeys(others))
                outcomes |= described.outcomes
        return producer._replace(outcomes=outcomes)

    async def _end(self, producer: _Producer) -> None:
        """Write the markers of the transactions whose outcomes are known."""
        known = {t: o for t, o in producer.outcomes.items() if o is not Outcome.UNKNOWN}
        if not known:
            return
        if producer.writer is not None:  # fencing it would abort its open transaction
            await producer.writer.end_hanging(known)
            return
        purpose = Purpose.COMMIT_MARKERS if Outcome.COMMIT in known.values() else Purpose.OTHER
        async with self._id_locks[producer.name]:
            if await self._still_open([*known]):
                async with self._fencing(producer.name, purpose) as successor:
                    await successor.end_hanging(known)

    @contextlib.asynccontextmanager
    async def _fencing(self, name: str, purpose: Purpose) -> AsyncIterator[Transactions]:
        producer = self.new_producer()
        try:
            await producer.start([name], purpose)
            yield producer
        finally:
            await producer.close()

    async def _judge(self, transaction: OpenTransaction, end: int | None) -> Outcome:
        """The caller goes on from `end`, so that counts more than how the transaction ended."""
        if end is None:
            return self._outcomes.of(transaction)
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

    async def _still_open(self, transactions: Sequence[OpenTransaction]) -> list[OpenTransaction]:
        partitions = {transaction.tp for transaction in transactions}
        current = set(await open_transactions(self._cluster, partitions))
        return [transaction for transaction in transactions if transaction in current]

    async def _describe(self, name: str) -> Description | None:
        while True:
            try:
                coordinator = await self._cluster.coordinator(CoordinationType.TRANSACTION, name)
                description = await finish_restoring(self._cluster, coordinator, name)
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
