"""The stored positions of mirrored partitions, and who may change them.

The position of partition q of a mirrored topic is stored in partition q modulo the partition count
of `dwcp.mirror`, its slot, in the same transaction as the records. A node has one transactional
writer for each source region, however many topics and slots there are.

Partitions are dealt to the nodes in turn (`TopicOrder`), so several nodes write to one slot. A
writer begins with a claim in the slot, which fences all earlier writers except those of the same
group generation: their partitions are other ones. A writer without a share, as in release 0.1.0,
owns the whole slot; it fences all others and is fenced by any. A node that was fenced claims no
slot until its consumer group has confirmed its assignment (`Membership`).

Each slot is claimed and read on its own, so one that is unavailable holds up no other.
"""

import asyncio
import contextlib
from collections.abc import Awaitable, Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Final, NoReturn, TypeVar

import structlog

from connectors.log import Append, AtomicWriter, Log, LogRecord, NewRecord, TopicPartition, Written
from connectors.records import records_until
from schemas.errors import LogError, LogUnavailableError
from streams import topics
from streams.kafka_access import group_of
from streams.mirror.model.timing import now_s
from streams.mirror.positions.offset_map import OffsetMap, Span
from streams.mirror.positions.records import Position, claim_key
from streams.mirror.positions.shared_writer import SharedWriter
from streams.mirror.positions.slot_contents import Change, SlotContents, Stored
from streams.mirror.rules.rules import Rules
from streams.mirror.sharing.roster import Roster
from streams.mirror.sharing.selection import Selection
from streams.mirror.sharing.topic_order import TopicOrder
from streams.ownership.assignment import Assignment, Share
from streams.ownership.io.membership import Membership
from streams.settings_topic import SettingsView

__all__ = ["Position", "Slot", "Slots", "Stored"]

log = structlog.get_logger(__name__)

REFRESH_S: Final = 2.0  # between looks for topics that other nodes have registered

_T = TypeVar("_T")


