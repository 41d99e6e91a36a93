"""A change as services write it: JSON, in `POST /state` and in `dwcp.state` alike."""

import json
from collections.abc import Callable, Mapping, Sequence
from typing import Any, Final, NamedTuple, Self

import orjson

from schemas.changes import FieldDelta, StateChange, check_entity_id, check_text, dump_document
from schemas.errors import InvalidChangeError, MalformedEventError
from schemas.field_writes import field_deltas, needs_seen
from schemas.kernel.selection import kernel
from schemas.lifetimes import TTL, lifetime_deltas

_FIELDS: Final[Mapping[str, type]] = {
    "patch": dict,
    "remove": list,
    "add": dict,
    "insert": dict,
    "discard": dict,
    "concurrent": dict,
}
_EXPECTED: Final[Mapping[str, tuple[type, ...]]] = {
    "entity": (str,),
    "type": (str,),
    "document": (dict, type(None)),
    **{name: (kind,) for name, kind in _FIELDS.items()},
    "token": (str,),
    TTL: (object,),  # `lifetime_deltas` checks it
}
_PATCH_FIELDS: Final = frozenset(_FIELDS)
CHANGE_FIELDS: Final = frozenset(_EXPECTED)

Written = dict[str, Any]
Dump = Callable[[Mapping[str, Any]], str]


class Content(NamedTuple):
    """What a change writes, beside its lifetime: a put's document as text, or a patch's deltas."""

    document: str | None
    deltas: Sequence[FieldDelta]

    @classmethod
    def of(cls, written: Mapping[str, Any], dump: Dump = dump_document) -> Self:
        """Encode that of a change; raises `InvalidChangeError`."""
        if "document" not in written:
            return cls(None, field_deltas(written))
        return cls(None if written["document"] is None else dump(written["document"]), ())


def check_written(change: Any, dump: Dump = dump_document) -> str | None:
    """Check a change as services write it, as `POST /state` takes it.

    Returns:
        Its document as text, if it has one.

    Raises:
        InvalidChangeError: Names the field, its value and the remedy.
    """
    check_form(change)
    return Content.of(change, dump).document


def check_form(change: Any) -> None:
    """As `check_written`, but without what `Content.of` checks."""
    if not isinstance(change, dict):
        raise InvalidChangeError("change", change, "send an object")
    for name, value in change.items():
        if name not in _EXPECTED:
            raise InvalidChangeError(name, value, f"known are {', '.join(_EXPECTED)}")
        if not isinstance(value, _EXPECTED[name]):
            raise InvalidChangeError(name, value, "it has the wrong type")
    if "entity" not in change:
        raise InvalidChangeError("entity", None, "name the entity")
    is_renewal = TTL in change and lifetime_deltas(change) and "document" not in change
    if ("document" in change) == (not _PATCH_FIELDS.isdisjoint(change)) and not is_renewal:
        remedy = f"send either document, or {', '.join(_FIELDS)}"
        raise InvalidChangeError("document", change.get("document"), remedy)
    check_entity_id(change["entity"])
    check_text("type", change.get("type", ""))


def read_written(value: bytes, region: str) -> StateChange:
    """Read a change that a service wrote to its region's log as JSON.

    It takes the record's append time, and the region whose log it stands in.

    Raises:
        MalformedEventError: It is no change, or one that only a node can write.
    """
    try:
        written, dump = parse_written(value)
        document = check_written(written, dump)
        has_document = "document" in written
        deltas = [] if has_document else _blind_deltas(written)
    except (ValueError, RecursionError, InvalidChangeError) as error:
        raise MalformedEventError(f"a change as JSON: {error}") from error
    return {
        "change_id": "json/0",
        "entity_id": written["entity"],
        "entity_type": written.get("type", ""),
        "operation": "patch" if not has_document else "delete" if document is None else "put",
        "document": document,
        "deltas": deltas + lifetime_deltas(written) if TTL in written else deltas,
        "hybrid_timestamp": None,
        "origin_region": region,
    }


def parse_written(value: bytes) -> tuple[Any, Dump]:
    """Return a JSON value, and the quickest way to write its document as `dump_document` does."""
    if kernel.is_plain_object(value):
        try:
            return orjson.loads(value), _dump_plain
        except orjson.JSONDecodeError:  # it is no UTF-8; `json` words the error
            pass
    return json.loads(value), dump_document


def _dump_plain(document: Mapping[str, Any]) -> str:
    return orjson.dumps(document).decode()


def _blind_deltas(written: Mapping[str, Any]) -> list[FieldDelta]:
    """Return the deltas of a change whose writer need not have read anything."""
    deltas = field_deltas(written)
    if needs_seen(deltas):
        remedy = "write discard and concurrent over HTTP: they depend on what was read"
        raise InvalidChangeError("operation", "", remedy)
    return deltas
