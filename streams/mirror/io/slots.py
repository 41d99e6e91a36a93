"""Writers and positions of copied partitions.

Partition q of a copied topic belongs to the node that owns partition q modulo the partition count
of `dwcp.state`. That is a slot: it has one transactional writer for each source region, so whoever
takes a slot over shuts its last owner out and decides what that one left open. The offsets that a
copy has reached are written in the same transaction as its records, into the slot's partition of
`dwcp.mirror`.

A partition that fails within a transaction blocks the writer's transactional id until it is back.
The slot then goes on with a spare id. Writers of all its ids fence each other by a claim in
`dwcp.mirror`.
"""

import asyncio
import contextlib
import json
from collections.abc import AsyncIterator, Sequence
from typing import Final, NamedTuple

import structlog

from connectors.log import Append, AtomicWriter, Log, NewRecord
from connectors.record_batch import read_header
from schemas.errors import LogError, LogUnavailableError
from streams import topics
from streams.kafka_access import group_of
from streams.mirror.offsets import OffsetMap, Span, spans_of

log = structlog.get_logger(__name__)

_OFFSETS: Final = "offsets"  # ends the key of an offset map
MAP_S: Final = 10.0  # least time between two writes of a partition's offset map
SPARE_IDS: Final = 7  # transactional ids of a slot beside its first one

Place = tuple[str, int]  # topic at the source, and partition


