"""What a state change may be: built by producers, checked by every fold.

The rules depend only on the change, its place and its append time, never on what a region holds
or what its clock says: so all regions accept and refuse exactly the same changes.
"""

import json
import math
from collections.abc import Iterable, Mapping, Sequence
from typing import Any, Final, Literal, NotRequired, TypedDict

import orjson

from schemas.clocks import STAMP_MAX, stamp_wall_ms
from schemas.errors import (
    ClockAheadError,
    InvalidChangeError,
    MalformedEventError,
    StampTooOldError,
)
from schemas.kernel.reference import ZEROED_DIGITS
from schemas.kernel.selection import kernel

ENTITY_ID_BYTES_MAX: Final = 1_024
DRIFT_MS_MAX: Final = 500  # one bad clock must not win last-writer-wins for ever
AGE_MS_MAX: Final = 7 * 86_400_000
"""Of a stamp when its record is appended, and of the document that a chained patch builds on."""
DEPTH_MAX: Final = 100  # of objects and arrays in each other; Python's JSON gives up below 1,000
WITHHELD: Final = "withheld"
"""Key-space of a change that its region kept to itself: it has no content, only a place."""
ROW_TYPE: Final = "dwcp.row:"
"""Begins the type of an entity that is the row of a shared table."""
LATE: Final = "+late"
"""Ends the id of a change that is sent again with its old stamp, and must replace nothing newer."""
LATE_BLIND: Final = f"+blind{LATE}"
"""Likewise, if its writer left `seen` empty, whatever a node has put there since."""
REROUTED: Final = "+rerouted"
"""Stands before those two in the copy of a misplaced change, unless that was late itself."""
_REROUTED_ENDS: Final = (REROUTED + LATE, REROUTED + LATE_BLIND)
AMOUNT_MAX: Final = 1 << 53  # JSON readers hold whole numbers up to it, and no sum overflows
_LONG_MAX: Final = (1 << 63) - 1
_ENCODER: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), allow_nan=False)
_DOUBLE_DIGITS: Final = b"0" * 309  # an integer with fewer is within the range of a double
_SAMPLE_STEP: Final = 51
_SAMPLED_DIGITS: Final = b"0" * (len(_DOUBLE_DIGITS) // _SAMPLE_STEP)
_REGISTER: Final = frozenset({"set", "remove"})

Scalar = int | float | str | bool | None
Operation = Literal["put", "patch", "delete"]


class JsonValue(TypedDict):
    """A field value that is no scalar."""

    json: str


FieldOperation = Literal["set", "remove", "add", "insert", "discard", "concurrent"]


class FieldDelta(TypedDict):
    """One field written; the operation chooses its type."""

    path: str
    operation: FieldOperation
    value: Scalar | JsonValue


class OriginPosition(TypedDict):
    """How far an origin's log was applied: its next offset."""

    region: str
    offset: int


class StateChange(TypedDict):
    """One change of one entity, as `avro/dwcp.StateChange.avsc` says it."""

    change_id: str
    entity_id: str
    entity_type: str
    key_space: NotRequired[str]
    operation: Operation
    document: str | None
    deltas: Sequence[FieldDelta]
    base_version: NotRequired[int | None]
    hybrid_timestamp: int | None
    origin_region: str
    trace_id: NotRequired[str | None]
    seen: NotRequired[list[OriginPosition]]
    steps: NotRequired[list[Any]]  # only of `schemas.amendments.as_change`
    ttl_s: NotRequired[float | None]  # only after `schemas.lifetimes.split_lifetime`


class WrittenDocument(dict[str, Any]):
    """A document that is stored as its `text`, because floats would round its numbers."""

    def __init__(self, members: Mapping[str, Any], text: str) -> None:
        super().__init__(members)
        self.text = text


def dump_document(document: Mapping[str, Any]) -> str:
    """Write a document as compact JSON text.

    Raises:
        InvalidChangeError: It holds what JSON cannot (NaN, sets, bytes).
    """
    text = dump_value("document", document)
    if type(document) is WrittenDocument:
        return document.text
    if not text.startswith("{"):
        raise InvalidChangeError("document", document, "give a JSON object")
    return text


def dump_text(value: object) -> str:
    """Write a JSON value as compact text: one way, so that equal documents are equal bytes."""
    return kernel.dump_plain(value) or _ENCODER.encode(value)


def dump_value(field: str, value: object) -> str:
    """Write any value as compact JSON text.

    Args:
        field: Where it stands, for the error.
        value: The value.

    Raises:
        InvalidChangeError: It holds what JSON cannot, or is nested too deep.
    """
    if plain_text := kernel.dump_plain(value):
        return plain_text
    try:
        text = _ENCODER.encode(value)
        text.encode()
    except (TypeError, ValueError, RecursionError) as error:
        raise InvalidChangeError(field, value, f"give a JSON value ({error})") from error
    if is_too_deep(text, value):  # its `repr` would take quadratic time
        raise InvalidChangeError(field, text, f"nest at most {DEPTH_MAX} objects and arrays")
    return text


def check_integers(document: str | None, deltas: Iterable[FieldDelta]) -> None:
    """Refuse the integers that Python can write, but that no region would apply.

    Call it after any encryption, since regions do not look into ciphertext.

    Raises:
        InvalidChangeError: One is beyond the range of a double.
    """
    if document:
        _check_integers_of("document", document)
    for delta in deltas:
        if isinstance(value := delta["value"], dict):
            _check_integers_of(delta["path"], value["json"])


def _check_integers_of(field: str, text: str) -> None:
    data = text.encode()
    if _SAMPLED_DIGITS not in data[::_SAMPLE_STEP].translate(ZEROED_DIGITS):
        return  # so many digits in a row would show in the sample
    start = data.translate(ZEROED_DIGITS).find(_DOUBLE_DIGITS)
    if start >= 0 and _json_fault(text, object):
        remedy = "give numbers between -1.79e308 and 1.79e308, and a larger one as a string"
        raise InvalidChangeError(field, f"{data[start : start + 20].decode()}...", remedy)


def seen_positions(vector: Mapping[str, int]) -> list[OriginPosition]:
    """Return the offsets of a token as a change's `seen`; raises `InvalidChangeError`."""
    for region, offset in vector.items():
        check_text("token", region)
        if abs(offset) > _LONG_MAX:
            raise InvalidChangeError("token", offset, "pass the token of a read, unchanged")
    return [{"region": region, "offset": offset} for region, offset in vector.items()]


def set_field(path: str, value: object) -> FieldDelta:
    """Return the delta that sets `path`, a JSON Pointer, to a JSON value.

    Raises:
        InvalidChangeError: The path is no pointer to a member, or the value is not JSON.
    """
    return field_delta(path, "set", value)


def field_delta(path: str, operation: FieldOperation, value: object) -> FieldDelta:
    """Return the delta of an operation that takes a JSON value; see `set_field`."""
    check_path(path)
    if isinstance(value, float) and not math.isfinite(value):
        raise InvalidChangeError(path, value, "JSON has no such number: give a finite one")
    is_scalar = value is None or isinstance(value, (bool, float, str))
    if isinstance(value, str):
        dump_value(path, value)
    if is_scalar or (isinstance(value, int) and -_LONG_MAX <= value <= _LONG_MAX):
        return {"path": path, "operation": operation, "value": value}  # type: ignore[typeddict-item] # narrowed above
    return {"path": path, "operation": operation, "value": {"json": dump_value(path, value)}}


def remove_field(path: str) -> FieldDelta:
    """Return the delta that removes the field at `path`, a JSON Pointer."""
    check_path(path)
    return {"path": path, "operation": "remove", "value": None}


def is_amount(amount: object) -> bool:
    """Tell whether a counter can take it."""
    return type(amount) in (int, float) and abs(amount) <= AMOUNT_MAX  # type: ignore[arg-type] # narrowed


def check_path(path: object) -> None:
    """Raise InvalidChangeError unless `path` is a JSON Pointer to a member."""
    if not isinstance(path, str) or not path.startswith("/"):
        raise InvalidChangeError("path", path, "give a JSON Pointer such as /status/phase")
    if path.count("/") > DEPTH_MAX:
        raise InvalidChangeError("path", path, f"nest at most {DEPTH_MAX} objects")
    check_text("path", path)


def check_text(field: str, text: object) -> int:
    """Return the size of a text in UTF-8, bytes.

    Raises:
        InvalidChangeError: It is no text, or has half a surrogate pair, which JSON lets in.
    """
    if not isinstance(text, str):
        raise InvalidChangeError(field, text, "give a string")
    try:
        return len(text.encode())
    except UnicodeEncodeError as error:
        raise InvalidChangeError(field, text, "give valid Unicode") from error


def check_entity_id(entity_id: object) -> None:
    """Raise InvalidChangeError unless `entity_id` can name an entity."""
    if not 0 < check_text("entity", entity_id) <= ENTITY_ID_BYTES_MAX:
        raise InvalidChangeError("entity", entity_id, "give 1 to 1,024 bytes of UTF-8")


def is_withheld(change: StateChange) -> bool:
    """Tell whether a change stands for one that must not be here."""
    return not change["entity_id"] and change.get("key_space") == WITHHELD


def is_rerouted(change: StateChange) -> bool:
    """Tell whether a change is late only because it was misplaced."""
    return change["change_id"].endswith(_REROUTED_ENDS)


def overwrites(change: StateChange) -> bool:
    """Tell whether a change has a part that a later stamp hides: all but counters and sets do."""
    deltas = change["deltas"]
    return not deltas or any(delta["operation"] in _REGISTER for delta in deltas)


def only_overwrites(change: StateChange) -> bool:
    """Tell whether a change has only such parts, so that applying it twice does no harm."""
    return are_overwrites(change["deltas"])


def are_overwrites(deltas: Iterable[FieldDelta]) -> bool:
    """Tell whether deltas only set and remove, so that a later put leaves nothing of them."""
    return all(delta["operation"] in _REGISTER for delta in deltas)


def check_change(change: StateChange, record_time_ms: int, *, clamps: bool = False) -> int:
    """Check a change read from a log and return its hybrid timestamp.

    Args:
        change: As decoded by the registry.
        record_time_ms: When its origin's Kafka appended it, Unix milliseconds.
        clamps: A stamp in the future becomes that time, as under merge rules 2.

    Raises:
        MalformedEventError: It breaks a rule of its schema's documentation.
        ClockAheadError: Its producer's clock was more than 500 ms ahead of the broker's.
        StampTooOldError: It was stamped more than a week before it was appended.
    """
    if not 0 < len(change["entity_id"].encode()) <= ENTITY_ID_BYTES_MAX:
        raise MalformedEventError("entity_id: give 1 to 1,024 bytes of UTF-8")
    _check_content(change)
    stamp = change["hybrid_timestamp"]
    if stamp is None:
        return record_time_ms << 16
    if not 0 <= stamp <= STAMP_MAX:
        raise MalformedEventError(f"hybrid_timestamp = {stamp}: give milliseconds << 16 | count")
    ahead_ms = stamp_wall_ms(stamp) - record_time_ms
    if ahead_ms > DRIFT_MS_MAX:
        if clamps:
            return record_time_ms << 16
        raise ClockAheadError(
            f"hybrid_timestamp is {ahead_ms:,} ms ahead of the append time, {DRIFT_MS_MAX} ms are "
            "allowed: correct the producer's clock and send the change again"
        )
    if ahead_ms < -AGE_MS_MAX:
        raise StampTooOldError(
            f"hybrid_timestamp is {-ahead_ms / 86400000:.1f} days older than the append time, "
            f"{AGE_MS_MAX // 86400000} are allowed: send it with a new timestamp"
        )
    return stamp


def _check_content(change: StateChange) -> None:
    operation, document, deltas = change["operation"], change["document"], change["deltas"]
    if operation == "patch":
        if not (deltas or "ttl_s" in change) or document is not None:
            raise MalformedEventError("patch: give at least one delta and no document")
        for delta in deltas:
            _check_delta(delta)
            if delta["operation"] not in _REGISTER and change.get("base_version") is not None:
                raise MalformedEventError(f"{delta['path']}: a chained patch only sets and removes")
        return
    if deltas:
        raise MalformedEventError(f"{operation}: give no deltas")
    if change.get("base_version") not in (None, change["hybrid_timestamp"]):
        raise MalformedEventError(f"{operation}: base_version is its own stamp, or null")
    if operation == "delete":
        if document is not None:
            raise MalformedEventError("delete: give no document")
    elif fault := _json_fault(document or "null", dict):
        raise MalformedEventError(f"put: document has to be a JSON object as text: {fault}")


def _check_delta(delta: FieldDelta) -> None:
    path, value = delta["path"], delta["value"]
    if not path.startswith("/"):
        raise MalformedEventError(f"path = {path[:100]!r}: give a JSON Pointer such as /status")
    if path.count("/") > DEPTH_MAX:
        raise MalformedEventError(f"path = {path[:100]!r}...: nest at most {DEPTH_MAX} objects")
    if isinstance(value, float) and not math.isfinite(value):
        raise MalformedEventError(f"{path} = {value}: JSON has no such number")
    if isinstance(value, dict) and (fault := _json_fault(value["json"], object)):
        raise MalformedEventError(f"{path}: the value has to be JSON text: {fault}")
    if delta["operation"] == "add" and not is_amount(value):
        raise MalformedEventError(f"{path} = {value!r:.100}: add a number between -2^53 and 2^53")
    if delta["operation"] == "remove" and value is not None:
        raise MalformedEventError(f"{path}: a removed field has no value")


def _json_fault(text: str, kind: type) -> str | None:
    """Return why regions refuse a JSON text, if they do."""
    try:
        if kernel.is_plain_object(text.encode()):
            return None
        value = orjson.loads(text)
    except UnicodeEncodeError:
        return "give valid Unicode"
    except orjson.JSONDecodeError as error:
        if "memory" in error.msg:  # the text may be good, and other regions will apply it
            raise MemoryError(error.msg) from error
        return f"{error.msg}, at character {error.pos + 1}"
    if not isinstance(value, kind):
        return "it is another value"
    return f"nest it at most {DEPTH_MAX} levels deep" if is_too_deep(text, value) else None


def is_too_deep(text: str, value: object) -> bool:
    """Tell whether a JSON value, written as `text`, is nested too deep for readers."""
    if text.count("{") + text.count("[") <= DEPTH_MAX:
        return False
    level = [value]
    for _ in range(DEPTH_MAX):
        level = [child for parent in level for child in _children(parent)]
        if not level:
            return False
    return True


def _children(parent: Any) -> list[Any]:
    children = parent.values() if isinstance(parent, dict) else parent
    return [child for child in children if isinstance(child, (dict, list, tuple))]
