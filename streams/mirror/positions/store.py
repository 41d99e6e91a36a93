"""Reads, claims and commits the positions of one source region. See the package's invariants.

A node has one transactional writer for each source region, however many topics and slots there
are. Each slot is claimed and read on its own, so one that is unavailable holds up no other.

A partition that fails within a transaction blocks the transactional id until it is back. The next
writer then has a spare id.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from typing import Any, Final, NoReturn, TypeVar

import structlog

from connectors.errors import NoTransactionsError, UndecidedTransactionError
from connectors.log import Append, AtomicWriter, Log, NewRecord, TopicPartition, Written
from connectors.retries import Retries
from connectors.timing import now_s, shielded
from schemas.errors import LogError, LogUnavailableError, WriterFencedError
from streams import topics
from streams.mirror.model.origin import Origin
from streams.mirror.positions.hanging import end_hanging_in_slot, past_hanging
from streams.mirror.positions.offset_map import OffsetMap, Span
from streams.mirror.positions.reader import SlotReader
from streams.mirror.positions.records import claim_key
from streams.mirror.positions.slot_contents import Change, PendingWrite, SlotContents
from streams.mirror.sharing.workload import Duty, Workload
from streams.ownership.assignment import Confirm
from streams.ownership.io.membership import GroupMembership
from streams.security.kafka_access import group_of

log = structlog.get_logger(__name__)

SPARE_IDS: Final = 7  # transactional ids beside the first one
_REMEDY: Final = (
    "to write at least once instead, give the rule `--no-transactions` (`transactions: false`), or "
    "set `dwcp.topics.without.transactions = .*` in MirrorMaker's file"
)

_T = TypeVar("_T")


class PositionStore:
    """For one source region, during one assignment. All coroutines raise `LogError`.

    Args:
        log_: The region's log.
        region: Our region; `source` is the other one.
        duty: Names the writer and its claims.
        membership: Hears of the writer's failures, and must hold before it fences anybody.
        predecessors: This node's stores of earlier assignments. They save their offset maps before
            our first claim fences them.
        wants_transactions: Whether a rule of the source does.

    Attributes:
        contents: By slot, since its last claim. Current for our partitions while it is `claimed`.
        transactions: By slot, the last one that it took part in.
        is_revoked: The assignment has changed; it claims no more.
        refusal: Why its writer has no transactions although it wants them.
    """

    def __init__(  # noqa: PLR0913 - the last three are optional
        self,
        log_: Log,
        region: str,
        source: str,
        duty: Duty,
        *,
        membership: GroupMembership | None = None,
        predecessors: Sequence["PositionStore"] = (),
        wants_transactions: bool = True,
    ) -> None:
        self.source = source
        self.duty = duty
        self.contents = [SlotContents(source) for _ in range(duty.slot_count)]
        self.transactions: dict[int, asyncio.Future[Any]] = {}
        self.is_revoked = False
        self.wants_transactions = wants_transactions
        self.refusal: NoTransactionsError | None = None
        self._log = log_
        self._region = region
        self._id_prefix = f"{group_of(region)}-mirror-{source}-"
        self._membership = membership or GroupMembership()
        self._predecessors = predecessors
        self._unfenced = duty.slot_writers()
        self._claiming = [asyncio.Lock() for _ in self.contents]
        self._opening = asyncio.Lock()  # two writers of ours would fence each other
        self._writer: AtomicWriter | None = None
        self._users: set[int] = set()  # the slots that `_writer` has claimed, or is claiming
        self._claimed: set[int] = set()

    def claimed(self, slot: int) -> SlotContents | None:
        """Return a slot's contents if a commit may continue them. Each claim makes new ones."""
        return self.contents[slot] if slot in self._claimed and not self.is_revoked else None

    def slow_bytes_per_s(self) -> int | None:
        """See `AtomicWriter`."""
        return None if self._writer is None else self._writer.slow_bytes_per_s()

    def offset_map(self, tp: TopicPartition) -> OffsetMap:
        """See `SlotContents.map`."""
        return self.contents[self.duty.slot_of(tp[1])].map(tp)

    async def read(self, slot: int | None = None, end: int | None = None) -> SlotContents:
        """Return what all nodes have committed to a slot, or to all; it fences nobody."""
        return SlotContents(self.source, await SlotReader(self._log).read(slot, end))

    async def claim(self, slot: int) -> SlotContents:
        """Await a slot's transaction; then, unless it is claimed, fence its writers and read it."""
        if not (slot in self._claimed or self.is_revoked):
            await self._membership.require()  # before the lock: `release` does not wait for it
        async with self._claiming[slot]:
            await self.await_transaction(slot)
            if self.is_revoked:
                raise LogUnavailableError(f"{self._id_prefix}{slot} was revoked by a rebalance")
            if slot in self._claimed:
                return self.contents[slot]
            await asyncio.gather(*map(PositionStore.release_all, self._predecessors))
            self._predecessors = ()
            if slot in self._unfenced:
                await self.fence(self._unfenced[slot])
                del self._unfenced[slot]
            async with self._opening:
                writer = self._writer = self._writer or await self._open_writer(self.duty.writer)
                self._users.add(slot)
            try:
                await writer.check_partition(topics.MIRROR, slot)  # the other slots keep the writer
                await self._membership.require()  # another source's writer may be fenced by now
                offset = await self._shielded(self._claim(writer, slot), [slot])
                read = self.read(slot, offset + 1)
                self.contents[slot] = await past_hanging(self._log, self._region, slot, read)
            except BaseException:
                await self._leave_writer(slot)
                raise
            if writer is self._writer:
                self._claimed.add(slot)
            return self.contents[slot]

    def unchecked(self, slot: int, targets: Iterable[TopicPartition]) -> list[TopicPartition]:
        """Return those of a slot's mirror partitions that need a `check` before a commit."""
        writer = self._writer
        if writer is None or not writer.is_writable(topics.MIRROR, slot):
            return [*targets]
        return [target for target in targets if not writer.is_writable(*target)]

    async def check(self, slot: int, target: TopicPartition) -> None:
        """See `AtomicWriter.check_partition`. If the slot is at fault, it is claimed no more."""
        writer = self._writer_of([slot])
        async with self._watching(writer):  # a new writer also finds brokers that have moved
            await writer.check_partition(topics.MIRROR, slot)
        await writer.check_partition(*target)

    async def commit(self, writes: Iterable[PendingWrite]) -> dict[TopicPartition, Written]:
        """Append what fits one transaction, with the positions reached and the maps that are due.

        After an error something may have been written: `claim` again and look at the positions.
        """
        time_s = now_s()
        by_slot: dict[int, list[PendingWrite]] = {
            slot: [] for slot in sorted(self._claimed) if self.contents[slot].due_maps(time_s)
        }
        for write in writes:
            by_slot.setdefault(self.duty.slot_of(write.tp[1]), []).append(write)
        return await self._shielded(self._transact(by_slot), by_slot) if by_slot else {}

    async def await_transaction(self, slot: int) -> None:
        """Wait for the transaction in flight, whose caller may be gone."""
        while slot in self.transactions and not self.transactions[slot].done():
            await asyncio.wait({self.transactions[slot]})

    async def release(self, slot: int) -> None:
        """Await a slot's transaction, save its offset maps, and give up its claim."""
        async with self._claiming[slot]:  # a claim in flight is given up too
            await self.await_transaction(slot)
            try:
                if slot in self._claimed and (maps := self.contents[slot].last_records()):
                    writer = self._writer_of([slot])
                    self._claimed.remove(slot)
                    async with self._watching(writer):
                        await writer.append_all([Append(topics.MIRROR, slot, maps)])
            except WriterFencedError:  # another node has the slot
                log.info("mirror.offsets_not_saved", source=self.source, slot=slot)
            except LogError as error:
                retries = Retries("mirror.offsets_not_saved", is_optional=True, source=self.source)
                retries.note_occasion(error)
            finally:
                await self._leave_writer(slot)

    async def release_all(self) -> None:
        """Release each slot, and with the last one the writer."""
        await asyncio.gather(*map(self.release, range(self.duty.slot_count)))

    async def fence(self, writer: str) -> None:
        """Abort the open transaction of another `Duty.writer`, and refuse its late requests."""
        await (await self._open_writer(writer)).close()

    async def _claim(self, writer: AtomicWriter, slot: int) -> int:
        try:
            async with self._watching(writer):
                key = claim_key(self.source)
                return await writer.claim(topics.MIRROR, slot, key, self.duty.generation)
        except UndecidedTransactionError as error:
            await end_hanging_in_slot(self._log, self._region, slot)
            raise LogUnavailableError(f"{topics.MIRROR}/{slot} had lost a marker") from error

    async def _transact(
        self, by_slot: Mapping[int, Sequence[PendingWrite]]
    ) -> dict[TopicPartition, Written]:
        """Write batches, then positions and due maps, commit, and only then update `contents`."""
        changes = {slot: self.contents[slot].begin(by_slot[slot], now_s()) for slot in by_slot}
        await self._begin_empty_maps(changes.values())
        results: dict[TopicPartition, Written] = {}
        appends: dict[TopicPartition, Append] = {}
        for writes in by_slot.values():
            for tp, target, batches, position, is_transactional, _ in writes:
                if batches:
                    topic_id = position.target_id
                    appends[tp] = Append(target, tp[1], (), batches, topic_id, is_transactional)
                else:
                    results[tp] = Written([], [], [])

        def checkpoint(written: list[Written]) -> list[list[NewRecord]]:
            results.update(zip(appends, written, strict=True))
            return [self.contents[slot].checkpoint(changes[slot], results) for slot in changes]

        writer, slot_tps = self._writer_of(by_slot), [(topics.MIRROR, slot) for slot in by_slot]
        async with self._watching(writer):
            await writer.append_some([*appends.values()], slot_tps, checkpoint)
        for slot, change in changes.items():
            self.contents[slot].note_commit(change, results, now_s())
        return results

    async def _begin_empty_maps(self, changes: Iterable[Change]) -> None:
        """Where no record is written yet, the next will follow what the mirror partition holds."""
        empty = {
            (write.target, write.tp[1]): (change.new_maps[write.tp], write.position)
            for change in changes
            for write in change.writes
            if write.tp in change.new_maps and not write.batches
        }
        bounds = await self._log.partition_offsets([*empty]) if empty else {}
        for target, offsets in bounds.items():
            if isinstance(offsets, LogError):
                raise offsets
            offset_map, position = empty[target]
            end = position.next_target
            end = offsets.last_stable_offset if end is None else end
            offset_map.add(Span(position.offset, position.offset, end, 0))

    async def _shielded(self, transaction: Awaitable[_T], slots: Iterable[int]) -> _T:
        """Let a transaction go on if its caller is cancelled, so that its outcome is noticed."""
        task = asyncio.ensure_future(transaction)
        task.add_done_callback(lambda _: task.cancelled() or task.exception())
        self.transactions |= dict.fromkeys(slots, task)
        return await shielded(task)

    async def _open_writer(self, writer: str) -> AtomicWriter:
        await self._membership.require()
        transactional_id = self._id_prefix + writer
        spares = (f"{transactional_id}.{number + 1}" for number in range(SPARE_IDS))
        if self.wants_transactions and self.refusal is None:
            try:
                return await self._log.open_writer(transactional_id, *spares)
            except NoTransactionsError as error:  # the rules that need none go on
                self.refusal = NoTransactionsError(error.cause, _REMEDY)
        return await self._log.open_unfenced_writer(transactional_id)

    def _writer_of(self, slots: Iterable[int]) -> AtomicWriter:
        if self._writer is None or not self._claimed.issuperset(slots):
            raise LogUnavailableError(f"{self._id_prefix}{self.duty.writer} was closed")
        return self._writer

    @contextlib.asynccontextmanager
    async def _watching(self, writer: AtomicWriter) -> AsyncIterator[None]:
        """End a writer, for all slots, if the block fails."""
        try:
            yield
        except LogError as error:
            self._membership.note_failure(error)
            await self._close(writer)
            raise

    async def _leave_writer(self, slot: int) -> None:
        self._claimed.discard(slot)
        self._users.discard(slot)
        if self._writer is not None and not self._users:
            await self._close(self._writer)

    async def _close(self, writer: AtomicWriter) -> None:
        if self._writer is writer:
            self._writer, self._users, self._claimed = None, set(), set()
        await writer.close()


