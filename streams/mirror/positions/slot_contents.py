"""What one slot holds for a source region, and what a transaction changes in it. Pure."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from connectors.batches.record_batch import read_header
from connectors.log import LogRecord, NewRecord, TopicPartition, Written
from connectors.topic_ids import may_be_same
from streams.mirror.positions.offset_map import OffsetMap, spans_of
from streams.mirror.positions.records import (
    Position,
    map_record,
    map_update,
    position_record,
    read_positions,
)

MAP_S: Final = 10.0  # least time between two writes of a partition's offset map


class PendingWrite(NamedTuple):
    """Batches for one partition's mirror topic, and the position that they reach."""

    tp: TopicPartition
    target: str
    batches: Sequence[bytes]
    position: Position
    is_transactional: bool = True
    is_new_topic: bool = False  # see `Decision`


@dataclass(slots=True)
class Change:
    """A slot's part of one transaction.

    Attributes:
        saved_maps: The offset maps that it saves, as they were before it.
        new_maps: For the partitions without a map, or whose offsets mean other records from now on.
            It saves these with its own batches: a map's lost end can be inferred, its start cannot.
        reached: The positions that it stores; known once the batches are written.
    """

    writes: Sequence[PendingWrite]
    saved_maps: Sequence[TopicPartition]
    new_maps: dict[TopicPartition, OffsetMap]
    reached: dict[TopicPartition, Position] = field(default_factory=dict)


class SlotContents:
    """Positions and offset maps, from the newest record of each key on."""

    def __init__(self, source: str, records: Iterable[LogRecord] = ()) -> None:
        self.positions, self.maps = read_positions(source, records)
        self._source = source
        self._maps_due: dict[TopicPartition, float] = {}  # of those that changed
        self._saved: set[TopicPartition] = set()  # by this writer; the other maps may be outdated

    def map(self, tp: TopicPartition) -> OffsetMap:
        """Return a partition's offset map. A kill loses about the last `MAP_S` of it."""
        return self.maps.get(tp) or OffsetMap()

    def covers(self, tp: TopicPartition, target_offset: int) -> bool:
        """Tell whether all that a mirror partition holds before an offset is known here."""
        position = self.positions.get(tp)
        if position is not None and position.next_target is not None:
            return target_offset <= position.next_target
        end = None if position is None else position.target_end
        return target_offset <= (0 if end is None else end.offset + 1)  # with the commit marker

    def due_maps(self, now_s: float) -> list[TopicPartition]:
        """Return the partitions whose offset maps the next transaction saves."""
        return [tp for tp, due_s in self._maps_due.items() if due_s <= now_s]

    def begin(self, writes: Sequence[PendingWrite], now_s: float) -> Change:
        """Return what writing these batches will change."""
        new_maps = {write.tp: OffsetMap() for write in writes if self._needs_new_map(write)}
        due = [tp for tp in self.due_maps(now_s) if tp not in new_maps]
        return Change(writes, due, new_maps)

    def checkpoint(
        self, change: Change, written: Mapping[TopicPartition, Written]
    ) -> list[NewRecord]:
        """Return the records that are committed with the written batches."""
        change.reached = {write.tp: _reached(write, written[write.tp]) for write in change.writes}
        for write in change.writes:
            if write.tp in change.new_maps:
                _add_batches(change.new_maps[write.tp], write, written[write.tp])
        return [
            *(position_record(self._source, *item) for item in change.reached.items()),
            *(
                map_update(self._source, tp, self.positions[tp], self.maps[tp])
                for tp in change.saved_maps
            ),
            *(
                map_record(self._source, tp, change.reached[tp], offset_map)
                for tp, offset_map in change.new_maps.items()
            ),
        ]

    def note_commit(
        self, change: Change, written: Mapping[TopicPartition, Written], now_s: float
    ) -> None:
        """Apply a change that is committed."""
        self.maps |= change.new_maps
        for tp in (*change.saved_maps, *change.new_maps):
            self._maps_due.pop(tp, None)
            self.maps[tp].note_saved()
            self._saved.add(tp)
        for write in change.writes:
            if write.batches and (tp := write.tp) not in change.new_maps:
                self._maps_due.setdefault(tp, now_s + MAP_S)
                _add_batches(self.maps[tp], write, written[tp])
        self.positions |= change.reached

    def last_records(self) -> list[NewRecord]:
        """Return the changed maps whole, for a node that gives up the slot."""
        in_parts = {tp for tp in self._saved if self.maps[tp].increment_count}
        return [
            map_record(self._source, tp, self.positions[tp], self.maps[tp])
            for tp in sorted(in_parts | self._maps_due.keys())
        ]

    def _needs_new_map(self, write: PendingWrite) -> bool:
        has_spans = write.tp in self.maps and self.maps[write.tp].spans
        is_first = write.is_new_topic or (bool(write.batches) and not has_spans)
        return is_first or _invalidates_map(self.positions.get(write.tp), write.position)


def _add_batches(offset_map: OffsetMap, write: PendingWrite, written: Written) -> None:
    spans = spans_of(map(read_header, written.batches), written.offsets)
    offset_map.add_transaction(spans, follows_marker=not write.position.is_at_least_once)


def _reached(write: PendingWrite, written: Written) -> Position:
    position = write.position
    if written.end is not None:
        next_target = None if write.is_transactional else written.end.offset
        position = position._replace(target_end=written.end, next_target=next_target)
    if not written.rest:
        return position
    unwritten = read_header(written.rest[0])
    return position._replace(offset=unwritten.base_offset, leader_epoch=unwritten.leader_epoch)


def _invalidates_map(before: Position | None, now: Position) -> bool:
    """Tell whether the offsets mean other records: of another topic, or of a log that was cut."""
    if before is None or now.seam not in (None, before.seam):
        return True
    return not all(map(may_be_same, before.ids, now.ids)) or now.offset < before.offset
