"""Recovers and closes a node's partitions as the consumer group assigns and revokes them.

Each assigned partition has a task, which recovers it, and again after each failure or loss. The
group's callbacks do not wait for that task. A revocation cancels only the loading and replay, and
does not rely on that, because aiokafka sometimes swallows a cancellation.

A fenced writer means that another node has the partition, and the group mostly says so a moment
later. If it does not, one of the two nodes is a zombie. A timeout may hide a fence. So after
any loss, a node recovers the partition only once the group has confirmed its membership.

Until that recovery ends, plain reads get the lost partition's last state. Nothing else uses it, so
no decision rests on a write whose outcome is unknown.
"""

import asyncio
import contextlib
import math
import time
from collections import Counter, defaultdict
from collections.abc import (
    AsyncIterator,
    Callable,
    Collection,
    Iterator,
    Mapping,
    Sequence,
)
from dataclasses import dataclass, field
from typing import Final

import structlog

from connectors.encryption import Encryption
from connectors.errors import UndecidedTransactionError
from connectors.log import Log, LogRecord
from connectors.shared_transactions import SharedTransactions
from connectors.supervisor import in_module, vital
from connectors.timing import wait_for_event
from schemas.errors import DwcpError, LogError
from schemas.log_trouble import LogTroubleError
from streams.ownership.assignment import Confirm
from streams.ownership.io.membership import GroupMembership
from streams.ownership.moves import Steps
from streams.security.kafka_access import group_of
from streams.settings_topic import SettingsView
from streams.state.crdt.coverage import Vector
from streams.state.crdt.field_types import Merges
from streams.state.crdt.partition import PartitionState
from streams.state.crdt.store import StateStore
from streams.state.partitions.appending.detour import Detour
from streams.state.partitions.bulk_reader import BulkReader
from streams.state.partitions.context import PartitionContext
from streams.state.partitions.lifecycle import Phase, not_active
from streams.state.partitions.log_ends import LogEnds
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.partitions.owning.preloads import Preloads
from streams.state.partitions.recent_letters import RecentLetters
from streams.state.partitions.view import StateView
from streams.state.records.dead_letter_writer import DeadLetterWriter
from streams.state.records.schema_ids import SchemaIds
from streams.state.snapshots.store import RequireLevel
from streams.topics import SNAPSHOTS, STATE

log = structlog.get_logger(__name__)

RETRY_S: Final = 1.0
TROUBLE_S: Final = 10.0  # between checks whether an operator has decided
UNDECIDED_S: Final = 1.0  # for the question whether a shared transaction needs an operator
CLOSE_S: Final = 10.0
RECOVERIES_MAX: Final = 2  # at once: each has all chunks of its snapshot in memory


def writer_name(region: str, partition: int) -> str:
    """Return the transactional id of a partition's only writer."""
    return f"{group_of(region)}-{partition}"


def shared_id_prefix(region: str) -> str:
    """Return how the ids begin of the transactions that span partitions of `dwcp.state`."""
    return f"{group_of(region)}-shared-"


@dataclass(frozen=True, slots=True)
class StateSettings:
    """A node's settings for state; see `StateView` and `PartitionContext`."""

    region: str
    partition_count: int
    neighbour_vectors: Callable[[int], list[Vector]]
    require_level: RequireLevel
    merges: Merges = field(default_factory=dict)
    encryption: Encryption | None = None
    schema_ids: SchemaIds | None = None


@dataclass(slots=True)
class _Assignment:
    is_settled: bool = False  # its first recovery has succeeded or failed
    was_recovered: bool = False
    is_revoked: bool = False
    lost: OwnedPartition | None = None  # closed, and read until another has been recovered
    interrupted: asyncio.Event = field(default_factory=asyncio.Event)  # by a loss or the revocation
    _recovery: asyncio.Timeout | None = None

    def revoke(self) -> None:
        self.is_revoked = True
        self.interrupted.set()
        if self._recovery is not None:
            self._recovery.reschedule(asyncio.get_running_loop().time())

    @contextlib.asynccontextmanager
    async def until_revoked(self, number: int) -> AsyncIterator[None]:
        """End a recovery that nobody needs any more: in a rolling restart the CPU is short."""
        if self.is_revoked:
            raise not_active(number)
        try:
            async with asyncio.timeout(None) as self._recovery:
                yield
        except TimeoutError:
            if not self.is_revoked:
                raise
            raise not_active(number) from None
        finally:
            self._recovery = None