class PositionStores:
    """A node's store for each source region, which is another one after each rebalance.

    `wants_transactions` is asked about a source region; see `follow_rules`.
    """

    def __init__(
        self,
        log_: Log,
        region: str,
        workload: Workload,
        wants_transactions: Callable[[str], bool] = lambda _: True,
    ) -> None:
        self._wants_transactions = wants_transactions
        self.membership = GroupMembership()
        self._log = log_
        self._region = region
        self._workload = workload
        self._current: dict[str, PositionStore] = {}
        self._revoked: list[PositionStore] = []
        self._rebalanced = asyncio.Event()

    def of(self, source: str) -> PositionStore:
        """Return the store of the present assignment."""
        if source not in self._current:
            self._current[source] = PositionStore(
                self._log,
                self._region,
                source,
                self._workload.duty,
                membership=self.membership,
                predecessors=[store for store in self._revoked if store.source == source],
                wants_transactions=self._wants_transactions(source),
            )
        return self._current[source]

    def revoke(self, confirm: Confirm | None) -> None:
        """Follow a rebalance: all positions must be read again. See `Assignment.confirm`."""
        self._replace([*self._current])
        self.membership = GroupMembership(confirm)

    def follow_rules(self) -> None:
        """Replace the stores that need the other kind of writer now."""
        self._replace(
            source
            for source, store in [*self._current.items()]
            if store.wants_transactions != self._wants_transactions(source)
        )

    def _replace(self, sources: Iterable[str]) -> None:
        for store in map(self._current.pop, sources):
            store.is_revoked = True
            self._revoked.append(store)
            self._rebalanced.set()

    async def look_up(self, origin: Origin, up_to: int | None) -> SlotContents:
        """Return the slot of any node's partition; see `Translator.copy`. Raises LogError."""
        store = self.of(origin.region)
        slot = store.duty.slot_of(origin.partition)
        if not self._workload.owns(*origin):
            return await store.read(slot)
        contents = store.claimed(slot)
        if contents is None or up_to is None or not contents.covers(origin[1:], up_to):
            return await store.claim(slot)
        return contents

    async def run(self) -> NoReturn:
        """Release the revoked stores, and all of them when cancelled."""
        try:
            while True:
                await self._rebalanced.wait()
                self._rebalanced.clear()
                revoked = [*self._revoked]
                releases = map(PositionStore.release_all, revoked)
                for error in filter(None, await asyncio.gather(*releases, return_exceptions=True)):
                    if not isinstance(error, LogError):
                        raise error
                    log.warning("mirror.assignment_delayed", error=str(error))
                del self._revoked[: len(revoked)]
        finally:
            stores = (*self._revoked, *self._current.values())
            await asyncio.gather(*map(PositionStore.release_all, stores))
