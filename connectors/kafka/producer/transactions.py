"""Kafka's transactions for whole record batches.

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

A record cannot be split, and may need longer than the transaction timeout on a slow path. The
timeout belongs to the producer epoch, so such a transaction begins with a new one, too.
"""

import asyncio
import math
from collections.abc import Callable, Collection, Sequence
from typing import Any, Final

import structlog
from aiokafka import errors
from aiokafka.client import CoordinationType
from aiokafka.protocol.transaction import (
    AddOffsetsToTxnRequest,
    AddPartitionsToTxnRequest,
    EndTxnRequest,
)

from connectors.errors import NoTransactionsError
from connectors.kafka.cluster import RETRY_S, Cluster
from connectors.kafka.connections import FAILURES, Address, Lane, shared_task
from connectors.kafka.errors import is_transient
from connectors.kafka.producer.idempotence import IdempotentProducer
from connectors.kafka.producer.producer_errors import partition_error, raise_for_producer
from connectors.kafka.protocol.error_codes import broker_error, explain
from connectors.kafka.protocol.requests import InitProducerId, by_topic
from connectors.kafka.protocol.topic_ids import TopicQuestion
from connectors.log import TopicPartition

log = structlog.get_logger(__name__)

MARKERS_S: Final = 0.002  # the markers of a transaction take about so long on a broker nearby
BLOCKED_S: Final = 2.0  # for an id's last transaction to end, if there is a spare id
IN_FLIGHT_MAX: Final = 5  # batches of a partition: a broker recognizes no older duplicate
ROUND_SHARE: Final = 0.05  # of the transaction timeout, for all requests that are in flight at once
TIMEOUT_MAX_MS: Final = 900_000  # Kafka's default transaction.max.timeout.ms
WAKE_S: Final = (0.025, 0.07)  # after EndTxn was sent; see `_wake_followers`


class Transactions(IdempotentProducer):
    """One transactional producer; `name` is its transactional id once it is started.

    Args:
        cluster: Its own connections.
        timeout_ms: After how long the broker aborts an open transaction.

    Attributes:
        together: Partitions that get that empty transaction together, whichever is written next.
    """

    def __init__(self, cluster: Cluster, timeout_ms: int) -> None:
        super().__init__(cluster, timeout_ms)
        self.together: Collection[TopicPartition] = ()
        self._coordinator: Address | None = None
        self._needs_new_epoch = False
        self._added: Collection[TopicPartition] = ()
        self._breaks_before_commit = 0  # `Connections.break_count` when the last one was sent
        self._perhaps_unmarked: set[TopicPartition] = set()
        self._granted_ms, self._timeout_max_ms = timeout_ms, max(timeout_ms, TIMEOUT_MAX_MS)
        self._expires_s = math.inf
        self._wake_timers: list[asyncio.TimerHandle] = []
        self._waking: set[asyncio.Future[Any]] = set()

    @property
    def epoch(self) -> int:
        """Its producer epoch, once it is started."""
        return self._identity[1]

    async def start(self, names: Sequence[str]) -> None:
        """Take the first transactional id whose last transaction ends; its last owner is fenced.

        Raises:
            NoTransactionsError: The cluster has none that we can use.
        """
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
                log.warning("transactional_id.blocked", id=name)
            except errors.UnsupportedVersionError as error:
                raise NoTransactionsError(explain(error)) from error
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
        self.receipts = {}
        self._stop_waking()
        self._watched = () if is_patient else {*self._added, *partitions}
        if self._needs_new_epoch or self._wanted_ms() != self._granted_ms:
            await self._take_epoch()
        await self._add(partitions)
        self._expires_s = asyncio.get_running_loop().time() + self._granted_ms / 1_000
        if self.cluster.connections.break_count != self._breaks_before_commit:
            self._perhaps_unmarked.update(self._added)
        self._added = [*partitions]
        self._watched = () if is_patient else self._added
        if unmarked := self._perhaps_unmarked & {*partitions, *self.together}:
            self._perhaps_unmarked -= unmarked
            await self._add(unmarked.difference(partitions))
            await self.end(commit=True)
            await self.begin(partitions, is_patient=is_patient)

    async def add_group(self, group: str) -> None:
        """Let the transaction's marker reach a group's offsets too."""
        await self._coordinate(AddOffsetsToTxnRequest(self.name, *self._identity, group))

    async def end(self, *, commit: bool) -> None:
        """Commit the transaction, or abort it.

        Raises:
            LogUnavailableError: A repeated request waits for the marker of a partition that takes
                no writes. Whether the transaction is committed is unknown then.
        """
        self._breaks_before_commit = self.cluster.connections.break_count
        if len(self.cluster.brokers) > 1:
            loop = asyncio.get_running_loop()
            self._wake_timers += (loop.call_later(s, self._wake_followers) for s in WAKE_S)
        await self._coordinate(EndTxnRequest(self.name, *self._identity, commit))

    async def close(self) -> None:
        """See `IdempotentProducer`."""
        self._stop_waking()
        for task in self._waking:
            task.cancel()
        await super().close()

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
        timeout_ms = self.timeout_ms
        while timeout_ms < 2_000 * self._sending_s:
            timeout_ms *= 2
        return min(timeout_ms, self._timeout_max_ms)

    def _time_left_s(self) -> float:
        """A coordinator aborts some seconds late, so a transaction gets half its time on top."""
        return self._expires_s + self.timeout_ms / 2_000 - asyncio.get_running_loop().time()

    async def _add(self, partitions: Collection[TopicPartition]) -> None:
        if topics := by_topic({tp: tp[1] for tp in partitions}):
            request = AddPartitionsToTxnRequest(self.name, *self._identity, topics)
            await self._coordinate(request, _check_added)

    async def _take_epoch(self, *, has_spare: bool = False) -> None:
        # Naming the current epoch keeps a fenced producer from fencing its successor.
        while True:
            timeout_ms = self._wanted_ms()
            request = InitProducerId(self.name, timeout_ms, *self._identity, {})
            try:
                response = await self._coordinate(request, has_spare=has_spare)
                break
            except errors.InvalidTransactionTimeout:
                if timeout_ms == self.timeout_ms:
                    raise
                self._timeout_max_ms = max(self.timeout_ms, timeout_ms * 3 // 4)
        self._granted_ms = timeout_ms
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
            return await super()._send(address, request, lane)
        except FAILURES:
            self._needs_new_epoch = True
            raise

    def _note_speed(self, request_s: float) -> None:
        """Requests in flight cannot be held back when time runs out, or a quota strikes."""
        count = ROUND_SHARE * self.timeout_ms / 1_000 / max(request_s, MARKERS_S)
        has_quota = self.cluster.connections.throttled_until_s > 0
        self._in_flight_max = 1 if has_quota else max(1, min(IN_FLIGHT_MAX, int(count)))


def _check_added(response: Any) -> None:
    """Raise the error of AddPartitionsToTxn that caused the others."""
    failed = [((topic, p), code) for topic, rows in response.errors for p, code in rows if code]
    for tp, code in sorted(failed, key=lambda row: row[1] == errors.OperationNotAttempted.errno):
        if code == errors.TopicAuthorizationFailedError.errno:
            raise partition_error(tp, broker_error(code, "WRITE is not allowed"))
        raise_for_producer(code)
