"""The records of `dwcp.mirror`: how far each partition has been copied. Pure.

A partition's *position* is the next source offset to mirror, with its topic ids and leader epochs.
Unlike a consumer group's offset, it never expires and costs no request of its own.

=======================================  ==================================================
key (JSON)                               value (JSON)
=======================================  ==================================================
``[source]``                             empty: a writer's claim
``[source, topic, partition]``           ``{offset, topic_id, target_id}``
``[source, topic, partition, offsets]``  ``[[topic_id, target_id], spans]``: the offset map
``[..., offsets, number]``               ``spans``: an increment of that map
=======================================  ==================================================

The value of a position has no other field. All others are in a record header, and have their
defaults in a position without it.

An increment counts only if it was written after the whole map, so storing a map needs no
tombstones.
"""

import json
from collections.abc import Iterable
from functools import lru_cache
from typing import Final, NamedTuple

from connectors.log import EpochOffset, Headers, LogRecord, NewRecord, TopicPartition
from connectors.topic_ids import may_be_same
from streams.mirror.model.problems import Problem
from streams.mirror.model.seams import COPIED_WHOLE, Reversal, ReversedPartition, Seam, Standing
from streams.mirror.positions.offset_map import OffsetMap

_OFFSETS: Final = "offsets"
_HEADER: Final = "dwcp.position"


class Position(NamedTuple):
    """How far a partition has been copied.

    Attributes:
        offset: Next offset wanted of the source.
        topic_id: Of the source's topic.
        target_id: Of the copy.
        leader_epoch: Of the last batch copied; -1 if unknown, as in Kafka's protocol.
        target_end: The end of the copy after our last write to it, if known.
        caught_up_ms: When the copy last had no lag; 0 if unknown.
        warnings: What status keeps reporting about the copy.
        seam: Where mirroring began, unless at the start of both partitions.
        next_target: Only while the copy is written without transactions, and until one writes to it
            again: its end when this was stored. Later records may be copied already.
        foreign_at: The copy's end when it last had a warning of foreign records. It outlasts that.
    """

    offset: int
    topic_id: str
    target_id: str
    leader_epoch: int = -1
    target_end: EpochOffset | None = None
    caught_up_ms: int = 0
    warnings: tuple[Problem, ...] = ()
    seam: Seam | None = None
    next_target: int | None = None
    foreign_at: int | None = None

    @property
    def ids(self) -> tuple[str, str]:
        """The ids of both topics."""
        return self.topic_id, self.target_id

    @property
    def is_at_least_once(self) -> bool:
        """Whether the copy may hold repeats, and records beyond this position."""
        return self.next_target is not None

    @property
    def standing(self) -> Standing:
        """See `Standing`."""
        return Standing(self.offset, self.target_end, self.seam)


def due_reversal(
    reversal: Reversal | None, ids: tuple[str, str], number: int, position: Position | None
) -> ReversedPartition | None:
    """Return where a partition of the topics with these ids begins, unless it has begun there."""
    planned = None if reversal is None else reversal.partition(ids, number)
    if planned is None or position is None or position.ids != ids:
        return planned
    return planned if planned.supersedes(position.standing) else None


def begun_reversal(
    reversal: Reversal | None, number: int, position: Position | None
) -> ReversedPartition | None:
    """Return the reversal that a partition's position continues, if any."""
    planned = reversal and position and reversal.partition(position.ids, number)
    if planned is None or position is None:
        return None
    is_copied_whole = position.seam is None and planned.seam == COPIED_WHOLE.seam
    return (
        planned
        if planned.seam == position.seam or (is_copied_whole and planned.is_reconciled)
        else None
    )


def claim_key(source: str) -> bytes:
    """Return the key by which the writers of a source region's copies fence each other."""
    return _encode([source])


def is_position_key(key: bytes) -> bool:
    """Tell it from the keys of maps without decoding it; no name contains a comma."""
    return key.count(b",") == 2  # noqa: PLR2004 - between its three fields