class Slot:
    """One slot and one source region.

    Args:
        log_: The region's log.
        region: Our region; `source` is the other one.
        number: Its partition of `dwcp.mirror`.
        share: This node's, if other nodes write to the slot too.
        shared: The writer of the node's other slots; without it, the slot has its own.

    Attributes:
        contents: Known after `open`, and current for our partitions only.
        transaction: The last one that it took part in.
        openings: How many times it has been claimed and read.
        is_revoked: The assignment has changed; it does not open again.
        predecessors: This node's slots of earlier assignments, until `open` has closed them.
    """

    def __init__(
        self,
        log_: Log,
        region: str,
        source: str,
        number: int,
        share: Share | None = None,
        *,
        shared: SharedWriter | None = None,
    ) -> None:
        self.source = source
        self.number = number
        self.contents = SlotContents(source)
        self.transaction: asyncio.Future[Any] | None = None
        self.openings = 0
        self.is_revoked = False
        self.predecessors: Sequence[Slot] = ()
        self._log = log_
        self._name = writer_id(region, source, number, share)
        self.shared = shared or SharedWriter(log_, self._name)
        # Release 0.1.0, and a node that held other slots than we do, wrote under this slot's id.
        self._must_fence = share is None and self._name != self.shared.transactional_id
        self._generation = b"" if share is None else share.generation.encode()
        self._writer: AtomicWriter | None = None
        self._opening = asyncio.Lock()

    @property
    def is_open(self) -> bool:
        """Whether it has a writer, so that `positions` can be trusted."""
        return self._writer is not None and self._writer is self.shared.current

    @property
    def writer(self) -> AtomicWriter:
        """The writer that holds its claim; raises `LogUnavailableError` unless it is open."""
        if self._writer is None or not self.is_open:
            raise LogUnavailableError(f"{self._name} was closed")
        return self._writer

    @property
    def positions(self) -> dict[TopicPartition, Position]:
        """What has been copied."""
        return self.contents.positions

    @property
    def has_due_maps(self) -> bool:
        """Whether a commit would save an offset map."""
        return bool(self.contents.due_maps(now_s()))

    async def open(self) -> None:
        """Fence the slot's earlier writers and read its positions, unless it is open.

        Raises:
            LogError: Kafka does not let us, or is not there; or the node was fenced, and its group
                has not confirmed it since.
        """
        if not (self.is_open or self.is_revoked):  # before the lock: `close` does not wait for it
            await self.shared.membership.require()
        async with self._opening:
            await self._settle()
            if self.is_revoked:
                raise LogUnavailableError(f"{self._name} was revoked by a rebalance")
            if self.is_open:
                return
            await asyncio.gather(*map(Slot.close, self.predecessors))
            self.predecessors = ()
            if self._must_fence:
                await self.shared.fence(self._name)
                self._must_fence = False
            self._writer = None
            writer = await self.shared.take(self)
            try:
                await self._read_positions(writer)
            except BaseException:
                await self.shared.release(self)
                raise
            self._writer = writer
            self.openings += 1

    def unchecked(self, targets: Sequence[TopicPartition]) -> set[TopicPartition]:
        """Return the mirror partitions for which `check` is needed before a commit."""
        writer = self._writer
        if writer is None or not writer.is_writable(topics.MIRROR, self.number):
            return {*targets}
        return {target for target in targets if not writer.is_writable(*target)}

    async def check(self, copy: str, partition: int, wanted_bytes: int = 0) -> int:
        """See `AtomicWriter.check_partition`; `open` again after an error."""
        writer = self.writer
        async with self.shared.watching(writer):  # a new writer also finds brokers that have moved
            await writer.check_partition(topics.MIRROR, self.number)
        return await writer.check_partition(copy, partition, wanted_bytes)

    def map(self, tp: TopicPartition) -> OffsetMap:
        """Return where the records of a partition stand in its copy.

        After a kill, what was copied in the last `MAP_S` or so is not in it.
        """
        return self.contents.maps.get(tp) or OffsetMap()

    async def ranges(
        self, tp: TopicPartition, copy: str, count: int
    ) -> list[tuple[int, int, int, int]]:
        """Return about so many ranges that hold the same records, as the fields of a `Hole`.

        The last range extends to the committed position, because a kill or a failed transaction
        loses the end of the offset map. If no transaction is in flight, it extends to the end of
        the mirror partition, so that other producers' records are compared too.

        Raises:
            LogError: Kafka is away, or the copy is gone.
        """
        ranges, transaction = self.map(tp).ranges(count), self.transaction
        if not ranges:
            return ranges
        position = self.positions[tp]
        from_offset, to_offset, target_from, target_to = ranges[-1]
        if position.target_end is not None and position.target_end.offset >= target_to:
            ranges[-1] = (from_offset, position.offset, target_from, position.target_end.offset)
        lacks_end = position.target_end is None and to_offset < position.offset  # 0.1.0 stored none
        if self._is_writing and not lacks_end:
            return ranges
        end = (await self._log.end_offsets(copy, [tp[1]]))[tp[1]]
        if lacks_end:  # a transaction that wrote to this partition would store its end
            await self._settle()
            if self.positions[tp].target_end is not None:
                return await self.ranges(tp, copy, count)
        if self.is_open and (lacks_end or self.transaction is transaction):
            ranges[-1] = (from_offset, position.offset, target_from, end)
        return ranges

    async def commit(self, stored: Sequence[Stored]) -> list[Written]:
        """Append what fits one transaction, with the positions reached; one result for each item.

        Goes on when the caller is cancelled; `open` waits for that.

        Raises:
            LogError: Something may have been written: `open` again and look at the positions.
        """
        written = await commit_together({self: stored})
        return [written[item.tp] for item in stored]

    async def close(self) -> None:
        """Finish what is under way and let go of the writer."""
        async with self._opening:  # what is being opened is closed, too
            await self._settle()
            try:
                if self.is_open and (maps := self.contents.last_records()):
                    writer, self._writer = self.writer, None
                    async with self.shared.watching(writer):
                        await writer.append_all([Append(topics.MIRROR, self.number, maps)])
            except LogError as error:  # another node has the slot, or Kafka is away
                log.info("mirror.offsets_not_saved", slot=self._name, error=str(error))
            finally:
                self._writer = None
                await self.shared.release(self)

    async def begin(self, stored: Sequence[Stored]) -> Change:
        """Return the slot's part of a transaction; raises LogError."""
        change = self.contents.begin(stored, now_s())
        # Where no record is written yet, the next one will follow what the copy holds already.
        empty = {
            (item.target, item.tp[1]): item
            for item in stored
            if item.tp in change.new_maps and not item.batches
        }
        ends = await self._log.partition_offsets([*empty]) if empty else {}
        for target, bounds in ends.items():
            if isinstance(bounds, LogError):
                raise bounds
            offset = empty[target].position.offset
            span = Span(offset, offset, bounds.last_stable_offset, 0)
            change.new_maps[empty[target].tp].add(span)
        return change

    @property
    def _is_writing(self) -> bool:
        return self.transaction is not None and not self.transaction.done()

    async def _settle(self) -> None:
        """Wait for the transaction in flight, whose caller may be gone."""
        while self.transaction is not None and self._is_writing:
            await asyncio.wait({self.transaction})

    async def _read_positions(self, writer: AtomicWriter) -> None:
        """Read all that our predecessors wrote: all that stands before our claim.

        The end that Kafka tells is not enough. It may lie before an open transaction of another
        region's writer, or come from a broker that was paused and does not know its successor.
        """
        await writer.check_partition(topics.MIRROR, self.number)  # the other slots keep the writer
        await self.shared.membership.require()  # another source's writer may be fenced by now
        offset = await _finishing(self._claim(writer), [self])
        starts = await self._log.start_offsets(topics.MIRROR, [self.number])
        newest: dict[bytes | None, LogRecord] = {}
        ends = {self.number: offset + 1}
        async for _, record in records_until(self._log, topics.MIRROR, starts, ends):
            if record.value:
                newest[record.key] = record
        self.contents = SlotContents(self.source, newest.values())

    async def _claim(self, writer: AtomicWriter) -> int:
        async with self.shared.watching(writer):
            key = claim_key(self.source)
            return await writer.claim(topics.MIRROR, self.number, key, self._generation)


