"""Kafka's transactions for whole record batches.

This is Kafka's first protocol for transactions. The second (KIP-890) saves one request, but each
leader then adds its own partitions, which takes longer unless the brokers are far away.

A transaction ends only when each of its partitions has taken a marker. While one of them has no
leader, or too few in-sync replicas, its transactional id can do nothing else: every request gets
`ConcurrentTransactions`. The other partitions get their markers all the same.

A request that got no answer may still arrive, and Kafka would count it towards the transaction
that is open then: a late EndTxn commits half of it (KIP-890). So after such a request, the next
transaction begins with a new producer epoch.

A coordinator may complete a transaction without writing its markers (KAFKA-20734). The next marker
then ends those records too: a commit would expose aborted records, and an abort would lose
committed ones. So a producer adds a partition to a transaction only once it has seen that nothing
of its own hangs there, and goes on in an epoch only once it has seen all markers of its last
commit. It ends a hanging transaction as `outcomes` proves, or else refuses that partition.

Several batches of a partition may be in flight; the broker keeps their order by sequence numbers.
It checks these only for a producer that it knows, so a partition's first batch goes alone.

A record cannot be split, and may need longer than the transaction timeout on a slow path. The
timeout belongs to the producer epoch, so such a transaction begins with a new one, too.
"""

import asyncio
import contextlib
import math
from collections.abc import Callable, Collection, Mapping, Sequence
from typing import Any, Final

import structlog
from aiokafka import errors
from aiokafka.client import CoordinationType
from aiokafka.protocol.transaction import AddOffsetsToTxnRequest

from connectors.errors import NoTransactionsError
from connectors.kafka.cluster import RETRY_S, Cluster
from connectors.kafka.connections import FAILURES, Address, Lane, shared_task
from connectors.kafka.consumer.offsets import last_stable_offsets
from connectors.kafka.errors import is_transient
from connectors.kafka.producer.idempotence import IdempotentProducer
from connectors.kafka.producer.open_transactions import (
    MARKERS_S,
    finish_restoring,
    missing_markers,
    open_transactions,
)
from connectors.kafka.producer.outcomes import Outcomes, Purpose
from connectors.kafka.producer.producer_errors import partition_error, raise_for_producer
from connectors.kafka.producer.spare_ids import SpareIds, SupersededError
from connectors.kafka.protocol.error_codes import broker_error, explain
from connectors.kafka.protocol.requests import AddPartitionsToTxn, EndTxn, InitProducerId, by_topic
from connectors.kafka.protocol.topic_ids import TopicQuestion
from connectors.log import OpenTransaction, Outcome, ReadStatus, TopicPartition, Undecided
from schemas.addresses import join_address
from schemas.errors import LogError, LogUnavailableError

log = structlog.get_logger(__name__)

RIVAL_S: Final = 0.25  # for another node's InitProducerId that is already on its way
RESTORING_S: Final = 2.0  # for another node to restore a commit, once it has taken the id
BLOCKED_S: Final = 2.0  # for an id's last transaction to end, if there is a spare id
CLOSE_S: Final = 3.0  # for an empty transaction to commit
IN_FLIGHT_MAX: Final = 5  # batches of a partition: a broker recognizes no older duplicate
ROUND_SHARE: Final = 0.05  # of the transaction timeout, for all requests that are in flight at once
TIMEOUT_MAX_MS: Final = 900_000  # Kafka's default transaction.max.timeout.ms
LOOK_S: Final = 0.02  # after EndTxn was sent; see `_look_for_markers`
WAKE_S: Final = (0.025, 0.07)  # after EndTxn was sent; see `_wake_followers`