def position_record(source: str, tp: TopicPartition, position: Position) -> NewRecord:
    """Encode a position."""
    offset, topic_id, target_id, epoch, end, caught_up_ms, warnings, seam, *_ = position
    # Formatted by hand: with thin traffic, this runs once for each mirrored record.
    value = b'{"offset": %d, "topic_id": %b, "target_id": %b}' % (
        offset,
        _constant(topic_id),
        _constant(target_id),
    )
    header = b'{"leader_epoch": %d, "target_end": %b, "caught_up_ms": %d, "warnings": %b}' % (
        epoch,
        b"[%d, %d]" % end if end else b"null",
        caught_up_ms,
        _constant(tuple(map(str, warnings))) if warnings else b"[]",
    )
    if seam is not None:
        header = b'%b, "seam": %b}' % (header[:-1], _constant(seam))
    if position.next_target is not None:
        header = b'%b, "next_target": %d}' % (header[:-1], position.next_target)
    if position.foreign_at is not None:
        header = b'%b, "foreign_at": %d}' % (header[:-1], position.foreign_at)
    key = b"[%b, %b, %d]" % (_constant(source), _constant(tp[0]), tp[1])
    is_plain = position == Position(offset, topic_id, target_id)
    return NewRecord(key, value, () if is_plain else ((_HEADER, header),))


def map_record(
    source: str, tp: TopicPartition, position: Position, offset_map: OffsetMap
) -> NewRecord:
    """Encode an offset map."""
    return NewRecord(_encode([source, *tp, _OFFSETS]), _encode([position.ids, offset_map.spans]))


def map_update(
    source: str, tp: TopicPartition, position: Position, offset_map: OffsetMap
) -> NewRecord:
    """Encode what is new in an offset map, or all of it."""
    if not offset_map.increment:
        return map_record(source, tp, position, offset_map)
    key = [source, *tp, _OFFSETS, offset_map.increment_count]
    return NewRecord(_encode(key), _encode(offset_map.increment))


def sources_of(records: Iterable[LogRecord]) -> set[str]:
    """Return the regions of which these records store a position."""
    sources = set()
    for record in records:
        match _decode_key(record.key or b""):
            case [str(region), str(), int()] if "/" not in region:  # as in a failback's progress
                sources.add(region)
    return sources


def read_positions(
    source: str, records: Iterable[LogRecord]
) -> tuple[dict[TopicPartition, Position], dict[TopicPartition, OffsetMap]]:
    """Return a source region's positions and offset maps; unknown keys and fields are skipped."""
    positions, stored_maps, increments = {}, {}, {}
    for record in records:
        if not record.key or not record.value:
            continue
        match _decode_key(record.key):
            case [region, str(topic), int(partition)] if region == source:
                positions[topic, partition] = _decode_position(record.value, record.headers)
            case [region, str(topic), int(partition), kind] if (region, kind) == (source, _OFFSETS):
                stored_maps[topic, partition] = (record.offset, json.loads(record.value))
            case [region, str(topic), int(partition), kind, int(number)] if (region, kind) == (
                source,
                _OFFSETS,
            ):
                increments[(topic, partition), number] = (record.offset, record.value)
    maps = {}
    for tp, (stored_at, (ids, spans, *_)) in stored_maps.items():
        if tp in positions and all(map(may_be_same, ids, positions[tp].ids)):
            offset_map = maps[tp] = OffsetMap(spans)
            while increment := increments.get((tp, offset_map.increment_count)):
                offset, value = increment
                if offset < stored_at or not offset_map.apply_increment(json.loads(value)):
                    break
    return positions, maps


def _decode_position(value: bytes, headers: Headers) -> Position:
    fields = json.loads(dict(headers).get(_HEADER, b"{}")) | json.loads(value)
    fields["warnings"] = tuple(map(Problem.parse, fields.get("warnings", ())))
    if fields.get("seam"):
        fields["seam"] = Seam(*fields["seam"])
    if fields.get("target_end"):
        fields["target_end"] = EpochOffset(*fields["target_end"])
    return Position(**{name: fields[name] for name in Position._fields if name in fields})


def _decode_key(key: bytes) -> object:
    try:
        return json.loads(key)
    except ValueError:
        return None


def _encode(value: object) -> bytes:
    return json.dumps(value).encode()


@lru_cache(maxsize=1 << 16)
def _constant(value: str | tuple[str | int, ...]) -> bytes:
    return _encode(value)
