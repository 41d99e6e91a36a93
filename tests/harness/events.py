"""State changes for tests: short to write, complete."""

import io
from typing import Any

import fastavro

from schemas.changes import FieldDelta, StateChange
from schemas.registry import HEADER_BYTES, encode_event, event_header
from streams.state.crdt.partition import PartitionState
from streams.state.snapshots.format import encode_bucket

APPENDED_MS = 1_700_000_000_000


def put(entity: str, document: str | None = "{}", **fields: Any) -> StateChange:
    """Return a put."""
    return change(entity, operation="put", document=document, **fields)


def patch(entity: str, *deltas: FieldDelta, **fields: Any) -> StateChange:
    """Return a patch."""
    return change(entity, operation="patch", deltas=list(deltas), **fields)


def delete(entity: str, **fields: Any) -> StateChange:
    """Return a delete."""
    return change(entity, operation="delete", **fields)


def change(entity: str, **fields: Any) -> StateChange:
    """Return a change of region `ams`, stamped with its append time unless a field says else."""
    plain: Any = {
        "change_id": "c-1",
        "entity_id": entity,
        "entity_type": "vm",
        "operation": "delete",
        "document": None,
        "deltas": [],
        "hybrid_timestamp": None,
        "origin_region": "ams",
    }
    made: StateChange = plain | fields
    return made


def event(one: StateChange) -> bytes:
    """Encode a change as a record's value."""
    return encode_event("StateChange", dict(one))


def batch(*changes: StateChange) -> bytes:
    """Encode changes as one record's value."""
    return encode_event("StateBatch", {"producer": "test", "changes": list(changes)})


def header_before_switch(name: str) -> bytes:
    """Return the newest header that an event is written with under merge rules 1."""
    if name == "SnapshotBucket":
        return encode_bucket(PartitionState(0, 1), 0)[0][:HEADER_BYTES]
    return event_header(name)


def encode_with(parsed: Any, datum: Any) -> bytes:
    """Encode by any parsed schema, without header."""
    out = io.BytesIO()
    fastavro.schemaless_writer(out, parsed, datum)
    return out.getvalue()
