"""Writers and positions of copied partitions.

The position of partition q of a mirrored topic is stored in partition q modulo the partition count
of `dwcp.mirror`, its slot, in the same transaction as the records. A node has one transactional
writer for each source region and slot in which it has work, however many topics there are.

Partitions are dealt to the nodes in turn (`TopicOrder`), so several nodes write to one slot. A
writer begins with a claim in the slot, which fences all earlier writers except those of the same
group generation: their partitions are other ones. A writer without a share, as in release 0.1.0,
owns the whole slot; it fences all others and is fenced by any.

A partition that fails within a transaction blocks the writer's transactional id until it is back.
The slot then goes on with a spare id.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Mapping, Sequence
from typing import Final, NamedTuple, NoReturn

import structlog

from connectors.log import Append, AtomicWriter, Log, LogRecord, NewRecord, Written
from connectors.record_batch import read_header
from connectors.records import records_until
from schemas.errors import LogError, LogUnavailableError
from streams import topics
from streams.kafka_access import group_of
from streams.mirror.io.topic_order import TopicOrder
from streams.mirror.offsets import OffsetMap, Span, spans_of
from streams.mirror.positions import (
    Place,
    Position,
    claim_key,
    map_record,
    map_update,
    position_record,
    read_positions,
)
from streams.ownership.assignment import Assignment, Share

__all__ = ["Place", "Position", "Slot", "Slots", "Stored"]

log = structlog.get_logger(__name__)

MAP_S: Final = 10.0  # least time between two writes of a partition's offset map
SPARE_IDS: Final = 7  # transactional ids of a slot beside its first one
REFRESH_S: Final = 2.0  # between looks for topics that other nodes have registered


class Stored(NamedTuple):
    """Batches for one partition, and the position that they reach."""

    place: Place
    target: str
    batches: Sequence[bytes]
    position: Position


class Slot:
    """One slot and one source region.

    Args:
        log_: The region's log.
        region: Our region; `source` is the other one.
        number: Its partition of `dwcp.mirror`.
        share: This node's, if other nodes write to the slot too.

    Attributes:
        positions: What has been copied; known after `open`, and current for our partitions only.
        openings: How many writers it has opened.
        is_revoked: The assignment has changed; it does not open again.
        predecessor: This node's slot of the previous assignment, until `open` has closed it.
    """

    def __init__(
        self, log_: Log, region: str, source: str, number: int, share: Share | None = None
    ) -> None:
        self.positions: dict[Place, Position] = {}
        self.openings = 0
        self.is_revoked = False
        self.predecessor: Slot | None = None
        self._maps: dict[Place, OffsetMap] = {}
        self._maps_due: dict[Place, float] = {}  # of those that changed
        self._written: set[Place] = set()  # by this writer; the other maps may be outdated
        self._log = log_
        self._name = f"{group_of(region)}-mirror-{source}-{number}"
        if share is not None and share.number:
            self._name += f"_{share.number}"
        self._generation = b"" if share is None else share.generation.encode()
        self._source = source
        self._number = number
        self._writer: AtomicWriter | None = None
        self._committing: asyncio.Future[list[Written]] | None = None
        self._opening = asyncio.Lock()

    @property
    def is_open(self) -> bool:
        """Whether it has a writer, so that `positions` can be trusted."""
        return self._writer is not None

    async def open(self) -> None:
        """Fence the slot's earlier writers and read its positions, unless it is open.

        Raises:
            LogError: Kafka does not let us, or is not there.
        """
        async with self._opening:  # two writers of ours would shut each other out
            if self._committing is not None:  # of a session that ended meanwhile
                await asyncio.wait({self._committing})
            if self.is_revoked:
                raise LogUnavailableError(f"{self._name} was revoked by a rebalance")
            if self._writer is not None:
                return
            if self.predecessor is not None:
                await self.predecessor.close()
                self.predecessor = None
            spares = (f"{self._name}.{number + 1}" for number in range(SPARE_IDS))
            writer = await self._log.open_writer(self._name, *spares)
            try:
                await self._read_positions(writer)
            except BaseException:
                await writer.close()
                raise
            self._writer = writer
            self.openings += 1

    def unchecked(self, targets: Sequence[Place]) -> set[Place]:
        """Return the mirror partitions for which `check` is needed before a commit."""
        writer = self._writer
        if writer is None or not writer.is_writable(topics.MIRROR, self._number):
            return {*targets}
        return {target for target in targets if not writer.is_writable(*target)}

    async def check(self, copy: str, partition: int, wanted_bytes: int = 0) -> int:
        """See `AtomicWriter.check_partition`; `open` again after an error."""
        async with self._writing() as writer:  # a new writer also finds brokers that have moved
            await writer.check_partition(topics.MIRROR, self._number)
        return await writer.check_partition(copy, partition, wanted_bytes)

    def map(self, place: Place) -> OffsetMap:
        """Return where the records of a partition stand in its copy.

        After a kill, what was copied in the last `MAP_S` or so is not in it.
        """
        return self._maps.get(place) or OffsetMap()

    async def ranges(self, place: Place, copy: str, count: int) -> list[tuple[int, int, int, int]]:
        """Return about so many ranges that hold the same records, as the fields of a `Hole`.

        The last one goes on to the end of the copy, where others may have written, unless we are
        writing just now.

        Raises:
            LogError: Kafka is away, or the copy is gone.
        """
        found, last = self.map(place).ranges(count), self._committing
        if found and self._writer is not None and (last is None or last.done()):
            reached = self.positions[place].offset
            end = (await self._log.end_offsets(copy, [place[1]]))[place[1]]
            if self._committing is last:
                from_offset, _, target_from, _ = found[-1]
                found[-1] = (from_offset, reached, target_from, end)
        return found

    async def commit(self, stored: Sequence[Stored]) -> list[Written]:
        """Append what fits one transaction, with the positions reached; one result for each item.

        Goes on when the caller is cancelled; `open` waits for that.

        Raises:
            LogError: Something may have been written: `open` again and look at the positions.
        """
        self._committing = asyncio.ensure_future(self._commit(stored))
        self._committing.add_done_callback(lambda it: None if it.cancelled() else it.exception())
        return await asyncio.shield(self._committing)

    async def save_maps(self) -> None:
        """Save the offset maps that are due, where no commit does it because nothing comes.

        Raises:
            LogError: As `commit`.
        """
        if self._committing is not None:  # of a session that ended meanwhile
            await asyncio.wait({self._committing})
        now_s = asyncio.get_running_loop().time()
        if self._writer is not None and any(due_s <= now_s for due_s in self._maps_due.values()):
            await self.commit(())

    async def close(self) -> None:
        """Finish what is under way and let go of the writer."""
        async with self._opening:  # what is being opened is closed, too
            if self._committing is not None:
                await asyncio.wait({self._committing})
            writer, self._writer = self._writer, None
            if writer is None:
                return
            try:
                # Whole, so that release 0.1.0 finds them complete after a rollback.
                in_parts = {place for place in self._written if self._maps[place].increment_count}
                if maps := [*map(self._map_record, sorted(in_parts | self._maps_due.keys()))]:
                    await writer.append_all([self._append(maps)])
            except LogError as error:  # another node has the slot, or Kafka is away
                log.info("mirror.offsets_not_saved", slot=self._name, error=str(error))
            finally:
                await writer.close()

    @contextlib.asynccontextmanager
    async def _writing(self) -> AsyncIterator[AtomicWriter]:
        """Yield the writer, and give it up if it fails."""
        writer = self._writer
        if writer is None:
            raise LogUnavailableError(f"{self._name} was closed")
        try:
            yield writer
        except LogError:
            if self._writer is writer:
                self._writer = None
            await writer.close()
            raise

    async def _commit(self, stored: Sequence[Stored]) -> list[Written]:
        """Write batches, then positions and due maps, commit, and only then update our own view."""
        appends = {
            place: Append(target, place[1], batches=batches, topic_id=position.target_id)
            for place, target, batches, position in stored
            if batches
        }
        now_s = asyncio.get_running_loop().time()
        due_maps = [place for place, due_s in self._maps_due.items() if due_s <= now_s]
        new_maps = await self._begun(stored)
        results = {item.place: Written([], [], []) for item in stored}
        reached: dict[Place, Position] = {}

        def checkpoint(written: list[Written]) -> list[NewRecord]:
            results.update(zip(appends, written, strict=True))
            reached.update(
                {item.place: self._reached(item, results[item.place]) for item in stored}
            )
            positions = [position_record(self._source, *item) for item in reached.items()]
            return [*positions, *map(self._map_update, due_maps)]

        async with self._writing() as writer:
            await writer.append_some([*appends.values()], (topics.MIRROR, self._number), checkpoint)
        for place in due_maps:
            del self._maps_due[place]
            self._maps[place].note_saved()
        self._written.update(due_maps)
        self._maps |= new_maps
        self._maps_due |= dict.fromkeys(new_maps, now_s)
        for place in appends:
            map_ = self._maps[place] = self.map(place)
            written = results[place]
            # Where a copy begins is saved soon: what a kill takes from the end can be made up for.
            self._maps_due.setdefault(place, now_s + MAP_S if map_.spans else now_s)
            map_.add_transaction(spans_of(map(read_header, written.batches), written.offsets))
        self.positions |= reached
        return [*results.values()]

    @staticmethod
    def _reached(item: Stored, written: Written) -> Position:
        position = item.position._replace(target_end=written.end or item.position.target_end)
        if not written.rest:
            return position
        unwritten = read_header(written.rest[0])
        return position._replace(offset=unwritten.base_offset, leader_epoch=unwritten.leader_epoch)

    async def _begun(self, stored: Sequence[Stored]) -> dict[Place, OffsetMap]:
        """Return new maps for copies whose offsets mean other records from now on."""
        begun = [item for item in stored if _is_anew(self.positions.get(item.place), item.position)]
        maps = {item.place: OffsetMap() for item in begun}
        # Where no record is written yet, the next one will follow what the copy holds already.
        empty = {(item.target, item.place[1]): item for item in begun if not item.batches}
        for target, bounds in (
            await self._log.partition_offsets([*empty]) if empty else {}
        ).items():
            if isinstance(bounds, LogError):
                raise bounds
            offset = empty[target].position.offset
            maps[empty[target].place].add(Span(offset, offset, bounds.last_stable_offset, 0))
        return maps

    def _append(self, records: Sequence[NewRecord]) -> Append:
        return Append(topics.MIRROR, self._number, records)

    def _map_record(self, place: Place) -> NewRecord:
        return map_record(self._source, place, self.positions[place], self._maps[place])

    def _map_update(self, place: Place) -> NewRecord:
        return map_update(self._source, place, self.positions[place], self._maps[place])

    async def _read_positions(self, writer: AtomicWriter) -> None:
        """Read all that our predecessors wrote: all that stands before our claim.

        The end that Kafka tells is not enough. It may lie before an open transaction of another
        region's writer, or come from a broker that was paused and does not know its successor.
        """
        key = claim_key(self._source)
        offset = await writer.claim(topics.MIRROR, self._number, key, self._generation)
        starts = await self._log.start_offsets(topics.MIRROR, [self._number])
        newest: dict[bytes | None, LogRecord] = {}
        ends = {self._number: offset + 1}
        async for _, record in records_until(self._log, topics.MIRROR, starts, ends):
            if record.value:
                newest[record.key] = record
        self.positions, self._maps = read_positions(self._source, newest.values())
        self._maps_due, self._written = {}, set()


def _is_anew(before: Position | None, now: Position) -> bool:
    """Tell whether the offsets mean other records: of another topic, or of a log that was cut."""
    if before is None or now.seam not in (None, before.seam):
        return True
    return before.ids != now.ids or now.offset < before.offset


class Slots:
    """Which partitions a node copies, and the slots that it writes them with.

    Args:
        log_: The region's log.
        region: Our region.
        count: Partitions of `dwcp.mirror`.

    Attributes:
        held: Numbers of the node's state partitions. Until `assign`, it owns everything.
    """

    def __init__(self, log_: Log, region: str, count: int = 1) -> None:
        self.count = count
        self.held = frozenset(range(count))
        self._log = log_
        self._region = region
        self._share: Share | None = None
        self._order = TopicOrder(log_)
        self._slots: dict[tuple[str, int], Slot] = {}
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
        self._order = TopicOrder(self._log)  # read anew, as a node that has just joined does
        for slot in self._slots.values():
            if not slot.is_revoked:
                slot.is_revoked = True
                self._revoked.append(slot)
        self._assigned.set()

    async def register(self, source: str, partition_counts: Mapping[str, int]) -> None:
        """Settle who owns these topics' partitions. Needed before copying, after each `assign`.

        Raises:
            LogError: Kafka is unavailable.
        """
        order = None
        while self._is_shared and order is not self._order:
            order = self._order
            await order.register(source, partition_counts)

    async def refresh(self) -> None:
        """Bring `owns` up to date without registering anything; raises LogError."""
        if self._is_shared:
            await self._order.refresh()

    def owns(self, source: str, topic: str, partition: int) -> bool:
        """Tell whether this node copies a partition.

        A topic that nobody has registered has owners too, who answer for its stored positions
        while its region is unreachable.
        """
        if self._share is None:
            return self.number(partition) in self.held
        number = self._order.first_numbers.get((source, topic), 0) + partition
        return number % self._share.total == self._share.number

    def number(self, partition: int) -> int:
        """Return the number of the slot that stores a partition's position."""
        return partition % self.count

    def of(self, source: str, partition: int) -> Slot:
        """Return the slot of a partition, open or not."""
        return self.get(source, self.number(partition))

    def get(self, source: str, number: int) -> Slot:
        """Return a slot by its number, open or not."""
        slot = previous = self._slots.get((source, number))
        if slot is None or slot.is_revoked:
            slot = Slot(self._log, self._region, source, number, self.share)
            slot.predecessor = previous and (previous.predecessor or previous)
            self._slots[source, number] = slot
        return slot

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
