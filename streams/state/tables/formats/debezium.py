"""Finds the row and its time in one of Debezium's change events."""

import functools
from typing import Any, Final, NamedTuple

from streams.state.tables.formats.avro import avro_codec
from streams.state.tables.formats.codecs import CODECS_MAX
from streams.state.tables.formats.connect import connect_codec
from streams.state.tables.formats.errors import unreadable
from streams.state.tables.formats.shapes import Encoding, Shape, shape_of

_NO_ENVELOPE: Final = (
    "the value is no change event of Debezium, which has op and after: add the table without that "
    "envelope if its records are rows, as after ExtractNewRecordState"
)
_IN_SNAPSHOT: Final = (
    True,
    "true",
    "first",
    "first_in_data_collection",
    "last",
    "last_in_data_collection",
)


class EventSource(NamedTuple):
    """What an event says of its change in the database.

    Attributes:
        time_ms: When it was made, or when a snapshot has read the row; None if it does not say.
    """

    time_ms: int | None
    is_snapshot: bool
    is_delete: bool


def is_event(value: Any) -> bool:
    """Tell whether a value has the members of a change event, which rows hardly have."""
    match value:
        case {"op": "c" | "r" | "u" | "d" | "t", "source": dict()}:
            return "after" in value or "before" in value
    return False


def source_of(event: Any) -> EventSource | None:
    """Return where an event comes from; None if the value is no event."""
    if type(event) is not dict or "op" not in event:
        return None
    source = event.get("source")
    fields = source if type(source) is dict else {}
    time_ms, operation = fields.get("ts_ms"), event["op"]
    # The transformation ReadToInsertEvent turns a snapshot's r into c.
    is_snapshot = operation == "r" or (operation == "c" and fields.get("snapshot") in _IN_SNAPSHOT)
    known_ms = time_ms if type(time_ms) is int and time_ms > 0 else None
    return EventSource(known_ms, is_snapshot, is_delete=operation == "d")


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
