"""What a dump keeps of counters, sets and concurrent fields, and how entities are written back."""

from collections import defaultdict
from collections.abc import Container, Iterator, Sequence
from typing import Any, Final, NamedTuple

from schemas.changes import AMOUNT_MAX, DEPTH_MAX, dump_text, is_too_deep, remove_field
from schemas.errors import InvalidChangeError
from schemas.patching import Missing, pointer, segments, value_at
from streams.state.crdt.entity import Entity
from streams.state.crdt.field_types import CausalField, FieldKey
from streams.state.crdt.paths import parents_of
from streams.state.crdt.reading import contributions, layers, shown_type
from streams.state.rules.excerpts import extent

PATCH_BYTES: Final = 128 << 10
_TOTAL_MAX: Final = AMOUNT_MAX << 20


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
    # A put would show again the fields of merge rules 1 that a tombstone hides.
    items = entity.shown(_dumped_keys(entity)) if entity.is_visible else list(entity.fields.items())
    for path, field, value in layers(item for item in items if item[0][0]):
        root = segments(path)[0]
        if isinstance(field, CausalField):
            roots.add(root)
            fields.append(TypedField(path, field.name, value))
        elif root in roots:
            fields.append(TypedField(path, "removed" if field.is_removed else "register", value))
    if by_path := contributions(items):
        document = entity.materialise() or {}
        for path, by_type in by_path.items():
            if kind := shown_type(value := value_at(document, path), by_type):
                fields.append(TypedField(path, kind, value))
    return fields


def _dumped_keys(entity: Entity) -> set[FieldKey] | None:
    """Return the keys that `typed_fields` needs, if that leaves out many removals."""
    fields = entity.fields
    if (written := fields.written()) is None:
        return None
    roots = {
        pointer(segments(key[0])[:1])
        for key in written
        if isinstance(fields[key], CausalField) and fields[key].merge_rules == 1
    }
    return fields.overlapping(roots).union(written)


def shown_fields(fields: Sequence[TypedField]) -> list[TypedField]:
    """Return the counters, sets and concurrent fields that no later write of a dump hides."""
    shown: dict[str, TypedField] = {}
    inner_paths: defaultdict[str, set[str]] = defaultdict(set)
    for field in fields:
        parents = list(parents_of(field.path))
        # A write turns what is in its way into objects; a removal does not.
        replaced = () if field.type == "removed" else parents
        for path in (field.path, *replaced, *inner_paths.pop(field.path, ())):
            shown.pop(path, None)
        if field.type not in ("register", "removed"):
            shown[field.path] = field
            for parent in parents:
                inner_paths[parent].add(field.path)
    return list(shown.values())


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


def document_patches(document: dict[str, Any], typed: Sequence[TypedField]) -> list[dict[str, Any]]:
    """Return patches that build a document from an empty one, the largest first.

    Patches can grow an entity beyond the size and depth of any one change. Typed fields are left
    to `replacing_writes`, because a set's list cannot be split.
    """
    patches: list[dict[str, Any]] = []
    room_bytes = 0
    members = _members((), document, {segments(field.path) for field in typed})
    for size_bytes, path, value in sorted(members, key=lambda member: -member[0]):
        if size_bytes > room_bytes:
            patches.append({})
            room_bytes = PATCH_BYTES
        patches[-1][path] = value
        room_bytes -= size_bytes
    return patches


def _members(
    parents: tuple[str, ...], members: dict[str, Any], skipped: Container[tuple[str, ...]]
) -> Iterator[tuple[int, str, Any]]:
    """Yield size, path and value of each member, or of its members if it is too large or deep."""
    for name, value in members.items():
        if (names := (*parents, name)) in skipped:
            continue
        path, text = pointer(names), dump_text(value)
        size_bytes = len((path + text).encode())
        can_split = isinstance(value, dict) and value and len(names) < DEPTH_MAX
        if can_split and (size_bytes > PATCH_BYTES or is_too_deep(text, value)):
            yield from _members(names, value, skipped)
        else:
            yield size_bytes, path, value


def ending_writes(path: str, document: dict[str, Any]) -> Iterator[dict[str, Any]]:
    """Yield the changes that end a typed field which a dump lacks, after its document's put."""
    outer_path = extent(document, path)
    if value_at(document, outer_path) is Missing.ABSENT:
        yield {"remove": [outer_path]}


def replacing_writes(field: TypedField) -> Iterator[dict[str, Any]]:
    """Yield the changes that give one of the `shown_fields` the dump's value."""
    path, kind, value = field
    if kind == "counter":
        yield {"patch": {path: value}, "add": {path: 0}}
    elif kind == "set":
        yield {"patch": {path: []}}
        if not value:  # only a discard can create an empty set
            yield {"discard": {path: [None]}}
        yield from ({"insert": {path: members}} for members in _in_patches(path, value))
    else:
        yield from ({"concurrent": {path: sibling}} for sibling in value)


def _in_patches(path: str, members: list[Any]) -> Iterator[list[Any]]:
    """Divide a set into inserts of about `PATCH_BYTES`. Each member repeats the path there."""
    portion: list[Any] = []
    room_bytes = PATCH_BYTES
    for member in members:
        size_bytes = len((path + dump_text(member)).encode())
        if portion and size_bytes > room_bytes:
            yield portion
            portion, room_bytes = [], PATCH_BYTES
        portion.append(member)
        room_bytes -= size_bytes
    if portion:
        yield portion
