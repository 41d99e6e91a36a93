"""Reads a value of DWCP's topics without a Schema Registry."""

import json
from typing import Any

from schemas.errors import InvalidChangeError, MalformedEventError
from schemas.framing import Headers
from schemas.input_forms import published_schemas, read_record
from schemas.lifetimes import TTL
from schemas.registry import Record


def read_event(value: bytes, headers: Headers = ()) -> Any:
    """Return an event of any form; a change in JSON becomes a `StateChange` of no region.

    Raises:
        EventError: It is none, or only a registry knows its schema.
    """
    try:
        return read_record(value, headers, schemas_of=published_schemas)[1]
    except MalformedEventError:
        if (other := _other_json(value)) is None:
            raise
        return other


def _other_json(value: bytes) -> Any:
    """Return JSON that is not meant as a change, such as a task graph or a setting."""
    try:
        fields = json.loads(value)
    except (ValueError, RecursionError):
        return None
    if not isinstance(fields, dict):
        return fields
    fields.pop("__faust", None)  # Faust would look for another app's model
    return None if "entity" in fields else fields


def change_fields(change: Record) -> Record:
    """Return a `StateChange` as the fields of a `Change`.

    Raises:
        InvalidChangeError: It has an operation that a `Change` lacks.
    """
    fields: Record = {"entity": change["entity_id"], "type": change["entity_type"]}
    if change["operation"] == "delete":
        fields["delete"] = True
    elif change["operation"] == "put":
        fields["document"] = json.loads(change["document"])
    for delta in change["deltas"]:
        path, operation, value = delta["path"], delta["operation"], _value_of(delta["value"])
        if path == TTL:
            fields[TTL] = value
        elif operation == "remove":
            fields.setdefault("remove", []).append(path)
        elif operation == "insert":
            fields.setdefault("insert", {}).setdefault(path, []).append(value)
        elif operation == "add":
            amounts = fields.setdefault("add", {})
            amounts[path] = amounts.get(path, 0) + value
        elif operation == "set":
            fields.setdefault("patch", {})[path] = value
        else:
            remedy = "a Change cannot hold it: read the topic without value_type"
            raise InvalidChangeError("operation", operation, remedy)
    return fields


def _value_of(stored: Any) -> Any:
    return json.loads(stored["json"]) if isinstance(stored, dict) else stored
