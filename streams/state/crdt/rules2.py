"""Merge rules 2: what every region does with a change, and with an amendment. Pure.

A change alone does all that follows from its origin's log: it writes values, adds and inserts, and
resets what its own region had contributed to the paths that it replaces. What depends on the merged
state is decided once, at the origin, and arrives as an amendment: `streams.state.rules`.
"""

import json
from collections.abc import Mapping, Sequence
from typing import Any, Final

from connectors.ciphertext.clear_text import is_ciphertext
from schemas.amendments import Step
from schemas.changes import FieldDelta
from schemas.ids import Version
from schemas.patching import Missing, has_index, pointer, segments, value_at
from streams.state.crdt.documents import lacks_names, parse_document
from streams.state.crdt.field_types import CausalField, FieldKey, Write
from streams.state.crdt.fields import Fields
from streams.state.crdt.paths import parents_of
from streams.state.crdt.rules1 import AddWinsSet, Concurrent
from streams.state.crdt.rules2_types import (
    Base,
    Contributions,
    Excluded,
    Lifetime,
    Members,
    Retired,
    Run,
    Siblings,
    Sum,
    Value,
)

CONTRIBUTION_TYPES: Final[Mapping[str, type[Contributions]]] = {
    kind.name: kind for kind in (Sum, Members, Siblings, Base, Excluded, Lifetime)
}
REPLACING: Final = frozenset({"set", "remove", "concurrent"})
# An amendment lands after later changes of its region, so those cannot reset what it writes.
_WRITTEN_BY_CHANGES: Final = frozenset({Sum.name, Members.name, Siblings.name, Lifetime.name})
_RESETTABLE: Final[Mapping[str, type[CausalField]]] = {
    **CONTRIBUTION_TYPES,
    AddWinsSet.name: AddWinsSet,
    Concurrent.name: Concurrent,
}


def in_order(deltas: Sequence[FieldDelta]) -> Sequence[FieldDelta]:
    """Return deltas as they take effect: as given, but a path before the paths inside it."""
    for delta in deltas:
        if "~" in (path := delta["path"]) or path.rfind("/"):
            break
    else:
        return deltas  # all at the top
    ordered: list[FieldDelta] = [
        {**delta, "path": pointer(segments(delta["path"]))} if "~" in delta["path"] else delta
        for delta in deltas
    ]
    if len(ordered) > 1:
        paths = {delta["path"] for delta in ordered}
        ordered.sort(key=lambda delta: len(paths.intersection(parents_of(delta["path"]))))
    return ordered


def needs_keys(delta: FieldDelta) -> bool:
    """Tell whether a delta may index an encrypted array, so that only an amendment writes it."""
    return is_ciphertext(delta["value"]) and has_index(delta["path"])


def is_mentioned(document: dict[str, Any], path: str) -> bool:
    """Tell whether a put has a value at a path, or one that leaves no room for it."""
    return value_at(document, path, through_null=False) is not Missing.ABSENT


def apply_patch(
    fields: Fields,
    deltas: Sequence[FieldDelta],
    write: Write,
    document_version: Version | None,
    *,
    resets: bool,
) -> int:
    """Apply a patch, and return what it adds to the fingerprint."""
    added = 0
    last_operations: dict[str, str] = {}
    for number, delta in enumerate(in_order(deltas)):
        path, operation = delta["path"], delta["operation"]
        if operation == "remove" and last_operations.get(path) == operation:
            continue  # it would visit all fields below the path again
        last_operations[path] = operation
        if operation == "add":
            counter = fields.ensure(path, Sum)
            before = counter.hash
            counter.add(delta["value"], write, path, number)  # type: ignore[arg-type] # checked
            added += counter.hash - before
        elif operation in ("set", "remove"):
            covered = fields.within(path, but=Value.name)
            if covered and resets:
                added += _reset_own(fields, covered, write.version.region)
            if not needs_keys(delta):
                added += _write(fields, delta, write, document_version, covered)
        else:
            kind = Siblings if operation == "concurrent" else Members
            if resets and kind is Siblings:  # of the siblings themselves, `seen` decides
                covered = fields.within(path, but=Siblings.name)
                added += _reset_own(fields, covered, write.version.region)
            added += fields.ensure(path, kind).apply(delta, write)
            fields.may_have_garbage = True
    return added


