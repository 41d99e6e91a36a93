"""Finds the row in one of Debezium's change events."""

import functools
from typing import Any, Final

from streams.state.tables.formats.avro import avro_codec
from streams.state.tables.formats.codecs import CODECS_MAX
from streams.state.tables.formats.connect import connect_codec
from streams.state.tables.formats.errors import unreadable
from streams.state.tables.formats.scalars import base64_text
from streams.state.tables.formats.shapes import Encoding, Shape, shape_of

_UNAVAILABLE: Final = "__debezium_unavailable_value"
_PLACEHOLDERS: Final = (f'"{_UNAVAILABLE}"', f'"{base64_text(_UNAVAILABLE.encode())}"')
_NO_ENVELOPE: Final = (
    "the value is no change event of Debezium, which has op and after: add the table without that "
    "envelope if its records are rows, as after ExtractNewRecordState"
)


def row_in(event: Any) -> dict[str, Any] | None:
    """Return the row that an event puts, or None if it deletes; raises `EventError`."""
    match event:
        case {"op": "c" | "r" | "u", "after": dict() as row}:
            return row
        case {"op": "d", "source": _} | {"op": "d", "before": _}:
            return None
        case {"op": "t"}:
            raise unreadable(
                "Debezium reports that the source table was truncated, but names no rows, so they "
                "stay: write a tombstone for each, and use DELETE in the database"
            )
        case {"op": "m"}:
            raise unreadable(
                "the value is a logical decoding message of Debezium, and no row: give the topic "
                "of a table"
            )
        case {"op": "c" | "r" | "u", "after": _}:
            raise unreadable(
                "the change event has no row in after: for MongoDB, apply ExtractNewDocumentState "
                "and add the table without an envelope"
            )
    raise unreadable(_NO_ENVELOPE)


def check_whole(document: str) -> None:
    """Raise `EventError` if a row has a placeholder, which would replace the column's value."""
    if any(placeholder in document for placeholder in _PLACEHOLDERS):
        raise unreadable(
            f"Debezium wrote {_UNAVAILABLE} for a large column that did not change: set REPLICA "
            "IDENTITY FULL on the source table, and update the row again"
        )


@functools.lru_cache(maxsize=CODECS_MAX)
def avro_row_shape(event_schema: str) -> Shape:
    """Return the shape of the rows in Avro events; raises `EventError`."""
    row = avro_codec(event_schema).record_in("after")
    if row is None:
        raise unreadable(_NO_ENVELOPE)
    return shape_of(Encoding.AVRO, row.text)


@functools.lru_cache(maxsize=CODECS_MAX)
def connect_row_schema(event_schema: str) -> str:
    """Return the schema of the rows in Connect's events; raises `EventError`."""
    row = connect_codec(event_schema).struct_in("after")
    if row is None:
        raise unreadable(_NO_ENVELOPE)
    return row