async def commit_together(stored: Mapping[Slot, Sequence[Stored]]) -> dict[TopicPartition, Written]:
    """As `Slot.commit`, in one transaction for several slots that share a writer."""
    return await _finishing(_commit(stored), stored)


async def _commit(stored: Mapping[Slot, Sequence[Stored]]) -> dict[TopicPartition, Written]:
    """Write batches, then positions and due maps, commit, and only then update our own view."""
    changes = {slot: await slot.begin(items) for slot, items in stored.items()}
    results = {item.tp: Written([], [], []) for items in stored.values() for item in items}
    appends = {
        tp: Append(target, tp[1], batches=batches, topic_id=position.target_id)
        for items in stored.values()
        for tp, target, batches, position in items
        if batches
    }

    def checkpoint(written: list[Written]) -> list[list[NewRecord]]:
        results.update(zip(appends, written, strict=True))
        return [slot.contents.checkpoint(change, results) for slot, change in changes.items()]

    ((shared, writer),) = {(slot.shared, slot.writer) for slot in stored}
    slot_tps = [(topics.MIRROR, slot.number) for slot in stored]
    async with shared.watching(writer):
        await writer.append_some([*appends.values()], slot_tps, checkpoint)
    for slot, change in changes.items():
        slot.contents.note_commit(change, results, now_s())
    return results


async def _finishing(transaction: Awaitable[_T], slots: Iterable[Slot]) -> _T:
    """Let a transaction go on if its caller is cancelled, so that its outcome is noticed."""
    task = asyncio.ensure_future(transaction)
    task.add_done_callback(lambda _: task.cancelled() or task.exception())
    for slot in slots:
        slot.transaction = task
    return await asyncio.shield(task)


def writer_id(region: str, source: str, number: int, share: Share | None) -> str:
    """Return the id of a writer whose first slot has this number."""
    name = f"{group_of(region)}-mirror-{source}-{number}"
    return f"{name}_{share.number}" if share is not None and share.number else name


