"""What one slot holds for a source region, and what a transaction changes in it. Pure."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final, NamedTuple

from connectors.log import LogRecord, NewRecord, Written
from connectors.record_batch import read_header
from streams.mirror.offsets import OffsetMap, spans_of
from streams.mirror.positions import (
    Place,
    Position,
    map_record,
    map_update,
    position_record,
    read_positions,
)

MAP_S: Final = 10.0  # least time between two writes of a partition's offset map


class Stored(NamedTuple):
    """Batches for one partition, and the position that they reach."""

    place: Place
    target: str
    batches: Sequence[bytes]
    position: Position


@dataclass(slots=True)
class Change:
    """A slot's part of one transaction.

    Attributes:
        saved_maps: The offset maps that it saves, as they were before it.
        new_maps: For the partitions without a map, or whose offsets mean other records from now on.
            It saves these with its own batches: a map's lost end can be inferred, its start cannot.
        reached: The positions that it stores; known once the batches are written.
    """

    stored: Sequence[Stored]
    saved_maps: Sequence[Place]
    new_maps: dict[Place, OffsetMap]
    reached: dict[Place, Position] = field(default_factory=dict)


class SlotContents:
    """Positions and offset maps, from the newest record of each key on."""

    def __init__(self, source: str, records: Iterable[LogRecord] = ()) -> None:
        self.positions, self.maps = read_positions(source, records)
        self._source = source
        self._maps_due: dict[Place, float] = {}  # of those that changed
        self._saved: set[Place] = set()  # by this writer; the other maps may be outdated

    def due_maps(self, now_s: float) -> list[Place]:
        """Return the partitions whose offset maps the next transaction saves."""
        return [place for place, due_s in self._maps_due.items() if due_s <= now_s]

    def begin(self, stored: Sequence[Stored], now_s: float) -> Change:
        """Return what writing these batches will change."""
        new_maps = {item.place: OffsetMap() for item in stored if self._needs_new_map(item)}
        due = [place for place in self.due_maps(now_s) if place not in new_maps]
        return Change(stored, due, new_maps)

    def checkpoint(self, change: Change, written: Mapping[Place, Written]) -> list[NewRecord]:
        """Return the records that are committed with the written batches."""
        change.reached = {item.place: _reached(item, written[item.place]) for item in change.stored}
        for place, offset_map in change.new_maps.items():
            _add_batches(offset_map, written[place])
        return [
            *(position_record(self._source, *item) for item in change.reached.items()),
            *(
                map_update(self._source, place, self.positions[place], self.maps[place])
                for place in change.saved_maps
            ),
            *(
                map_record(self._source, place, change.reached[place], offset_map)
                for place, offset_map in change.new_maps.items()
            ),
        ]

    def note_commit(self, change: Change, written: Mapping[Place, Written], now_s: float) -> None:
        """Apply a change that is committed."""
        self.maps |= change.new_maps
        for place in (*change.saved_maps, *change.new_maps):
            self._maps_due.pop(place, None)
            self.maps[place].note_saved()
            self._saved.add(place)
        for place, _, batches, _ in change.stored:
            if batches and place not in change.new_maps:
                self._maps_due.setdefault(place, now_s + MAP_S)
                _add_batches(self.maps[place], written[place])
        self.positions |= change.reached

    def last_records(self) -> list[NewRecord]:
        """Return the changed maps whole, so that release 0.1.0 finds them after a rollback."""
        in_parts = {place for place in self._saved if self.maps[place].increment_count}
        return [
            map_record(self._source, place, self.positions[place], self.maps[place])
            for place in sorted(in_parts | self._maps_due.keys())
        ]

    def _needs_new_map(self, item: Stored) -> bool:
        has_spans = item.place in self.maps and self.maps[item.place].spans
        is_first = bool(item.batches) and not has_spans
        return is_first or _is_anew(self.positions.get(item.place), item.position)


def _add_batches(offset_map: OffsetMap, written: Written) -> None:
    offset_map.add_transaction(spans_of(map(read_header, written.batches), written.offsets))


def _reached(item: Stored, written: Written) -> Position:
    position = item.position._replace(target_end=written.end or item.position.target_end)
    if not written.rest:
        return position
    unwritten = read_header(written.rest[0])
    return position._replace(offset=unwritten.base_offset, leader_epoch=unwritten.leader_epoch)


def _is_anew(before: Position | None, now: Position) -> bool:
    """Tell whether the offsets mean other records: of another topic, or of a log that was cut."""
    if before is None or now.seam not in (None, before.seam):
        return True
    return before.ids != now.ids or now.offset < before.offset
