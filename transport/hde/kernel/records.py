"""Takes a unit's Avro apart. Whatever could not be put together byte for byte raises ValueError."""

import re
from collections.abc import Sequence
from typing import Final, NamedTuple

from transport.hde.kernel.columns import Reader, Writer

HEADER_BYTES: Final = 10
NAME_BYTES_MAX: Final = 512
# The form of a value. The last four are the order of the event headers that an `Encoder` is given.
NULL, OPAQUE, CHANGE, CHANGE_WITH_SEEN, BATCH, BATCH_WITH_SEEN = range(6)
_ENTITY: Final = re.compile(rb'[ :]{0,4}"([^"]*)"')
_FIXED_BYTES: Final = {0: 0, 2: 8, 4: 1}  # of a delta's value, by branch: null, double, boolean


class Record(NamedTuple):
    """A `LinkRecord`; `headers` is their Avro."""

    offset_delta: int
    time_ms: int
    key: bytes | None
    value: bytes | None
    headers: bytes


class Range(NamedTuple):
    """A `LinkRange`."""

    partition: int
    from_offset: int
    to_offset: int
    records: list[Record]


class Change(NamedTuple):
    """A `StateChange`.

    Attributes:
        name: Its Avro from the entity's id to the branch of `document`. So an entity's patches are
            remembered apart from its puts.
        text: The document, or else the Avro of the deltas.
        tail: Its Avro from `origin_region` on.
    """

    change_id: bytes
    name: bytes
    text: bytes
    base_version: int | None
    stamp: int | None
    tail: bytes


def read_ranges(raw: bytes) -> list[Range]:
    """Read a `LinkBatch`."""
    unit = Reader(raw)
    ranges = []
    for _ in range(unit.count()):
        head = unit.signed(), unit.signed(), unit.signed()
        ranges.append(Range(*head, [_record(unit) for _ in range(unit.count())]))
        unit.end_array(len(ranges[-1].records))
    unit.end_array(len(ranges))
    unit.end()
    return ranges


def read_event(value: bytes, headers: Sequence[bytes]) -> tuple[int, bytes, list[Change]]:
    """Return a value's form, the producer of a batch, and the changes; never raises."""
    event = Reader(value)
    try:
        form = CHANGE + headers.index(event.take(HEADER_BYTES))
        producer, count = (event.string(), event.count()) if form >= BATCH else (b"", 1)
        has_seen = form in (CHANGE_WITH_SEEN, BATCH_WITH_SEEN)
        changes = [_change(event, has_seen=has_seen) for _ in range(count)]
        event.end_array(count if form >= BATCH else 0)
        event.end()
    except ValueError:
        return OPAQUE, b"", []
    return form, producer, changes


def opaque_name(key: bytes | None, value: bytes) -> bytes:
    """Name what is no Avro change by JSON's `entity` or the key, and by whether it is a put."""
    entity, is_put = key or b"", False
    if value.startswith(b"{"):
        _, _, rest = value.partition(b'"entity"')
        if match := _ENTITY.match(rest):
            entity = match[1]
        is_put = b'"document"'[:8] in value  # C searches for eight bytes
    name = Writer()
    name.string(entity[: NAME_BYTES_MAX // 2])
    name.append(is_put)
    return bytes(name)


def _record(unit: Reader) -> Record:
    fields = unit.signed(), unit.signed(), unit.optional(), unit.optional()
    start, count = unit.at, unit.count()
    for _ in range(2 * count):
        unit.string()
    unit.end_array(count)
    return Record(*fields, unit.since(start))


def _change(event: Reader, *, has_seen: bool) -> Change:
    change_id, start = event.string(), event.at
    for _ in ("entity_id", "entity_type", "key_space"):
        event.string()
    event.number()
    has_document, name = event.count(1), event.since(start)
    if len(name) > NAME_BYTES_MAX:
        raise ValueError("a name is too long")
    if has_document:
        text = event.string()
        event.number(0)
    else:
        text = _deltas(event)
    base_version, stamp = (event.signed() if event.count(1) else None for _ in range(2))
    start = event.at
    event.string()
    event.optional()
    if has_seen:
        count = event.count()
        for _ in range(count):
            event.string()
            event.number()
        event.end_array(count)
    return Change(change_id, name, text, base_version, stamp, event.since(start))


def _deltas(event: Reader) -> bytes:
    start, count = event.at, event.count()
    for _ in range(count):
        event.string()
        event.number()
        branch = event.count(5)
        if branch == 1:
            event.number()
        else:
            event.take(_FIXED_BYTES[branch] if branch in _FIXED_BYTES else event.count())
    event.end_array(count)
    return event.since(start)
