"""How a table's rows are stored as entities, and marked in its output. Pure."""

from collections.abc import Iterable, Iterator
from functools import lru_cache
from typing import Final, NamedTuple

import xxhash

from connectors.log import Headers, NewRecord
from schemas.changes import LATE, ROW_TYPE, StateChange
from schemas.framing import PREFIX_BYTES, is_framed
from schemas.registry import encode_event
from streams.state.tables.stamps import is_old

PRODUCER: Final = "dwcp.table"
OLD_ROW: Final = f"+old{LATE}"  # ends the id of an old record's change
ROW_HEADER: Final = "dwcp.row"
"""In the output: the hash of the value without its schema id, a space, and the entity's id."""
CHANGE_BYTES: Final = 512  # of a record with one change, besides its id and document, at most

_BATCH_CHARACTERS: Final = 64 << 10
_BATCH_CHANGES: Final = 500


class RowType(NamedTuple):
    """The names of a row's shapes; a tombstone has no value."""

    key: str
    value: str


class Row(NamedTuple):
    """A put, or without a document a delete."""

    entity_id: str
    entity_type: str
    document: str | None


@lru_cache(maxsize=4_096)
def entity_type_of(key_shape: str, value_shape: str) -> str:
    """Return the entity type that names a row's shapes."""
    return f"{ROW_TYPE}{key_shape}:{value_shape}"


def row_type_of(entity_type: str) -> RowType | None:
    """Return the shapes that an entity type names; None if no table wrote the entity."""
    if not entity_type.startswith(ROW_TYPE):
        return None
    key, _, value = entity_type.removeprefix(ROW_TYPE).partition(":")
    return RowType(key, value.partition(":")[0])  # see `marks`


def row_change(row: Row, stamp: int, region: str, source: str) -> StateChange:
    """Return a row's change; `source` says where it came from, for people."""
    return {
        "change_id": source + (OLD_ROW if is_old(stamp) else LATE),
        "entity_id": row.entity_id,
        "entity_type": row.entity_type,
        "operation": "delete" if row.document is None else "put",
        "document": row.document,
        "deltas": [],
        "hybrid_timestamp": stamp,
        "origin_region": region,
    }


def state_records(changes: Iterable[StateChange]) -> Iterator[NewRecord]:
    """Pack changes into records of `dwcp.state`. A large one gets a record of its own."""
    batch: list[StateChange] = []
    size = 0
    for change in changes:
        change_size = len(change["entity_id"] + change["entity_type"]) + len(
            change["document"] or ""
        )
        if batch and (size + change_size > _BATCH_CHARACTERS or len(batch) >= _BATCH_CHANGES):
            yield _state_record(batch)
            batch, size = [], 0
        batch.append(change)
        size += change_size
    if batch:
        yield _state_record(batch)


def row_header(entity_id: str, data: bytes | None = None) -> tuple[str, bytes]:
    """Return the header of a record of the output, given its value without the schema's id."""
    # A tombstone has the hash of no bytes, so an empty value needs another.
    digest = 0 if data == b"" else xxhash.xxh3_64_intdigest(data or b"")
    return ROW_HEADER, b"%016x %b" % (digest, entity_id.encode(errors="surrogateescape"))


def entity_id_in(headers: Headers) -> str | None:
    """Return the entity that a record of the output names, if it does."""
    for name, value in headers:
        if name == ROW_HEADER:
            return value.partition(b" ")[2].decode(errors="surrogateescape")
    return None


def is_echo(entity_id: str, value: bytes | None, headers: Headers) -> bool:
    """Tell whether a record of the input is an unchanged copy of one of the table's output."""
    if not any(name == ROW_HEADER for name, _ in headers):
        return False
    # If it is plain bytes, it only seems to have an id.
    meanings = (value, value[PREFIX_BYTES:]) if value and is_framed(value) else (value,)
    return any(row_header(entity_id, one) in headers for one in meanings)


def _state_record(changes: list[StateChange]) -> NewRecord:
    return NewRecord(None, encode_event("StateBatch", {"producer": PRODUCER, "changes": changes}))
