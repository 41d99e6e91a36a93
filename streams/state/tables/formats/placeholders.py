"""Finds what Debezium writes in place of a large column whose value it does not have."""

import hashlib
import json
from datetime import date, timedelta
from typing import Any, Final
from uuid import UUID

from schemas.errors import EventError
from schemas.framing import Headers
from streams.state.tables.formats.errors import unreadable
from streams.state.tables.formats.scalars import base64_text
from streams.state.tables.formats.unwrapped import added_members, connector_of, is_rewritten_delete

_TEXT: Final = "__debezium_unavailable_value"
_BYTES: Final = _TEXT.encode()
_UUID: Final = str(UUID(bytes=hashlib.md5(_BYTES, usedforsecurity=False).digest(), version=3))
_DATES: Final = [str(date(1970, 1, 1) + timedelta(days)) for days in _BYTES]
_PLACEHOLDERS: Final = (
    _TEXT,
    base64_text(_BYTES),
    _BYTES.hex(),  # by binary.handling.mode=hex
    _UUID,
    json.dumps({_TEXT: _TEXT}, separators=(",", ":")),  # hstore
    [*_BYTES],  # integers, and dates as numbers
    _DATES,
)
_TRACES: Final = (*_PLACEHOLDERS[:4], "95,95,100", "95, 95, 100", _DATES[0])
# Protobuf writes a length before text and bytes. Its packed integers look like those bytes.
_FIELDS: Final = [bytes([len(one)]) + one.encode() for one in _PLACEHOLDERS if type(one) is str]
_RESELECT: Final = (
    "add Debezium's ReselectColumnsPostProcessor, or put the column in column.exclude.list"
)
_BINLOG: Final = "set binlog_row_image=FULL in the database"
_REMEDIES: Final = {
    "postgresql": "set REPLICA IDENTITY FULL on the source table",
    "mysql": _BINLOG,
    "mariadb": _BINLOG,
    "oracle": f"set lob.enabled=true, and {_RESELECT}",
}
_ANY_REMEDY: Final = (
    "set REPLICA IDENTITY FULL on the source table in PostgreSQL, or binlog_row_image=FULL in "
    f"MySQL and MariaDB. For Oracle and others, {_RESELECT}"
)


def check_whole(document: str, event: Any, headers: Headers) -> None:
    """Raise `EventError` if a row has a placeholder, which would replace the column's value.

    The row's change event, if it has one, and its record's headers may name the database.
    """
    for trace in _TRACES:
        if trace in document and _has_placeholder(json.loads(document)):
            raise _refusal(_remedy(document, event, headers))


def check_whole_message(data: bytes, headers: Headers) -> None:
    """As `check_whole`, for an unwrapped row in Protobuf."""
    if any(field in data for field in _FIELDS):
        raise _refusal(_remedy("", None, headers))


def _refusal(remedy: str) -> EventError:
    return unreadable(f"Debezium wrote {_TEXT} in place of a large column: {remedy}")


def _remedy(document: str, event: Any, headers: Headers) -> str:
    added = added_members(document, headers)
    if is_rewritten_delete(added):  # it has the row before, which nothing can select again
        return "set delete.tombstone.handling.mode=tombstone, and produce a tombstone for this row"
    match event:
        case {"source": {"connector": str(connector)}}:
            pass
        case _:
            connector = connector_of(added, headers)
    return f"{_REMEDIES.get(connector, _ANY_REMEDY)}. Then update the row again"


def _has_placeholder(value: Any) -> bool:
    if value in _PLACEHOLDERS:
        return True
    members = value.values() if type(value) is dict else value if type(value) is list else ()
    return any(map(_has_placeholder, members))
