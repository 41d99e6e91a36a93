"""What a dump keeps of counters, sets and concurrent fields, and how they are written back."""

import json
from collections.abc import Iterator
from typing import Any, Final, NamedTuple

from schemas.changes import AMOUNT_MAX, remove_field
from schemas.errors import InvalidChangeError
from schemas.patching import segments
from streams.state.entity import Entity
from streams.state.field_types import Merged

_TOTAL_MAX: Final = 1 << 64


class TypedField(NamedTuple):
    """A field in a dump.

    Attributes:
        path: A JSON Pointer.
        type: `counter`, `set` or `concurrent`; `register` or `removed` for a later plain write
            that may hide one of those.
        value: A counter's total, a list of members or concurrent values, or a register's value.
    """

    path: str
    type: str
    value: Any


def typed_fields(entity: Entity) -> list[TypedField]:
    """Return what an entity's document alone cannot restore, in the order it was written."""
    roots = set()
    fields = []
    for (path, kind), field in sorted(entity.fields.items(), key=lambda f: (f[1].version, f[0])):
        root = segments(path)[0]
        if isinstance(field, Merged):
            roots.add(root)
        if root in roots:
            fields.append(TypedField(path, "removed" if field.is_removed else kind, field.show()))
    return fields


def parse_typed_field(written: object) -> TypedField:
    """Check one entry of a dump's `typed_fields`; raises `InvalidChangeError`."""
    match written:
        case {"path": str(path), "type": str(kind), "value": value} if _fits(kind, value):
            remove_field(path)  # checks the path
            return TypedField(path, kind, value)
    remedy = "give path, type and value: a number for a counter, a list for a set or concurrent"
    raise InvalidChangeError("typed_fields", written, remedy)


def _fits(kind: str, value: Any) -> bool:
    if kind == "counter":
        return type(value) in (int, float) and abs(value) <= _TOTAL_MAX
    return (
        isinstance(value, list)
        if kind in ("set", "concurrent")
        else kind in ("register", "removed")
    )


def restoring_writes(field: TypedField, current: Any) -> Iterator[dict[str, Any]]:
    """Yield the changes that bring a field from its current value, or None, to the dump's."""
    path, kind, value = field
    if kind == "counter":
        missing = value - (current or 0)
        while abs(missing) > AMOUNT_MAX:
            step = AMOUNT_MAX if missing > 0 else -AMOUNT_MAX
            yield {"add": {path: step}}
            missing -= step
        yield {"add": {path: missing}}
    elif kind == "set":
        wanted = {json.dumps(member, sort_keys=True) for member in value}
        # Only a discard can create an empty set.
        for member in current or ([] if value else [None]):
            if json.dumps(member, sort_keys=True) not in wanted:
                yield {"discard": {path: [member]}}
        yield from ({"insert": {path: [member]}} for member in value)
    elif kind == "concurrent":
        yield from ({"concurrent": {path: sibling}} for sibling in value)
    else:
        yield {"remove": [path]} if kind == "removed" else {"patch": {path: value}}