class Slots:
    """Which partitions a node copies, and the slots that it writes them with.

    Args:
        log_: The region's log.
        region: Our region.
        count: Partitions of `dwcp.mirror`.
        selection: What the node's file selects; `rules` has those of commands, too.

    Attributes:
        roster: What the files of the nodes that share the work select.
        held: Numbers of the node's state partitions. Until `assign`, it owns everything.
    """

    def __init__(
        self,
        log_: Log,
        region: str,
        count: int = 1,
        selection: Selection | None = None,
        rules: Rules | None = None,
        view: SettingsView | None = None,
    ) -> None:
        self._view = view = view or SettingsView(log_)
        self._roster_of = partial(
            Roster, log_, view, selection or Selection((), {}), rules or Rules()
        )
        self.roster = self._roster_of()
        self.count = count
        self.held = frozenset(range(count))
        self._log = log_
        self._region = region
        self._share: Share | None = None
        self._membership = Membership()
        self._order = TopicOrder(view)
        self._slots: dict[tuple[str, int], Slot] = {}
        self._writers: dict[str, SharedWriter] = {}  # by source region
        self._revoked: list[Slot] = []
        self._assigned = asyncio.Event()

    @property
    def is_leader(self) -> bool:
        """True on exactly one of the region's nodes that run the mirror."""
        return 0 in self.held if self._share is None else self._share.number == 0

    @property
    def share(self) -> Share | None:
        """This node's part of the work; None if it is alone, or work follows the slots."""
        return self._share if self._is_shared else None

    @property
    def _is_shared(self) -> bool:
        return self._share is not None and self._share.total > 1

    def assign(self, assignment: Assignment) -> None:
        """Follow a rebalance: all slots are revoked, and positions must be read again."""
        self.held, self._share = assignment.partitions, assignment.share
        self._membership = Membership(assignment.confirm)
        self._order = TopicOrder(self._view)  # counts anew, as a node that has just joined does
        self.roster = self._roster_of(assignment.colleagues if self._is_shared else ())
        for slot in self._slots.values():
            slot.is_revoked = True
        self._revoked += self._slots.values()
        self._slots, self._writers = {}, {}
        self._assigned.set()

    async def register(self, source: str, partition_counts: Mapping[str, int]) -> None:
        """Settle who owns these topics' partitions. Needed before copying, after each `assign`.

        Raises:
            LogError: Kafka is unavailable.
        """
        order = None
        while self._is_shared and order is not self._order:
            order = self._order
            await self.roster.load()
            await order.register(source, partition_counts)

    async def refresh(self) -> None:
        """Bring `owns` up to date without registering anything; raises LogError."""
        if self._is_shared:
            await self._order.refresh()
            await self.roster.load()

    def owns(self, source: str, topic: str, partition: int) -> bool:
        """Tell whether this node copies a partition.

        A topic that nobody has registered has owners too, who answer for its stored positions
        while its region is unreachable.
        """
        if self._share is None:
            return self.number(partition) in self.held
        number = self._order.first_numbers.get((source, topic), 0) + partition
        if self.roster.is_uniform:
            return number % self._share.total == self._share.number
        return self.roster.copiers(source, topic).owner(number) == self._share.number

    def number(self, partition: int) -> int:
        """Return the number of the slot that stores a partition's position."""
        return partition % self.count

    def of(self, source: str, partition: int) -> Slot:
        """Return the slot of a partition, open or not."""
        return self.get(source, self.number(partition))

    def get(self, source: str, number: int) -> Slot:
        """Return a slot by its number, open or not."""
        if (source, number) not in self._slots:
            if source not in self._writers:
                first = 0 if self._share is not None else min(self.held, default=number)
                name = writer_id(self._region, source, first, self.share)
                self._writers[source] = SharedWriter(self._log, name, self._membership)
            slot = self._slots[source, number] = Slot(
                self._log, self._region, source, number, self.share, shared=self._writers[source]
            )
            slot.predecessors = [old for old in self._revoked if old.source == source]
        return self._slots[source, number]

    async def run(self) -> NoReturn:
        """Close revoked slots and follow other nodes' topics; closes all slots when cancelled."""
        try:
            while True:
                self._assigned.clear()
                revoked = [*self._revoked]
                results = await asyncio.gather(
                    self.refresh(), *map(Slot.close, revoked), return_exceptions=True
                )
                del self._revoked[: len(revoked)]
                for error in filter(None, results):
                    if not isinstance(error, LogError):
                        raise error
                    log.warning("mirror.assignment_delayed", error=str(error))
                with contextlib.suppress(TimeoutError):
                    async with asyncio.timeout(REFRESH_S):
                        await self._assigned.wait()
        finally:
            await asyncio.gather(*map(Slot.close, (*self._revoked, *self._slots.values())))