def reset_for_put(fields: Fields, text: str | None, region: str) -> int:
    """Reset a region's contributions that its put mentions, or all of them for a delete."""
    keys = [key for key in fields if key[1] in _WRITTEN_BY_CHANGES]
    if text is not None:
        keys = [key for key in keys if key[0]]
        if lacks_names(text, [segments(path)[0] for path, _ in keys]):
            return 0
        document = parse_document(text)
        keys = [key for key in keys if is_mentioned(document, key[0])]
    return _reset_own(fields, keys, region)


def apply_step(fields: Fields, step: Step, write: Write, document_version: Version | None) -> int:
    """Apply one step of an amendment, and return what it adds to the fingerprint."""
    operation, path = step["operation"], step["path"]
    delta: Any = step  # it has a delta's keys
    fields.may_have_garbage = True
    if operation in ("set", "remove", "void"):
        if operation != "set":
            delta = delta | {"operation": "remove", "value": operation == "void" or None}
        return _write(fields, delta, write, document_version, fields.within(path, but=Value.name))
    if operation == "retract":
        counter = fields.ensure(path, Sum)
        before = counter.hash
        counter.retract(Run(*json.loads(str(step["value"]))), write, path)
        return counter.hash - before
    if operation in ("keep", "exclude"):
        kind = Base if operation == "keep" else Excluded
        return fields.ensure(path, kind).apply(delta, write)
    if operation == "retire":
        keys = fields.at([path])
        before = sum(map(fields.hash_of, keys))
        fields.ensure(path, Retired).apply(delta | {"operation": "remove", "value": None}, write)
        return sum(map(fields.hash_of, keys)) - before
    return _reset(fields, step, write)


def remove_replaced(fields: Fields) -> None:
    """After a join, remove the values that a newer one above them has replaced."""
    for key in [key for key in fields if key[1] == Value.name]:
        if _is_replaced(fields, key[0], fields[key].version):
            fields.remove(key)


def _write(
    fields: Fields,
    delta: FieldDelta,
    write: Write,
    document_version: Version | None,
    covered: Sequence[FieldKey],
) -> int:
    """Write a value, and remove the older values among the `covered` fields."""
    path, version = delta["path"], write.version
    if document_version is not None and version < document_version:
        return 0
    if _is_replaced(fields, path, version):
        return 0
    added = fields.ensure(path, Value).apply(delta, write)
    if added is None:
        return 0
    if delta["operation"] == "remove":
        fields.may_have_garbage = True
    for key in covered:
        if key[1] == Value.name and fields[key].version < version:
            added -= fields.remove(key).hash
    return added


def _is_replaced(fields: Fields, path: str, version: Version) -> bool:
    while path := path.rpartition("/")[0]:
        above = fields.get((path, Value.name))
        if above is not None and above.version > version:
            return True
    return False


def _reset_own(fields: Fields, keys: Sequence[FieldKey], region: str) -> int:
    added = 0
    for key in keys:
        field = fields[key]
        if isinstance(field, Contributions) and key[1] in _WRITTEN_BY_CHANGES:
            before = field.hash
            field.remove_own(region)
            added += field.hash - before
            fields.may_have_garbage = True
    return added


def _reset(fields: Fields, step: Step, write: Write) -> int:
    path, region, kind = step["path"], step["region"], _RESETTABLE[step["field_type"]]
    key = (path, kind.name)
    field = fields.ensure(path, kind)
    before = fields.hash_of(key)
    if isinstance(field, Sum):
        field.reset(region, Run(*json.loads(str(step["value"]))), step["offset"], write, path)
    else:
        dot = (step["offset"], step["index"])
        if region == write.version.region:
            dot = min(dot, write.version[2:])
        field.remove_through((str(step["value"] or ""), region), dot, write.vector)
    return fields.hash_of(key) - before