class Transactions(IdempotentProducer):
    """One transactional producer; `name` is its transactional id once it is started.

    Args:
        cluster: Its own connections.
        timeout_ms: After how long the broker aborts an open transaction.
        outcomes: What its predecessors in this process have learnt.

    Attributes:
        together: Partitions that are checked for hanging transactions together, whichever of them
            is written next.
        spares: The ids of its name, if it must be the only writer of them all.
        read_status: What a reader of this process knows, which may spare a request for markers.
        first_epoch: The one that it was started with.
        committed_s: When it sent its last commit that succeeded, by the event loop's clock.
    """

    def __init__(self, cluster: Cluster, timeout_ms: int, outcomes: Outcomes | None = None) -> None:
        super().__init__(cluster, timeout_ms)
        self.first_epoch = -1
        self.committed_s = -math.inf
        self._outcomes = outcomes or Outcomes()
        self.together: Collection[TopicPartition] = ()
        self.spares: SpareIds | None = None
        self.read_status: Callable[[TopicPartition], ReadStatus] = lambda _: ReadStatus()
        self._coordinator: Address | None = None
        self._is_blocked = False  # the coordinator's last answer was `ConcurrentTransactions`
        self._needs_new_epoch = False
        self._added: Collection[TopicPartition] = ()
        self._has_empty_commit = False  # perhaps open; its abort could lose committed records
        self._purpose = Purpose.RECORDS
        self._unmarked: dict[TopicPartition, int] = {}  # where its last commit's records begin
        self._unmarked_s = math.inf  # when that commit was sent
        self._looking: asyncio.Future[None] | None = None
        self._committed_ends: dict[TopicPartition, int] = {}
        self._checked: set[TopicPartition] = set()
        self._checked_at_break = 0  # `Connections.break_count` when `_checked` was last emptied
        self._granted_ms, self._timeout_max_ms = timeout_ms, max(timeout_ms, TIMEOUT_MAX_MS)
        self._expires_s = math.inf
        self._wake_timers: list[asyncio.TimerHandle] = []
        self._waking: set[asyncio.Future[Any]] = set()

    @property
    def epoch(self) -> int:
        """Its producer epoch, once it is started."""
        return self._identity[1]

    @property
    def coordinator(self) -> Address | None:
        """The broker that has answered its last request about transactions."""
        return self._coordinator

    @property
    def obstacle(self) -> str:
        """What an operator should check if `start` does not return."""
        name, is_blocked = self.name, self._is_blocked
        if self.spares is not None and self.spares.awaited:
            name, is_blocked = self.spares.awaited[0], self.spares.awaits_stuck
            if not is_blocked:
                return f"the last transaction of {name} is still open"
        if not is_blocked or self._coordinator is None:
            return "has it as many brokers as transaction.state.log.replication.factor says?"
        host, port = self._coordinator
        return (
            f"the last transaction of {name} does not complete. If all partitions have a "
            f"leader and enough in-sync replicas, restart its coordinator, "
            f"{join_address(host, port)}"
        )

    async def start(self, names: Sequence[str], purpose: Purpose = Purpose.RECORDS) -> bool:
        """Take the first transactional id whose last transaction ends; its last owner is fenced.

        Returns:
            Whether it has one. It waits for the last, unless `spares` pass over that.

        Raises:
            NoTransactionsError: The cluster has none that we can use.
        """
        self._purpose = purpose
        await self.cluster.refresh([])
        if not (await self.cluster.capabilities()).has_transactions:
            raise NoTransactionsError(
                "it needs AddPartitionsToTxn, EndTxn, and the InitProducerId v3 of Kafka 2.5"
            )
        for name in names:
            self.name, self._coordinator = name, None
            try:
                await self._take_epoch(has_spare=name != names[-1])
            except errors.ConcurrentTransactions:
                log.warning("transactional_id.blocked", id=name, coordinator=self._coordinator)
            except errors.UnsupportedVersionError as error:
                raise NoTransactionsError(explain(error)) from error
            else:
                self.first_epoch = self.epoch
                return True
        return False

    async def take_over_spares(self) -> list[str]:
        """Return the other ids of its name whose transactions must end before it may write."""
        assert self.spares is not None
        while True:
            try:
                coordinator = await self._find_coordinator()
                await self.spares.take_over(coordinator, self.together)
            except FAILURES as error:
                await self._forget_coordinator(error)
            else:
                return self.spares.awaited

    async def check_spares(self, coordinator: Address) -> None:
        """See `SpareIds.check`."""
        if self.spares is not None:
            await self.spares.check(coordinator)
            if self.spares.own != self.name:  # it has given its id up
                raise SupersededError

    async def begin(self, partitions: Collection[TopicPartition], *, is_patient: bool) -> None:
        """Begin a transaction.

        Args:
            partitions: All that it may write to.
            is_patient: Whether to wait for a partition that takes no writes.

        Raises:
            LogUnavailableError: Such a partition holds up this transaction or the last one.
            UndecidedTransactionError: See `check`.
        """
        self.receipts = {}
        self._stop_waking()
        self._watched = () if is_patient else {*self._added, *partitions}
        await self.check({*partitions, *self.together})
        await self._add(partitions, Purpose.RECORDS)
        self._expires_s = asyncio.get_running_loop().time() + self._granted_ms / 1_000
        self._added = frozenset(partitions)
        committed_ends = {tp: self._committed_ends.get(tp, 0) for tp in partitions}
        self._outcomes.note_begun(*self._identity, committed_ends)
        self._watched = () if is_patient else self._added

    async def end(self, *, commit: bool) -> None:
        """Commit the transaction, or abort it. After an abort the producer is fenced.

        Raises:
            LogUnavailableError: A repeated request waits for the marker of a partition that takes
                no writes. Whether the transaction is committed is unknown then.
        """
        if commit:
            loop = asyncio.get_running_loop()
            sent_s = loop.time()
            self._unmarked = {tp: sent[0].header.base_offset for tp, sent in self.receipts.items()}
            self._unmarked_s = sent_s
            self._wake_timers.append(loop.call_later(LOOK_S, self._look_for_markers))
            self._outcomes.note_committing(*self._identity)
            try:
                await self._end(commit=True)
            except SupersededError:
                await self.end(commit=False)
                raise
            self.committed_s = sent_s
            if self.spares is not None:
                self.spares.trust_from(sent_s)
            self._outcomes.note_committed(*self._identity)
            for tp, receipts in self.receipts.items():
                self._committed_ends[tp] = receipts[-1].header.next_offset
        else:  # unlike EndTxn, this leaves a trace in the epochs
            request = InitProducerId(self.name, self._granted_ms, *self._identity, {})
            await self._coordinate(request, _check_aborting)

    async def check(self, partitions: Collection[TopicPartition]) -> None:
        """End its hanging transactions in these partitions. Call it between transactions.

        Raises:
            UndecidedTransactionError: Nothing proves how one of them ended.
        """
        if self._looking is not None:
            await self._looking
        self._drop_read_markers()
        doubtful = await missing_markers(self.cluster, self._unmarked)
        self._unmarked = {}
        self._needs_new_epoch |= bool(doubtful)
        if (break_count := self.cluster.connections.break_count) != self._checked_at_break:
            self._checked_at_break = break_count
            doubtful |= self._checked  # an unclean election can lose a marker that we have seen
        self._checked -= doubtful
        unchecked = {*partitions} - self._checked
        if not doubtful and not unchecked:
            return
        hanging = await self._hanging_elsewhere(doubtful - unchecked)
        hanging += await self.hanging(unchecked)
        outcomes = {transaction: self._outcomes.of(transaction) for transaction in sorted(hanging)}
        await self.end_hanging(outcomes)
        for transaction, outcome in outcomes.items():
            if outcome is Outcome.UNKNOWN and transaction.tp in unchecked:
                raise Undecided(self.name, transaction).error()
        self._checked |= unchecked

    async def hanging(self, partitions: Collection[TopicPartition]) -> list[OpenTransaction]:
        """Return what its producer id has open; that includes a commit whose marker is late."""
        while True:
            try:
                transactions = await open_transactions(self.cluster, partitions)
            except LogUnavailableError:
                await self._back_off(partitions)
            else:
                return [*filter(self._may_end, transactions)]

    async def end_hanging(self, outcomes: Mapping[OpenTransaction, Outcome]) -> None:
        """Write markers until those of known outcome have ended. Call it between transactions."""
        for outcome in (Outcome.COMMIT, Outcome.ABORT):
            if transactions := {t for t in outcomes if outcomes[t] is outcome}:
                await self._restore(transactions, outcome)

    async def write_markers(
        self, partitions: Collection[TopicPartition], outcome: Outcome, group: str = ""
    ) -> None:
        """Run an empty transaction in partitions, and in a group's offsets."""
        self._has_empty_commit = outcome is Outcome.COMMIT
        await self._add(partitions, Purpose.restoring(outcome))
        if group:
            await self._coordinate(AddOffsetsToTxnRequest(self.name, *self._identity, group))
        await self._end(commit=outcome is Outcome.COMMIT)

    async def close(self) -> None:
        """See `IdempotentProducer`."""
        self._stop_waking()
        for task in self._waking:
            task.cancel()
        if self._looking is not None:
            self._looking.cancel()
        try:
            if self._has_empty_commit and self._coordinator is not None:
                await self._try_commit(self._coordinator)
        finally:
            await super().close()

    async def _restore(self, transactions: Collection[OpenTransaction], outcome: Outcome) -> None:
        partitions = {transaction.tp for transaction in transactions}
        self._watched = {*self._watched, *partitions} if self._watched else ()
        if outcome is Outcome.COMMIT:  # a rival must fence us before we begin, and not abort us
            await self._add((), Purpose.COMMIT_MARKERS)
            await asyncio.sleep(RIVAL_S)
        while tps := [t.tp for t in await self.hanging(partitions) if t in transactions]:
            await self.write_markers(tps, outcome)
            log.warning(
                "transaction.marker_restored",
                id=self.name,
                marker=outcome.value,
                partitions=len(tps),
                first="{}/{}".format(*tps[0]),
            )
            await asyncio.sleep(RETRY_S)

    async def _try_commit(self, coordinator: Address) -> None:
        """The outage that loses a marker also causes rebalances, which interrupt its repair."""
        request = EndTxn(self.name, *self._identity, is_commit=True)
        with contextlib.suppress(*FAILURES):
            async with asyncio.timeout(CLOSE_S):
                await self._send(coordinator, request, Lane.QUICK)

    async def _hanging_elsewhere(
        self, partitions: Collection[TopicPartition]
    ) -> list[OpenTransaction]:
        """As `hanging`, but wait for no partition that is unavailable."""
        others = [tp for tp in partitions if not self.partitions.refusal(tp)]
        with contextlib.suppress(LogError):
            transactions = await open_transactions(self.cluster, others)
            return [*filter(self._may_end, transactions)]
        return []

    def _may_end(self, transaction: OpenTransaction) -> bool:
        """A later epoch belongs to a successor."""
        return transaction.producer_id == self.producer_id and transaction.epoch <= self.epoch

    async def _end(self, *, commit: bool) -> None:
        if len(self.cluster.brokers) > 1:
            loop = asyncio.get_running_loop()
            self._wake_timers += (loop.call_later(s, self._wake_followers) for s in WAKE_S)
        await self._coordinate(EndTxn(self.name, *self._identity, commit))
        self._has_empty_commit = False

    def _look_for_markers(self) -> None:
        """Ask ahead of the next transaction, which then needs no further round trip."""

        async def look(unmarked: dict[TopicPartition, int]) -> None:
            for tp, stable in (await last_stable_offsets(self.cluster, [*unmarked])).items():
                if isinstance(stable, int) and stable > unmarked.get(tp, math.inf):
                    del unmarked[tp]

        self._drop_read_markers()
        # Where this process reads, a fetch is about to show the marker.
        if any(self.read_status(tp).answered_s is None for tp in self._unmarked):
            self._looking = shared_task(look(self._unmarked))

    def _drop_read_markers(self) -> None:
        """A fetch from before the commit proves nothing: the log may have been truncated since."""
        for tp, first_offset in [*self._unmarked.items()]:
            status = self.read_status(tp)
            is_recent = status.answered_s is not None and status.answered_s > self._unmarked_s
            if is_recent and (status.last_stable_offset or 0) > first_offset:
                del self._unmarked[tp]

    def _wake_followers(self) -> None:
        """Send the coordinator a request whose answer does not matter.

        It completes a commit once its followers have fetched the last entry, but wakes their
        waiting fetches only after handling a request. On a quiet broker that would be our next
        AddPartitionsToTxn, which it refuses first.
        """
        connections, address = self.cluster.connections, self._coordinator
        if address is not None and connections.is_connected(address, Lane.QUICK):
            task = shared_task(connections.send(address, TopicQuestion([]), Lane.QUICK))
            self._waking.add(task)
            task.add_done_callback(self._waking.discard)

    def _stop_waking(self) -> None:
        while self._wake_timers:
            self._wake_timers.pop().cancel()

    def _wanted_ms(self) -> int:
        """Return the usual timeout, doubled until sending takes at most half of it."""
        if self._purpose is Purpose.COMMIT_MARKERS:  # it hides no records, and must not expire
            return self._timeout_max_ms
        timeout_ms = self.timeout_ms
        while timeout_ms < 2_000 * self._sending_s:
            timeout_ms *= 2
        return min(timeout_ms, self._timeout_max_ms)

    def _time_left_s(self) -> float:
        """A coordinator aborts some seconds late, so a transaction gets half its time on top."""
        return self._expires_s + self.timeout_ms / 2_000 - asyncio.get_running_loop().time()

    async def _add(self, partitions: Collection[TopicPartition], purpose: Purpose) -> None:
        self._purpose = purpose
        if self._needs_new_epoch or purpose.timeout_ms(self._wanted_ms()) != self._granted_ms:
            await self._take_epoch()
        if topics := by_topic({tp: tp[1:] for tp in partitions}):
            request = AddPartitionsToTxn(self.name, *self._identity, topics)
            await self._coordinate(request, _check_added)

    async def _take_epoch(self, *, has_spare: bool = False) -> None:
        # Naming the current epoch keeps a fenced producer from fencing its successor.
        while True:
            wanted_ms = self._wanted_ms()
            timeout_ms = self._purpose.timeout_ms(wanted_ms)
            request = InitProducerId(self.name, timeout_ms, *self._identity, {})
            try:
                response = await self._coordinate(request, has_spare=has_spare)
                break
            except errors.InvalidTransactionTimeout:
                if wanted_ms == self.timeout_ms:
                    raise
                self._timeout_max_ms = max(self.timeout_ms, wanted_ms * 3 // 4)
        self._granted_ms = timeout_ms
        self._identity = (response.producer_id, response.producer_epoch)
        self._outcomes.note_granted(*self._identity)
        self._sequences.clear()
        self._committed_ends.clear()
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
                coordinator = await self._find_coordinator()
                if isinstance(request, InitProducerId):  # even a fenced producer's aborts
                    await self._prepare_takeover(coordinator)
                elif isinstance(request, EndTxn) and self._purpose is Purpose.RECORDS:
                    await self.check_spares(coordinator)
                response = await self._send(coordinator, request, Lane.QUICK)
                check(response)
            except errors.ConcurrentTransactions:
                self._is_blocked = True
                if has_spare and blocked_s > BLOCKED_S:
                    raise
                if blocked_s > RETRY_S and await self._pass_over():
                    raise
                wait_s = min(RETRY_S, MARKERS_S + blocked_s / 2)
                blocked_s += wait_s
                await (asyncio.sleep(wait_s) if wait_s < RETRY_S else self._back_off())
            except FAILURES as error:
                await self._forget_coordinator(error)
            else:
                self._is_blocked = False
                return response

    async def _find_coordinator(self) -> Address:
        if self._coordinator is None:
            kind = CoordinationType.TRANSACTION
            self._coordinator = await self.cluster.coordinator(kind, self.name)
        return self._coordinator

    async def _forget_coordinator(self, error: BaseException) -> None:
        """Prepare another try, or raise an error that would only recur."""
        if not is_transient(error):
            raise error
        self._coordinator = None
        await self._back_off()

    async def _pass_over(self) -> bool:
        if self.spares is None or self._coordinator is None:
            return False
        return await self.spares.pass_over(self._coordinator)

    async def _prepare_takeover(self, coordinator: Address) -> None:
        """Taking an id aborts its open transaction, and makes Kafka forget how the last ended."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + RESTORING_S
        while last := await finish_restoring(self.cluster, coordinator, self.name):
            self._outcomes.note_description(last)
            is_ours = (last.producer_id, last.epoch) == self._identity
            if is_ours or not last.is_about_to_restore or loop.time() > deadline_s:
                return
            await asyncio.sleep(RETRY_S)

    async def _send(self, address: Address, request: Any, lane: Lane) -> Any:
        try:
            return await super()._send(address, request, lane)
        except FAILURES:
            self._needs_new_epoch = True
            raise

    def _note_speed(self, request_s: float) -> None:
        """Requests in flight cannot be held back when time runs out, or a quota strikes."""
        count = ROUND_SHARE * self.timeout_ms / 1_000 / max(request_s, MARKERS_S)
        self._in_flight_max = 1 if self.has_quota else max(1, min(IN_FLIGHT_MAX, int(count)))


def _check_aborting(response: Any) -> None:
    if response.error_code != errors.ConcurrentTransactions.errno:
        raise_for_producer(response.error_code)


def _check_added(response: Any) -> None:
    """Raise the error of AddPartitionsToTxn that caused the others."""
    failed = [((topic, p), code) for topic, rows in response.errors for p, code in rows if code]
    for tp, code in sorted(failed, key=lambda row: row[1] == errors.OperationNotAttempted.errno):
        if code == errors.TopicAuthorizationFailedError.errno:
            raise partition_error(tp, broker_error(code, "WRITE is not allowed"))
        raise_for_producer(code)