class PartitionManager:
    """Knows which partitions this node owns, and looks them up.

    Args:
        settings: Of the node.
        log_: The region's Kafka.
        on_moved: Called whenever `announced` has changed.
        fail: Called with an error that must end the node.

    Attributes:
        announced: The active partitions that links may carry. It changes once for all partitions
            of a rebalance, because each change ends all sessions.
        troubles: Why a partition is not active, by partition.
        log_id: The topic id of our `dwcp.state`; empty until a partition has been recovered.
        recovery_costs: Of each partition's last recovery.
        generation: Of the group, at the last assignment.
        steps: Of the planned moves in that generation.
        has_served: It has been ready with some partitions.
    """

    def __init__(
        self,
        settings: StateSettings,
        log_: Log,
        on_moved: Callable[[], None],
        fail: Callable[[BaseException], None],
        settings_view: SettingsView | None = None,
    ) -> None:
        self.settings_view = settings_view or SettingsView(log_)
        self._owned: dict[int, OwnedPartition] = {}
        self._assignments: dict[int, _Assignment] = {}
        store = StateStore(settings.region, settings.partition_count, _Readable(self._owned, {}))
        keys = settings.encryption
        opened = keys.open_value if keys else None
        self.view = StateView(store, log_, settings.merges, opened, settings.neighbour_vectors)
        self.view.readable = _Readable(self._owned, self._assignments)
        self.preloads = Preloads(self.view, log_, fail)
        self.generation = -1
        self.steps = Steps()
        changes = Counter[str]()
        recent_letters = RecentLetters(changes)
        id_prefix = shared_id_prefix(settings.region)
        transactions = SharedTransactions(log_, STATE, settings.partition_count, id_prefix)
        self.context = PartitionContext(
            log=log_,
            bulk=BulkReader(log_),
            log_ends=LogEnds(log_, self._owned),
            transactions=transactions,
            view=self.view,
            letters=DeadLetterWriter(settings.region, log_, recent_letters.note),
            recent_letters=recent_letters,
            schema_ids=settings.schema_ids,
            encryption=keys,
            require_level=settings.require_level,
            changes=changes,
        )
        self.announced: frozenset[int] = frozenset()
        self.troubles: dict[int, DwcpError] = {}
        self.log_id = ""
        self.recovery_costs: dict[int, dict[str, float]] = {}
        self.is_leaving = False
        self.has_served = False
        self._on_moved = on_moved
        self._fail = fail
        self._tasks: dict[int, asyncio.Task[None]] = {}
        self._delivered: defaultdict[int, Counter[str]] = defaultdict(Counter)
        self._recoveries = asyncio.Semaphore(RECOVERIES_MAX)
        self._membership = GroupMembership()

    @property
    def assigned(self) -> frozenset[int]:
        """The partitions that the group has assigned to this node."""
        return frozenset(self._assignments)

    @property
    def claimed(self) -> frozenset[int]:
        """The partitions that should stay here in a rebalance; any thread may ask."""
        if self.is_leaving:
            return frozenset()
        return frozenset(
            number
            for number in self.assigned
            if number not in self.troubles or number in self.view.readable
        )

    @property
    def active(self) -> dict[int, OwnedPartition]:
        """The partitions that are recovered and not lost, in order; any thread may ask."""
        return {
            n: owned
            for n, owned in sorted(self._owned.copy().items())
            if owned.phase is Phase.ACTIVE
        }

    @property
    def detours(self) -> dict[int, Detour]:
        """Of all partitions of `dwcp.state` that this node reads, also the added ones."""
        return {
            number: detour
            for owned in self.active.values()
            for number, detour in owned.detours.by_partition.items()
        }

    @property
    def to_snapshot(self) -> dict[int, OwnedPartition]:
        """The active partitions, except where a new snapshot would waste a successor's load."""
        return {
            number: partition
            for number, partition in self.active.items()
            if number not in self.steps.outgoing or partition.has_unsaved_merges
        }

    @property
    def pauses(self) -> dict[int, DwcpError]:
        """Why a topic of a partition is paused, by partition."""
        return {n: p.error for n, owned in self._owned.items() for p in owned.pauses.values()}

    @property
    def is_settled(self) -> bool:
        """Whether every assigned partition has been recovered, or is in trouble."""
        return all(assignment.is_settled for assignment in self._assignments.values())

    @property
    def is_ready(self) -> bool:
        """Whether every assigned partition has been recovered once, or waits for an operator.

        A later loss does not count, or an outage of Kafka would take all nodes out of service.
        Nor does trouble in a log: no node does better, and the operator has to reach this one.
        """
        if self.steps.incoming:  # or a rolling restart would go on before they have moved
            return False
        return self.is_settled and all(
            assignment.was_recovered or self._needs_operator(number)
            for number, assignment in self._assignments.items()
        )

    def get(self, number: int) -> OwnedPartition:
        """Return an active partition; raise `PartitionNotHeldError` for any other."""
        partition = self._owned.get(number)
        if partition is None or partition.phase is not Phase.ACTIVE:
            raise not_active(number)
        return partition

    async def confirm_membership(self) -> None:
        """See `Confirm`."""
        await self._membership.confirm()

    def cursors(self, origin: str) -> dict[int, int]:
        """Return the next offset wanted of an origin's log, for each active partition."""
        return {number: owned.replicas.cursor(origin) for number, owned in self.active.items()}

    def add_transfer_listener(self, listener: Callable[[int], None]) -> None:
        """Call a function with each partition whose state transfer has become durable."""
        self.context.on_transferred.append(listener)

    async def apply(
        self,
        topic: str,
        number: int,
        records: Sequence[LogRecord],
        fetched_s: float = math.inf,
        gap_from: int | None = None,
    ) -> None:
        """Hand a batch to its partition, or leave it to the partition's recovery."""
        partition = self._owned.get(number)
        if partition is not None and partition.phase is not Phase.RECOVERING:
            await partition.apply(topic, records, fetched_s, gap_from)
        elif records:
            ends = self._delivered[number]
            ends[topic] = max(ends[topic], records[-1].offset + 1)

    def assign(self, numbers: Collection[int], confirm: Confirm | None = None) -> None:
        """Follow a rebalance: revoke the partitions that are gone, and recover the new ones."""
        if self.is_leaving:
            return
        gone, kept = self.assigned.difference(numbers), self.assigned.intersection(numbers)
        new = set(numbers) - kept
        self._membership = GroupMembership(confirm)
        log.info("partitions.assigned", kept=sorted(kept), gone=sorted(gone), new=sorted(new))
        self._revoke(gone)
        for number in new:
            assignment = self._assignments[number] = _Assignment()
            run = self._run(number, assignment, self._tasks.get(number))
            self._tasks[number] = asyncio.ensure_future(run)
        self._announce_active()  # the others may have waited only for those that are gone

    def give_up(self, numbers: frozenset[int]) -> None:
        """Revoke partitions that another node has taken over without our noticing."""
        self._revoke(numbers & self.assigned)
        self._announce_active()

    async def recover(self, number: int) -> None:
        """Fence a partition's previous owner and recover it; a failure leaves it closed."""
        began_s, region = time.monotonic(), self.view.region
        assignment = self._assignments.get(number, _Assignment())
        written = [(SNAPSHOTS, number), (STATE, number)]
        async with assignment.until_revoked(number):
            preloaded = await self.preloads.take(number)
        await self._check_shared_transactions(number)
        writer = await self.context.log.open_writer_of(writer_name(region, number), written)
        try:
            if preloaded is not None and not await preloaded.catch_up():
                log.info("preload.outdated", partition=number)
                preloaded = None
            async with assignment.until_revoked(number):
                await self.context.transactions.take_over(number)
        except BaseException:
            await writer.close()
            raise
        partition = OwnedPartition(number, self.context, writer, self._on_lost, preloaded)
        self._owned[number] = partition
        try:
            async with assignment.until_revoked(number):
                cost = await partition.recover(self._delivered[number])
        except BaseException:
            self._keep_for_reads(number, assignment)
            await self.release(number)
            raise
        assignment.lost = None
        self.view.progress.happened()
        self.log_id = partition.log_id(region)
        self.recovery_costs[number] = cost | {"seconds": round(time.monotonic() - began_s, 3)}
        log.info("restored", partition=number, **self.recovery_costs[number])

    async def release(self, number: int) -> None:
        """Forget a partition and close it."""
        if partition := self._owned.pop(number, None):
            self.context.transactions.release(number)
            self.view.progress.happened()  # readers that wait for it go to its next owner
            await partition.close()

    def report_trouble(self, number: int, error: DwcpError) -> None:
        """Log a partition's trouble once, and let the others go on without it."""
        if str(self.troubles.get(number)) != str(error):
            log.error("partition.trouble", partition=number, reason=error.reason, text=str(error))
        self.troubles[number] = error
        if assignment := self._assignments.get(number):
            assignment.is_settled = True
        self._announce_active()

    async def hand_over(self) -> None:
        """Before an orderly stop, write last snapshots, so that successors replay nothing."""
        self.is_leaving = True
        self._announce(frozenset())
        # Concurrently, because the time to stop is limited.
        await asyncio.gather(*map(write_last_snapshot, self.to_snapshot.values()))

    async def close(self) -> None:
        """Revoke all partitions, and wait up to `CLOSE_S` for them to close."""
        self.is_leaving = True
        self._revoke(self.assigned)
        self.preloads.keep_only(())
        tasks = list(self._tasks.values())
        if tasks:
            await asyncio.wait(tasks, timeout=CLOSE_S)
        for task in tasks:
            task.cancel()
        await asyncio.gather(*tasks, return_exceptions=True)
        await self.context.transactions.close()

    async def _check_shared_transactions(self, number: int) -> None:
        """A recovery would wait for an undecided one, and keep the node from becoming ready."""
        id_prefix = shared_id_prefix(self.view.region)
        undecided = []
        # It asks every broker, and the partition may not need one that has failed.
        with contextlib.suppress(LogError, TimeoutError):
            async with asyncio.timeout(UNDECIDED_S):
                partitions = [(STATE, number)]
                undecided = await self.context.log.undecided_transactions(partitions, id_prefix)
        if undecided:
            raise undecided[0].error()

    def _needs_operator(self, number: int) -> bool:
        return isinstance(self.troubles.get(number), LogTroubleError | UndecidedTransactionError)

    def _keep_for_reads(self, number: int, assignment: _Assignment) -> None:
        """Keep a partition that is about to be closed, unless its log may contradict it."""
        partition = self._owned.get(number)
        if assignment.is_revoked or self._needs_operator(number):
            assignment.lost = None
        elif partition is not None and partition.phase is not Phase.RECOVERING:
            assignment.lost = partition

    def _revoke(self, numbers: frozenset[int]) -> None:
        for number in numbers:
            self.troubles.pop(number, None)  # its next owner reports what remains of it
            self._assignments.pop(number).revoke()
        self._announce(self.announced - numbers)

    async def _run(
        self, number: int, assignment: _Assignment, previous: "asyncio.Task[None] | None"
    ) -> None:
        """Keep a partition active until it is revoked."""
        with in_module("state"), vital(self._fail):
            if previous is not None:  # it was revoked a moment ago, and may still be closing
                await asyncio.wait({previous})
            while not assignment.is_revoked:
                assignment.interrupted.clear()
                await self._own(number, assignment)
                self._keep_for_reads(number, assignment)
                await self.release(number)
                if not assignment.is_revoked:
                    assignment.interrupted.clear()
                delay_s = TROUBLE_S if self._needs_operator(number) else RETRY_S
                await wait_for_event(assignment.interrupted, delay_s)

    async def _own(self, number: int, assignment: _Assignment) -> None:
        """Recover a partition, and return when that fails or it is lost or revoked."""
        try:
            async with self._recoveries:
                if not assignment.is_revoked:
                    await self._membership.require()
                if not assignment.is_revoked:
                    await self.recover(number)
        except DwcpError as error:
            self._membership.note_failure(error)
            if not assignment.is_revoked:
                self.report_trouble(number, error)
            return
        if not assignment.is_revoked:
            if not assignment.interrupted.is_set():  # else it was lost again while it recovered
                self.troubles.pop(number, None)
            assignment.was_recovered = True
            assignment.is_settled = True
            self._announce_active()
            await assignment.interrupted.wait()
        if not assignment.is_revoked:
            self._announce(self.announced - {number})

    def _on_lost(self, number: int, error: DwcpError) -> None:
        self._membership.doubt()
        if not self.is_leaving and (assignment := self._assignments.get(number)):
            self.troubles[number] = error
            assignment.interrupted.set()

    def _announce_active(self) -> None:
        if self.is_settled and not self.is_leaving:
            self._announce(self.assigned.intersection(self.active))
            self.has_served |= bool(self.announced) and self.is_ready

    def _announce(self, numbers: frozenset[int]) -> None:
        if numbers != self.announced:
            self.announced = numbers
            self._on_moved()


async def write_last_snapshot(partition: OwnedPartition) -> None:
    """Write a snapshot for a partition's successor, if Kafka allows."""
    try:
        await partition.snapshot()
    except LogError as error:  # the successor replays a little more
        log.warning("snapshot.failed", partition=partition.number, error=str(error))


class _Readable(Mapping[int, PartitionState]):
    """The state of each recovered partition, or else of the one that its assignment has lost."""

    def __init__(
        self, owned: Mapping[int, OwnedPartition], assignments: Mapping[int, _Assignment]
    ) -> None:
        self._owned = owned
        self._assignments = assignments

    def __getitem__(self, number: int) -> PartitionState:
        partition = self._owned.get(number)
        if partition is None or partition.phase is Phase.RECOVERING:
            partition = self._assignments[number].lost
        if partition is None:
            raise KeyError(number)
        return partition.state

    def __iter__(self) -> Iterator[int]:
        return (n for n in dict.fromkeys([*self._owned, *self._assignments]) if n in self)

    def __len__(self) -> int:
        return sum(1 for _ in self)
