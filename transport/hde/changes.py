"""A unit's Avro as rows of text, and back to the same bytes. Pure.

A unit (`LinkBatch`) becomes one row for each range, each record and each change in it. An entity's
name and the time stand beside the text, for both ends number entities and count time; all else is
JSON, whatever fields a schema has or will have. A unit that would not come back as it was has no
rows: then the flow's window has to do.
"""

from collections.abc import Iterator
from io import BytesIO
from typing import Any, Final, NamedTuple

import fastavro
import orjson

from schemas.errors import EventError
from schemas.input_forms import CHANGE_EVENTS
from schemas.registry import (
    DECODE_ERRORS,
    HEADER_BYTES,
    Record,
    decode_bare,
    encode_bare,
    encode_with,
    written,
)
from transport.hde.leaves import has_marks

RANGE: Final = b""  # stands for an entity's name; those have at least one byte
RECORD: Final = b"\0"
_DOCUMENT: Final = b"\1"  # between a change and its document, which stays as it is
_BYTES: Final = "latin-1"  # any bytes as a text
_STAMP_UNIT: Final = 1 << 16  # of a hybrid timestamp: a millisecond


class Row(NamedTuple):
    """One row.

    Attributes:
        entity: What it is about: an entity's name, `RANGE` or `RECORD`.
        time_ms: When it was made, or the record that it is in, Unix milliseconds.
        text: All else.
    """

    entity: bytes
    time_ms: int
    text: bytes


def to_rows(raw: bytes) -> list[Row] | None:
    """Return a unit's rows: ranges, records, changes; None if they would not give it back."""
    try:
        rows = _rows(decode_bare("LinkBatch", raw))
        is_same = to_raw(rows) == raw
    except (*DECODE_ERRORS, EventError):
        return None
    return rows if is_same else None


def to_raw(rows: list[Row]) -> bytes:
    """Undo `to_rows`; rows that it did not make raise anything of `DECODE_ERRORS`."""
    ranges = [orjson.loads(row.text) for row in rows if row.entity == RANGE]
    records = iter([row for row in rows if row.entity == RECORD])
    changes = (_change(row) for row in rows if row.entity not in (RANGE, RECORD))
    found = [
        {
            "partition": partition,
            "from_offset": start,
            "to_offset": start + size,
            "records": [_record(next(records), changes) for _ in range(count)],
        }
        for partition, start, size, count in ranges
    ]
    return encode_bare("LinkBatch", {"ranges": found})


def _rows(batch: Record) -> list[Row]:
    ranges, records, changes = list[Row](), list[Row](), list[Row]()
    for part in batch["ranges"]:
        size = part["to_offset"] - part["from_offset"]
        fields = [part["partition"], part["from_offset"], size, len(part["records"])]
        first = part["records"][0]["record_time_ms"] if part["records"] else 0
        ranges.append(Row(RANGE, first, orjson.dumps(fields)))
        for record in part["records"]:
            schema, event, own = _event(record["value"], record["record_time_ms"])
            changes += own
            key = record["key"]
            is_first = bool(own) and key == own[0].entity
            fields = [
                record["offset_delta"],
                len(own),
                schema,
                event,
                True if is_first else _text(key),
                [[header["name"], header["value"].decode(_BYTES)] for header in record["headers"]],
            ]
            records.append(Row(RECORD, record["record_time_ms"], orjson.dumps(fields)))
    rows = ranges + records + changes
    if any(has_marks(row.entity + row.text.replace(_DOCUMENT, b"", 1)) for row in changes):
        raise ValueError("a text with control characters")
    return rows


def _event(value: bytes | None, time_ms: int) -> tuple[str | None, Any, list[Row]]:
    """Return an event's schema, what it says besides its changes, and these.

    What is no change or batch of a schema that we know has the schema "" and stands as it is.
    """
    if value is None:
        return None, None, []
    header = value[:HEADER_BYTES]
    if header not in written() or written()[header][0] not in CHANGE_EVENTS:
        return "", value.decode(_BYTES), []
    event: Any = fastavro.schemaless_reader(BytesIO(value[HEADER_BYTES:]), written()[header][1])
    changes = event.pop("changes", None)
    rows = [_row(change, time_ms) for change in ([event] if changes is None else changes)]
    return header.hex(), None if changes is None else event, rows


def _row(change: Record, time_ms: int) -> Row:
    entity = change.pop("entity_id").encode()
    document, stamp = change.pop("document"), change["hybrid_timestamp"]
    if change["base_version"] is not None:
        is_own = change["base_version"] == stamp
        change["base_version"] = True if is_own else divmod(change["base_version"], _STAMP_UNIT)
    if stamp is not None:
        change["hybrid_timestamp"] = stamp % _STAMP_UNIT
    # Paths as keys: they belong to the shape, not to what changes.
    if len({delta["path"] for delta in change["deltas"]}) == len(change["deltas"]):
        change["deltas"] = {delta.pop("path"): delta for delta in change["deltas"]}
    text = orjson.dumps(change)
    if document is not None:
        text += _DOCUMENT + document.encode()
    return Row(entity, time_ms if stamp is None else stamp // _STAMP_UNIT, text)


def _change(row: Row) -> Record:
    text, mark, document = row.text.partition(_DOCUMENT)
    change: Record = orjson.loads(text)
    stamp = change["hybrid_timestamp"]
    if stamp is not None:
        stamp = change["hybrid_timestamp"] = row.time_ms * _STAMP_UNIT + stamp
    if (base := change["base_version"]) is not None:
        change["base_version"] = stamp if base is True else base[0] * _STAMP_UNIT + base[1]
    change["entity_id"] = row.entity.decode()
    change["document"] = document.decode() if mark else None
    if isinstance(change["deltas"], dict):
        change["deltas"] = [{"path": path, **delta} for path, delta in change["deltas"].items()]
    return change


def _record(row: Row, changes: Iterator[Record]) -> Record:
    offset_delta, count, schema, event, key, headers = orjson.loads(row.text)
    own = [next(changes) for _ in range(count)]
    value = _bytes(event) if schema == "" else None
    if schema:
        header = bytes.fromhex(schema)
        content = own[0] if event is None else {**event, "changes": own}
        value = header + encode_with(written()[header][1], content)
    return {
        "offset_delta": offset_delta,
        "record_time_ms": row.time_ms,
        "key": own[0]["entity_id"].encode() if key is True else _bytes(key),
        "value": value,
        "headers": [{"name": name, "value": text.encode(_BYTES)} for name, text in headers],
    }


def _text(content: bytes | None) -> str | None:
    return None if content is None else content.decode(_BYTES)


def _bytes(text: str | None) -> bytes | None:
    return None if text is None else text.encode(_BYTES)
