"""Turns the rows of text in a `delta` unit back into its Avro. Pure.

A unit (`LinkBatch`) has one row for each range, each record and each change in it. An entity's
name and the time stand beside the text, for both ends number entities and count time; all else is
JSON, whatever fields a schema has or will have.
"""

from collections.abc import Iterator
from typing import Final, NamedTuple

import orjson

from schemas.registry import Record, encode_bare, encode_with, written

RANGE: Final = b""  # stands for an entity's name; those have at least one byte
RECORD: Final = b"\0"
DOCUMENT: Final = b"\1"  # between a change and its document, which stays as it is
ANY_BYTES: Final = "latin-1"  # any bytes as a text
STAMP_UNIT: Final = 1 << 16  # of a hybrid timestamp: a millisecond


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


def to_raw(rows: list[Row]) -> bytes:
    """Return the unit; malformed rows raise anything of `DECODE_ERRORS`."""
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


def _change(row: Row) -> Record:
    text, mark, document = row.text.partition(DOCUMENT)
    change: Record = orjson.loads(text)
    stamp = change["hybrid_timestamp"]
    if stamp is not None:
        stamp = change["hybrid_timestamp"] = row.time_ms * STAMP_UNIT + stamp
    if (base := change["base_version"]) is not None:
        change["base_version"] = stamp if base is True else base[0] * STAMP_UNIT + base[1]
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
        "headers": [{"name": name, "value": text.encode(ANY_BYTES)} for name, text in headers],
    }


def _bytes(text: str | None) -> bytes | None:
    return None if text is None else text.encode(ANY_BYTES)
