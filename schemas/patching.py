"""Documents and the deltas between them. Pure.

A *chained patch* names the version that it was made against, of the same producer and the same log:
it stands for a whole document that travels as deltas. Readers see what a put would have shown them.
A patch without such a base sets fields, each a register of its own.
"""

import enum
import functools
import json
import re
from collections.abc import Sequence
from typing import Any, Final

from schemas.changes import (
    FieldDelta,
    JsonValue,
    Scalar,
    dump_text,
    is_too_deep,
    remove_field,
    set_field,
)
from schemas.errors import MalformedEventError

DOCUMENT_BYTES_MAX: Final = 8 << 20  # what a link carries at most
_INDEX: Final = re.compile(r"/(?:[0-9]+|-)(?:/|\Z)")


class Missing(enum.Enum):
    """Why a document has no value at a path."""

    ABSENT = enum.auto()
    BLOCKED = enum.auto()  # an array or scalar is where the path needs an object


@functools.lru_cache(maxsize=4_096)
def segments(path: str) -> tuple[str, ...]:
    """Split a JSON Pointer (RFC 6901, section 4)."""
    return tuple(part.replace("~1", "/").replace("~0", "~") for part in path.split("/")[1:])


def pointer(parts: Sequence[str]) -> str:
    """Join members to a JSON Pointer."""
    return "".join("/" + part.replace("~", "~0").replace("/", "~1") for part in parts)


@functools.lru_cache(maxsize=4_096)
def has_index(path: str) -> bool:
    """Tell whether a segment of a JSON Pointer could name an element of an array."""
    return _INDEX.search(path) is not None


def value_at(document: dict[str, Any], path: str, *, through_null: bool = True) -> Any:
    """Return the member that a JSON Pointer names through objects alone, or `Missing`."""
    value: Any = document
    for segment in segments(path):
        if not isinstance(value, dict):
            return Missing.ABSENT if value is None and through_null else Missing.BLOCKED
        if segment not in value:
            return Missing.ABSENT
        value = value[segment]
    return value


def plain_value(value: Scalar | JsonValue) -> Any:
    """Return a delta's value as plain JSON value."""
    return json.loads(value["json"]) if isinstance(value, dict) else value


def lay(
    document: dict[str, Any], path: str, value: Scalar | JsonValue, *, is_removed: bool
) -> None:
    """Set or remove one member, its value as deltas have it; see `lay_value`."""
    lay_value(document, path, plain_value(value), is_removed=is_removed)


def lay_value(document: dict[str, Any], path: str, value: Any, *, is_removed: bool) -> None:
    """Set or remove one member; what stands in the way and is no object is replaced by one."""
    parts = segments(path)
    parent, last = document, parts[-1]
    for segment in parts[:-1]:
        child = parent.get(segment)
        if not isinstance(child, dict):
            if is_removed:
                return
            child = parent[segment] = {}
        parent = child
    if is_removed:
        parent.pop(last, None)
    else:
        parent[last] = value


def lay_all(document: dict[str, Any], deltas: Sequence[FieldDelta]) -> None:
    """Lay a patch over a document, in the order of its paths."""
    for delta in sorted(deltas, key=lambda one: one["path"]):
        is_removed = delta["operation"] == "remove"
        lay(document, delta["path"], delta["value"], is_removed=is_removed)


def patched_text(base: str, deltas: Sequence[FieldDelta]) -> str:
    """Return the document that a chained patch stands for.

    Args:
        base: Its base, JSON text of an object.
        deltas: Checked deltas.

    Raises:
        MalformedEventError: The document would be too large or nested too deep.
    """
    document = json.loads(base)
    lay_all(document, deltas)
    text = dump_text(document)
    if len(text.encode()) > DOCUMENT_BYTES_MAX:
        raise MalformedEventError(
            f"patch: the document would have more than {DOCUMENT_BYTES_MAX:,} bytes: split it"
        )
    if is_too_deep(text, document):
        raise MalformedEventError("patch: the document would be nested too deep")
    return text


def diff_texts(base: str, text: str) -> list[FieldDelta] | None:
    """Return deltas that turn one document into another, byte for byte.

    Args:
        base: JSON text of an object, as `dump_document` writes it.
        text: The same of the wanted one.

    Returns:
        None where deltas cannot say it: equal documents, or another order of members.
    """
    old, new = json.loads(base), json.loads(text)
    deltas = _differences((), old, new)
    lay_all(old, deltas)
    return deltas if deltas and dump_text(old) == text else None


def _differences(
    way: tuple[str, ...], old: dict[str, Any], new: dict[str, Any]
) -> list[FieldDelta]:
    deltas = [remove_field(pointer((*way, name))) for name in old if name not in new]
    for name, value in new.items():
        path = (*way, name)
        before = old.get(name)
        if name in old and isinstance(value, dict) and isinstance(before, dict):
            deltas += _differences(path, before, value)
        elif name not in old or not _is_same(before, value):
            deltas.append(set_field(pointer(path), value))
    return deltas


def _is_same(one: object, other: object) -> bool:
    """Tell whether two values are written alike: 1, 1.0 and true are not."""
    if type(one) is not type(other):
        return False
    return dump_text(one) == dump_text(other) if isinstance(one, (list, float)) else one == other
