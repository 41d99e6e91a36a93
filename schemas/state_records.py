"""Reads the changes in a record of the state topic, whichever format its producer chose."""

from collections.abc import Iterable
from typing import Any, Final

from schemas.amendments import MERGE_RULES, as_change
from schemas.changes import StateChange
from schemas.errors import UnknownSchemaError, WrongEventTypeError
from schemas.registry import decode_event, encode_event
from schemas.written_changes import read_written

MARK: Final = encode_event("StateBatch", {"producer": "", "changes": []})
"""A record without changes. It only has an offset and a time."""


def changes_of(value: bytes | None, region: str) -> tuple[str, Iterable[StateChange]]:
    """Return the producer's name and its changes; `region` is whose log the record is of."""
    if value is None:
        raise WrongEventTypeError(
            "a Kafka tombstone in the state topic: delete with a StateChange, operation delete"
        )
    if value.lstrip()[:1] == b"{":  # every record passes here, and `startswith` is slower
        return "json", [read_written(value, region)]
    name, record = decode_event(value)
    if name == "StateBatch":
        changes: list[StateChange] = record["changes"]
        return record["producer"], changes
    if name == "StateChange":
        change: Any = record  # the schema is the type
        return record["change_id"].rpartition("/")[0], [change]
    if name == "Amendment":
        return "", [as_change(record, region)]
    if name == "RulesSwitch" and record["merge_rules"] > MERGE_RULES:
        raise UnknownSchemaError(f"merge rules {record['merge_rules']}: upgrade this node")
    if name in ("RecordSkipped", "RulesSwitch"):
        return "", []  # they concern the partition, not an entity
    raise WrongEventTypeError(f"{name} in the state topic: produce StateChange or StateBatch")
