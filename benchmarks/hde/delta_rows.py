"""Takes a unit apart for the encoder of `delta`: into rows, and a row into pieces and leaves."""

import re
from io import BytesIO
from typing import Any, Final

import fastavro
import orjson

from schemas.errors import EventError
from schemas.input_forms import CHANGE_EVENTS
from schemas.registry import DECODE_ERRORS, HEADER_BYTES, Record, decode_bare, written
from transport.hde.changes import ANY_BYTES, DOCUMENT, RANGE, RECORD, STAMP_UNIT, Row, to_raw

LEAVES_MAX: Final = 8_192  # of one text
Cut = tuple[tuple[bytes, ...], list[bytes]]

# A separator and the scalar behind it; a string is a key, not a leaf, if a colon follows.
# Possessive: no text is tried twice.
_LEAF: Final = re.compile(rb'([:,\[](?:"[^"\\]*+(?:\\.[^"\\]*+)*+"(?!:)|[^"{\[\],:}]++))')
_MARKS: Final = re.compile(rb"[\x00-\x08]")  # no JSON text holds them; frames and lists of texts do


def to_rows(raw: bytes) -> list[Row] | None:
    """Return a unit's rows: ranges, records, changes; None if they would not give it back."""
    try:
        rows = _rows(decode_bare("LinkBatch", raw))
        is_same = to_raw(rows) == raw
    except (*DECODE_ERRORS, EventError):
        return None
    return rows if is_same else None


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
                [
                    [header["name"], header["value"].decode(ANY_BYTES)]
                    for header in record["headers"]
                ],
            ]
            records.append(Row(RECORD, record["record_time_ms"], orjson.dumps(fields)))
    rows = ranges + records + changes
    if any(has_marks(row.entity + row.text.replace(DOCUMENT, b"", 1)) for row in changes):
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
        return "", value.decode(ANY_BYTES), []
    event: Any = fastavro.schemaless_reader(BytesIO(value[HEADER_BYTES:]), written()[header][1])
    changes = event.pop("changes", None)
    rows = [_row(change, time_ms) for change in ([event] if changes is None else changes)]
    return header.hex(), None if changes is None else event, rows


def _row(change: Record, time_ms: int) -> Row:
    entity = change.pop("entity_id").encode()
    document, stamp = change.pop("document"), change["hybrid_timestamp"]
    if change["base_version"] is not None:
        is_own = change["base_version"] == stamp
        change["base_version"] = True if is_own else divmod(change["base_version"], STAMP_UNIT)
    if stamp is not None:
        change["hybrid_timestamp"] = stamp % STAMP_UNIT
    # Paths as keys: they belong to the shape, not to what changes.
    if len({delta["path"] for delta in change["deltas"]}) == len(change["deltas"]):
        change["deltas"] = {delta.pop("path"): delta for delta in change["deltas"]}
    text = orjson.dumps(change)
    if document is not None:
        text += DOCUMENT + document.encode()
    return Row(entity, time_ms if stamp is None else stamp // STAMP_UNIT, text)


def _text(content: bytes | None) -> str | None:
    return None if content is None else content.decode(ANY_BYTES)


def cut(text: bytes) -> Cut | None:
    """Return a text's pieces and leaves; None if it is not one to compare."""
    parts = _LEAF.split(text)
    return None if len(parts) > 2 * LEAVES_MAX else (tuple(parts[0::2]), parts[1::2])


def has_marks(text: bytes) -> bool:
    """Tell whether a text holds bytes that frames use: then it is none to take apart."""
    return _MARKS.search(text) is not None
