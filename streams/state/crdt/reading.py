"""Lays an entity's fields over its document, which gives what readers see. Pure.

First come the values of merge rules 2 and all fields of rules 1, in the order of their versions.
Then counters and sets of rules 2 build on the result, outer paths first.
"""

from collections.abc import Callable, Collection, Iterable, Iterator, Mapping
from typing import Any, Final

from schemas.patching import Missing, lay_value, pointer, value_at
from streams.state.crdt.field_types import (
    Field,
    FieldKey,
    Merge,
    Register,
    member_text,
    sorted_members,
)
from streams.state.crdt.paths import parents_of
from streams.state.crdt.rules1 import Concurrent
from streams.state.crdt.rules2_types import (
    Base,
    Contributions,
    Excluded,
    Members,
    Siblings,
    Sum,
    exact_sum,
    json_number,
)

Item = tuple[FieldKey, Field]
Decrypt = Callable[[Any], Any]
ByType = Mapping[str, Any]
"""The `Contributions` at one path that are not empty, by the name of their type."""
TYPE_MARKS: Final = {
    kind: member_text({"dwcp.type": kind}) for kind in ("counter", "set", "concurrent")
}
"""Members that no set has. Excluding one changes no document, but tells later reviews and dumps
what a plain value was before an amendment wrote it back."""
_ABSENT: Final = Missing.ABSENT  # Python 3.11 is slow to look up an enum's members
_BLOCKED: Final = Missing.BLOCKED


def layers(items: Iterable[Item], merge: Merge | None = None) -> list[tuple[str, Field, Any]]:
    """Return path, field and value of all but the `Contributions`, the oldest first."""
    plain = []
    for key, field in items:
        if not field.is_void if isinstance(field, Register) else field.merge_rules == 1:
            plain.append((field.version, key, field))
    plain.sort()
    laid = []
    for _, (path, _), field in plain:
        value = field.read()
        if merge is not None and isinstance(field, Concurrent):
            value = merge(path, value)
        laid.append((path, field, value))
    return laid


def contributions(items: Iterable[Item]) -> dict[str, ByType]:
    """Return the `Contributions` that count, by path, outer paths first."""
    by_path: dict[str, Any] = {}
    for (path, name), field in items:
        if isinstance(field, Contributions) and path and field.live():
            by_path.setdefault(path, {})[name] = field
    return dict(sorted(by_path.items())) if len(by_path) > 1 else by_path


def lay_fields(
    document: dict[str, Any],
    items: Collection[Item],
    merge: Merge | None = None,
    decrypt: Decrypt | None = None,
) -> dict[str, Any]:
    """Change a document in place, and return for each path of `Contributions` what was beneath."""
    for path, field, value in layers(items, merge):
        if field.merge_rules == 1 or value_at(document, path) is not _BLOCKED:
            opened = decrypt(value) if decrypt and isinstance(field, Register) else value
            lay_value(document, path, opened, is_removed=field.is_removed)
    beneath = {}
    for path, by_type in contributions(items).items():
        beneath[path] = value_at(document, path)
        if beneath[path] is not _BLOCKED:
            value = build_on(beneath[path], by_type)
            if merge is not None and Siblings.name in by_type:
                value = merge(path, value)
            if value is not _ABSENT:
                lay_value(document, path, value, is_removed=False)
    return beneath


def shown_type(value: Any, by_type: ByType) -> str | None:
    """Tell whether the value at a path shows a `counter`, `set` or `concurrent` field."""
    if isinstance(value, list) and (Members.name in by_type or Siblings.name in by_type):
        return "set" if Members.name in by_type else "concurrent"
    is_number = type(value) in (int, float)
    if is_number and Sum.name in by_type:
        return "counter"
    if Excluded.name in by_type and (is_number or isinstance(value, list)):
        kinds = ("counter",) if is_number else ("set", "concurrent")
        return next((kind for kind in kinds if has_mark(by_type[Excluded.name], kind)), None)
    return None


def has_mark(field: Excluded, *kinds: str) -> bool:
    """Tell whether one of some `TYPE_MARKS` is among a path's exclusions."""
    return bool(field.slots_of(TYPE_MARKS[kind] for kind in kinds))


def reachable_paths(
    document: dict[str, Any], items: Iterable[Item], merge: Merge | None, decrypt: Decrypt | None
) -> set[str]:
    """Return every path at which the document, or one of some fields, puts a member."""
    paths = set(_paths_in("", document))
    for path, _, value in layers(items, merge):
        paths.update(
            (path, *parents_of(path)), _paths_in(path, decrypt(value) if decrypt else value)
        )
    return paths


def _paths_in(parent: str, value: Any) -> Iterator[str]:
    for name, member in value.items() if isinstance(value, dict) else ():
        yield (path := parent + pointer([name]))
        yield from _paths_in(path, member)


def build_on(value: Any, by_type: ByType) -> Any:
    """Return the value at a path. Adds and inserts that do not fit its type are not shown."""
    if Siblings.name in by_type:
        value = by_type[Siblings.name].read()
    elif Base.name in by_type and (value is None or value is _ABSENT):
        value = by_type[Base.name].read()
    is_empty = value is None or value is _ABSENT
    if Members.name in by_type and (is_empty or isinstance(value, list)):
        texts = set() if is_empty else set(map(member_text, value))
        if Excluded.name in by_type:
            texts -= by_type[Excluded.name].texts()
        members: Members = by_type[Members.name]
        return sorted_members(members.texts_with(texts))
    if Sum.name in by_type and (is_empty or type(value) in (int, float)):
        return json_number(exact_sum(0 if is_empty else value, by_type[Sum.name].read()))
    return value
