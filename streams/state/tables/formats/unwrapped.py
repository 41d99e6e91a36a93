"""Reads what Debezium's transformations have kept of an event that they unwrapped.

`ExtractNewRecordState` and `ExtractNewDocumentState` copy members of the envelope into the row or
its headers. For example, `add.headers=op,source.ts_ms` gives `__op` and `__source_ts_ms`.
"""

import contextlib
import json
from typing import Any, Final

from schemas.framing import Headers
from streams.state.tables.formats.debezium import EventSource, source_of

_CONNECTOR_HEADER: Final = "__debezium.context.connectorName"
_PREFIX: Final = "__"  # the default of add.fields.prefix and add.headers.prefix
_UNITS_IN_MS: Final = {"source_ts_ms": 1, "source_ts_us": 1_000, "source_ts_ns": 1_000_000}
_HEADER_BYTES_MAX: Final = 1_000


def added_members(document: str | None, headers: Headers) -> dict[str, Any]:
    """Return what may have been added to a record, by names without their prefix."""
    members = _in_headers(headers) if headers else {}
    if document and '"__' in document:
        row = json.loads(document)
        members |= {name[2:]: row[name] for name in row if name.startswith(_PREFIX)}
    return members


def may_be_unwrapped(text: str, headers: Headers) -> bool:
    """Rule out nearly every plain record, without parsing its JSON."""
    for name, _ in headers:
        if name == "__op" or "source_ts_" in name:
            return True
    return "__" in text and ('"__source_ts_' in text or '"__op"' in text)


def unwrapped_source(document: str | None, headers: Headers) -> EventSource | None:
    """Return where a record comes from; None unless it has an event's time or operation."""
    if not may_be_unwrapped(document or "", headers):
        return None
    members = added_members(document, headers)
    times_ms = (
        members[name] // units
        for name, units in _UNITS_IN_MS.items()
        if type(members.get(name)) is int
    )
    time_ms, operation = next(times_ms, None), members.get("op")
    if time_ms is None and operation not in ("c", "r", "u", "d"):
        return None
    source = {"ts_ms": time_ms, "snapshot": members.get("source_snapshot", members.get("snapshot"))}
    if operation is None:
        operation = "d" if document is None or is_rewritten_delete(members) else "c"
    return source_of({"op": operation, "source": source})


def is_null_delete(data: bytes, headers: Headers) -> bool:
    """Tell whether a value is the JSON `null` that Connect writes for an unwrapped delete."""
    return data == b"null" and any(name in (_CONNECTOR_HEADER, "__op") for name, _ in headers)


def connector_of(members: dict[str, Any], headers: Headers) -> str:
    """Return the name of a record's connector, such as `oracle`; empty if it does not say."""
    in_header = _header_value(dict(headers).get(_CONNECTOR_HEADER) or b"")
    return str(members.get("source_connector") or members.get("connector") or in_header)


def is_rewritten_delete(members: dict[str, Any]) -> bool:
    """Tell whether a row stands for a delete, by `delete.tombstone.handling.mode=rewrite`."""
    return members.get("deleted") in ("true", True)


def _in_headers(headers: Headers) -> dict[str, Any]:
    prefix = _prefix_in(headers)
    return {
        name.removeprefix(prefix): _header_value(value)
        for name, value in headers
        if name.startswith(prefix) and value and len(value) <= _HEADER_BYTES_MAX
    }


def _prefix_in(headers: Headers) -> str:
    """Only Debezium's own header shows that one such as `cdc_source_ts_ms` is an event's."""
    if any(name == _CONNECTOR_HEADER for name, _ in headers):
        for name, _ in headers:
            if name.endswith((*_UNITS_IN_MS,)):
                return name.rpartition("source_ts_")[0]
    return _PREFIX


def _header_value(data: bytes) -> Any:
    """Read what Connect's default converter has written as text, or its `JsonConverter` as JSON."""
    with contextlib.suppress(ValueError, RecursionError):
        value = json.loads(data)
        return value.get("payload") if type(value) is dict else value
    return data.decode(errors="replace")