class Position(NamedTuple):
    """How far a partition has been copied.

    Attributes:
        offset: Next offset wanted of the source.
        topic_id: Of the source's topic.
        target_id: Of the copy.
    """

    offset: int
    topic_id: str
    target_id: str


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
        number: Partition of `dwcp.state` that it goes with.

    Attributes:
        positions: What has been copied; known after `open`.
    """

    def __init__(self, log_: Log, region: str, source: str, number: int) -> None:
        self.positions: dict[Place, Position] = {}
        self._maps: dict[Place, OffsetMap] = {}
        self._maps_due: dict[Place, float] = {}  # of those that changed
        self._log = log_
        self._name = f"{group_of(region)}-mirror-{source}-{number}"
        self._source = source
        self._number = number
        self._writer: AtomicWriter | None = None
        self._committing: asyncio.Future[None] | None = None
        self._opening = asyncio.Lock()

    async def open(self) -> None:
        """Become the slot's only writer and read its positions, unless that is so.

        Raises:
            LogError: Kafka does not let us, or is not there.
        """
        async with self._opening:  # two writers of ours would shut each other out
            if self._committing is not None:  # of a session that ended meanwhile
                await asyncio.wait({self._committing})
            if self._writer is not None:
                return
            spares = (f"{self._name}.{number + 1}" for number in range(SPARE_IDS))
            writer = await self._log.open_writer(self._name, *spares)
            try:
                await self._read_positions(writer)
            except BaseException:
                await writer.close()
                raise
            self._writer = writer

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

    async def commit(self, stored: Sequence[Stored]) -> None:
        """Append all of it and the positions, or nothing.

        Goes on when the caller is cancelled; `open` waits for that.

        Raises:
            LogError: Something may have been written: `open` again and look at the positions.
        """
        self._committing = asyncio.ensure_future(self._commit(stored))
        self._committing.add_done_callback(lambda it: None if it.cancelled() else it.exception())
        await asyncio.shield(self._committing)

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
        if writer is not None:
            try:
                if self._maps_due:
                    maps = [*map(self._map_record, self._maps_due)]
                    await writer.append_all([self._append(maps)])
            except LogError as error:  # another node has the slot, or Kafka is away
                log.info("mirror.offsets_not_saved", slot=self._name, error=str(error))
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

    async def _commit(self, stored: Sequence[Stored]) -> None:
        filled = [one for one in stored if one.batches]
        appends = [Append(s.target, s.place[1], batches=s.batches) for s in filled]
        now_s = asyncio.get_running_loop().time()
        due = [place for place, due_s in self._maps_due.items() if due_s <= now_s]
        positions = (self._record(one.position._asdict(), *one.place) for one in stored)
        appends.append(self._append([*positions, *map(self._map_record, due)]))
        begun = await self._begun(stored)
        async with self._writing() as writer:
            found = await writer.append_all(appends)
        for place in due:
            del self._maps_due[place]
        self._maps |= begun
        self._maps_due |= dict.fromkeys(begun, now_s)
        for one, offsets in zip(filled, found, strict=False):  # the last are of `dwcp.mirror`
            map_ = self._maps.setdefault(one.place, OffsetMap())
            # Where a copy begins is saved soon: what a kill takes from the end can be made up for.
            self._maps_due.setdefault(one.place, now_s + MAP_S if map_.spans else now_s)
            for span in spans_of(map(read_header, one.batches), offsets):
                map_.add(span)
        self.positions |= {one.place: one.position for one in stored}

    async def _begun(self, stored: Sequence[Stored]) -> dict[Place, OffsetMap]:
        """Return new maps for copies whose offsets mean other records from now on."""
        found = {}
        for place, copy, batches, position in stored:
            if _is_anew(self.positions.get(place), position):
                found[place] = OffsetMap()
                if not batches:  # what comes will stand behind what the copy holds already
                    end = (await self._log.end_offsets(copy, [place[1]]))[place[1]]
                    found[place].add(Span(position.offset, position.offset, end, 0))
        return found

    def _append(self, records: Sequence[NewRecord]) -> Append:
        return Append(topics.MIRROR, self._number, records)

    def _map_record(self, place: Place) -> NewRecord:
        return self._record([self.positions[place][1:], self._maps[place].spans], *place, _OFFSETS)

    def _record(self, value: object, *key: str | int) -> NewRecord:
        return NewRecord(json.dumps([self._source, *key]).encode(), json.dumps(value).encode())

    async def _read_positions(self, writer: AtomicWriter) -> None:
        """Read all that our predecessors wrote: all that stands before our claim.

        The end that Kafka tells is not enough. It may lie before an open transaction of another
        region's writer, or come from a broker that was paused and does not know its successor.
        """
        key = json.dumps([self._source]).encode()
        offset = await writer.claim(topics.MIRROR, self._number, key)
        starts = await self._log.start_offsets(topics.MIRROR, [self._number])
        newest: dict[bytes, bytes] = {}
        async with contextlib.aclosing(self._log.tail(topics.MIRROR, starts)) as tail:
            at = starts[self._number]
            while at <= offset:
                for part in await anext(tail):
                    before = (r for r in part.records if r.offset < offset)
                    newest |= {r.key: r.value for r in before if r.key and r.value}
                    at = part.to_offset
        found = {(*json.loads(key),): json.loads(value) for key, value in newest.items()}
        self.positions, self._maps, self._maps_due = {}, {}, {}
        for (source, topic, partition, *kind), value in found.items():
            if source != self._source or kind:
                continue
            position = self.positions[topic, partition] = Position(**value)
            ids, spans = found.get((source, topic, partition, _OFFSETS), ((), ()))
            if (*ids,) == position[1:]:
                self._maps[topic, partition] = OffsetMap(spans)


def _is_anew(before: Position | None, now: Position) -> bool:
    """Tell whether the offsets mean other records: of another topic, or of a log that was cut."""
    return before is None or before[1:] != now[1:] or now.offset < before.offset


class Slots:
    """All slots of a node, opened when they are needed.

    Args:
        log_: The region's log.
        region: Our region.
    """

    def __init__(self, log_: Log, region: str) -> None:
        self._log = log_
        self._region = region
        self._slots: dict[tuple[str, int], Slot] = {}

    def get(self, source: str, number: int) -> Slot:
        """Return a slot, open or not."""
        key = (source, number)
        if key not in self._slots:
            self._slots[key] = Slot(self._log, self._region, source, number)
        return self._slots[key]

    async def release(self, held: frozenset[int]) -> None:
        """Close the slots that another node has now."""
        gone = [key for key in self._slots if key[1] not in held]
        await asyncio.gather(*(self._slots.pop(key).close() for key in gone))
