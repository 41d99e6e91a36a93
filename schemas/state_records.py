"""Reads the changes in a record of the state topic, whichever format its producer chose."""

from collections.abc import Iterable
from typing import Any

from schemas.changes import StateChange
from schemas.errors import WrongEventTypeError
from schemas.registry import decode_event
from schemas.written_changes import read_written


def changes_of(value: bytes | None, region: str) -> tuple[str, Iterable[StateChange]]:
    """Return the producer's name and its changes; `region` is whose log the record is of."""
    if value is None:
        raise WrongEventTypeError(
            "a Kafka tombstone in the state topic: delete with a StateChange, operation delete"
        )
    if value.lstrip().startswith(b"{"):
        return "json", [read_written(value, region)]
    name, record = decode_event(value)
    if name == "StateBatch":
        changes: list[StateChange] = record["changes"]
        return record["producer"], changes
    if name == "StateChange":
        change: Any = record  # the schema is the type
        return record["change_id"].rpartition("/")[0], [change]
    if name == "RecordSkipped":
        return "", []  # whoever waits for it looks ahead: `streams.state.pauses`
    raise WrongEventTypeError(f"{name} in the state topic: produce StateChange or StateBatch")
