"""The events that only nodes write to `dwcp.state`: the switch of merge rules, and amendments."""

import json
from collections.abc import Mapping
from decimal import Decimal, InvalidOperation
from typing import Any, Final, Literal, NamedTuple, TypedDict

from schemas.changes import LATE, FieldDelta, JsonValue, Scalar, StateChange, check_change
from schemas.clocks import STAMP_MAX
from schemas.errors import MalformedEventError
from schemas.registry import Record, encode_event

MERGE_RULES: Final = 2  # the newest
SWITCH: Final = encode_event("RulesSwitch", {"merge_rules": MERGE_RULES})
AMENDMENT_ID: Final = "amendment/0"
CORRECTION_ID: Final = f"dwcp.correction/0{LATE}"  # see `streams.state.rules.corrections`
_RESET_TYPES: Final = frozenset(
    {"sum", "members", "siblings", "base", "excluded", "set", "concurrent", "lifetime"}
)
_TOTAL_DIGITS_MAX: Final = 400

StepOperation = Literal[
    "put", "delete", "set", "remove", "keep", "exclude", "retire", "reset", "void", "retract"
]


class Step(TypedDict):
    """One write of an amendment, as `avro/dwcp.AmendmentStep.avsc` describes it."""

    operation: StepOperation
    path: str
    value: Scalar | JsonValue
    field_type: str
    region: str
    offset: int
    index: int


class Undo(NamedTuple):
    """What other regions need to know about the amendment of a refused change.

    Attributes:
        change_index: Of that change in its record.
        seen: By region, the offset from which its origin had applied nothing of the entity.
        entity_type: The type that the change has replaced, until its correction; or empty.
        previewed: The regions and offsets of the later amendments that its origin had as previews.
    """

    change_index: int
    seen: Mapping[str, int]
    entity_type: str = ""
    previewed: frozenset[tuple[str, int]] = frozenset()


def step(operation: StepOperation, path: str, value: Scalar | JsonValue = None) -> Step:
    """Return a step that names no contributions."""
    return Step(
        operation=operation, path=path, value=value, field_type="", region="", offset=0, index=0
    )


def as_change(amendment: Record, region: str) -> StateChange:
    """Return an amendment as a patch with `steps`.

    Its document and deltas hold the steps' values, so that residency and the search for clear text
    treat it like any other change.
    """
    steps: list[Step] = amendment["steps"]
    documents = [str(one["value"]) for one in steps if one["operation"] == "put"]
    return {
        "change_id": AMENDMENT_ID,
        "entity_id": amendment["entity_id"],
        "entity_type": "",
        "operation": "patch",
        "document": documents[-1] if documents else None,
        "deltas": [_as_delta(one) for one in steps if one["operation"] != "put"],
        "hybrid_timestamp": amendment["hybrid_timestamp"],
        "origin_region": region,
        "steps": steps,
    }


def check_amendment(change: StateChange) -> int:
    """Check what `as_change` returned, since any producer could have written it; return its stamp.

    Raises:
        MalformedEventError: A step cannot be applied.
    """
    stamp = change["hybrid_timestamp"]
    if stamp is None or not 0 <= stamp <= STAMP_MAX:
        raise MalformedEventError(f"an amendment with hybrid_timestamp = {stamp}")
    plain: Any = {**change, "hybrid_timestamp": None, "document": None}
    for one in change["steps"]:
        content: dict[str, Any]
        if one["operation"] == "put":
            content = {"operation": "put", "document": str(one["value"]), "deltas": []}
        else:
            delta = {"path": one["path"], "operation": "set", "value": one["value"]}
            is_root = one["path"] == "" and one["operation"] in ("delete", "keep", "reset")
            content = {"deltas": [delta | {"path": "/"} if is_root else delta]}
        check_change(plain | content, 0)
        if one["operation"] in ("reset", "retract") and not _is_valid_reset(one):
            raise MalformedEventError(f"an amendment cannot reset {one['path']!r:.100} like this")
    return stamp


def _as_delta(one: Mapping[str, Any]) -> FieldDelta:
    is_ttl = one["operation"] == "reset" and one["field_type"] == "lifetime"
    is_empty_parent = one["operation"] == "keep" and one["value"] == {"json": "{}"}
    value = None if is_empty_parent or is_ttl else one["value"]
    return {"path": one["path"], "operation": "set", "value": value}


def _is_valid_reset(reset: Mapping[str, Any]) -> bool:
    value = reset["value"]
    if reset["operation"] == "reset" and reset["field_type"] != "sum":
        return reset["field_type"] in _RESET_TYPES and isinstance(value, str | None)
    try:
        name, count, total = json.loads(value)
        number = Decimal(total)
    except (TypeError, ValueError, RecursionError, InvalidOperation):
        return False
    is_number = type(total) in (int, str) and number.is_finite()
    is_named = isinstance(name, str) and name.startswith(f"{reset['region']}/")
    return (
        is_named and type(count) is int and is_number and abs(number.adjusted()) < _TOTAL_DIGITS_MAX
    )
