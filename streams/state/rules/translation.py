"""Rewrites a change so that merge rules 1 give the result that its writer expects. Pure.

Those rules replace an array that a path leads into, and start counters and sets from nothing.
Changes have the JSON form of `schemas.written_changes` here.
"""

import contextlib
from collections.abc import Iterable, Sequence
from functools import partial
from typing import Any

from schemas.changes import FieldDelta
from schemas.errors import ConflictError
from schemas.event_times import EVENT_TIME
from schemas.field_writes import field_deltas
from schemas.patching import Missing, has_index, lay_value, plain_value, pointer, segments, value_at
from streams.state.crdt.entity import Entity
from streams.state.crdt.field_types import member_text
from streams.state.crdt.paths import is_within_any, with_parents
from streams.state.crdt.rules1 import AddWinsSet, Counter
from streams.state.crdt.rules2 import in_order
from streams.state.crdt.rules2_types import Sum, exact_sum, json_number
from streams.state.rules.excerpts import Cipher, Excerpts, extent
from streams.state.rules.plain_json import Editor
from streams.state.rules.scopes import SET_OPERATIONS, Scope, part_of

Written = dict[str, Any]
_Operation = tuple[str, str, Any]  # name, path, value


class LenientEditor(Editor):
    """Also accepts what merge rules 1 apply to an array without losing any of its elements.

    Some languages encode an empty map as `[]`. So an empty array becomes an object when a delta
    writes a named member into it, and removing a named member from an array does nothing.
    """

    def __init__(self, document: dict[str, Any], deltas: Iterable[FieldDelta]) -> None:
        super().__init__(document)
        written = with_parents(d["path"] for d in deltas if d["operation"] != "remove")
        splits = (path.rpartition("/") for path in written)
        self._maps = {parent for parent, _, name in splits if _is_name(name)}

    def enter(self, path: str) -> str | None:
        """Return the array that a path leads into, unless it stands for a map and becomes one."""
        outer = extent(self.document, path)
        array = value_at(self.document, outer)
        if outer == path or not isinstance(array, list):
            return None
        self._close(array)
        if array or outer not in self._maps:
            return outer
        lay_value(self.document, outer, {}, is_removed=False)
        return None

    def apply(self, operation: str, path: str, value: Any) -> None:
        """See `Editor`."""
        array = self.enter(path)
        if operation == "remove" and array and _is_name(segments(path)[array.count("/")]):
            return
        super().apply(operation, path, value)


def _is_name(segment: str) -> bool:
    return not has_index(pointer([segment]))


def translate(entity: Entity, change: Written, cipher: Cipher | None) -> Written:
    """Return a change in operations of rules 1; the same object if it needs no translation.

    Raises:
        ConflictError: Those rules cannot express it, or it does not fit the entity.
    """
    if "document" in change or not entity.is_visible:
        return change
    deltas = in_order(field_deltas(change))
    paths = [delta["path"] for delta in deltas]
    excerpts = Excerpts(entity.entity_id, cipher)
    scope = scope_under_rules_1(entity, deltas)
    editor = LenientEditor(excerpts.read(partial(part_of, entity), scope), deltas)
    if excerpts.is_opaque:
        excerpts.refuse_indexes(paths)
        return change
    operations: list[_Operation] = []
    seeded = set(scope.members)
    for delta in deltas:
        operations += _edit(entity, editor, delta, seeded)
        if delta["operation"] in SET_OPERATIONS:
            seeded.add(delta["path"])
    editor.finish()
    arrays = editor.arrays
    if not arrays and len(operations) == len(deltas):
        return change
    operations = [op for op in operations if not is_within_any(op[1], arrays)]
    operations += [("set", array, value_at(editor.document, array)) for array in sorted(arrays)]
    names = ("entity", "type", "token", EVENT_TIME)
    common: Written = {name: change[name] for name in names if name in change}
    return common | _written(operations)


def scope_under_rules_1(entity: Entity, deltas: Sequence[FieldDelta]) -> Scope:
    """Return the scope of some deltas, with all members of each set that may need `_seeding`."""
    scope = Scope.of(deltas)
    members = {path: texts for path, texts in scope.members.items() if _shows_set(entity, path)}
    return Scope(scope.paths, members)


def _shows_set(entity: Entity, path: str) -> bool:
    """Tell whether readers see exactly the stored set at a path."""
    stored = entity.fields.get((path, AddWinsSet.name))
    if stored is None or entity.hidden_until >= 0:
        return False
    fields = (entity.fields[key] for key in entity.fields.overlapping([path]))
    others = (field for field in fields if field is not stored)
    return all(field.merge_rules == 1 and field.version < stored.version for field in others)


def _edit(
    entity: Entity, editor: LenientEditor, delta: FieldDelta, seeded: set[str]
) -> list[_Operation]:
    """Apply a delta to the document, and return the operations that have that effect."""
    name, path, value = delta["operation"], delta["path"], plain_value(delta["value"])
    document, operations = editor.document, [(str(name), path, plain_value(delta["value"]))]
    if editor.enter(path):
        editor.apply(name, path, value)
    elif name in ("set", "remove"):
        lay_value(document, path, value, is_removed=name == "remove")
    else:
        current = value_at(document, path)
        if name == "add":
            _check_counter(entity, path, current)
        elif name != "concurrent" and path not in seeded:
            operations = [*_seeding(entity, path, current), *operations]
        with contextlib.suppress(ConflictError):  # documented: the type that was written last shows
            editor.apply(name, path, value)
    return operations


def _check_counter(entity: Entity, path: str, current: Any) -> None:
    """Adding the plain number instead would count it twice if two regions did so at once."""
    if type(current) not in (int, float):
        return
    counter, switched = (entity.fields.get((path, kind.name)) for kind in (Counter, Sum))
    on_top = switched.read() if switched else 0  # added by regions that have switched already
    total = counter.read() if counter else 0
    if current not in (json_number(on_top), json_number(exact_sum(total, on_top))):
        raise ConflictError(
            f"path = {path!r:.200}: it holds a plain number, which merge rules 1 do "
            "not add to; start a counter at 0, or set state.merge_rules: 2"
        )


def _seeding(entity: Entity, path: str, current: Any) -> Iterable[_Operation]:
    """Return the operations that make the set at a path equal to what readers see there."""
    if not isinstance(current, list) and current is not Missing.ABSENT:
        return []
    field = entity.fields.get((path, AddWinsSet.name))
    stored = {member_text(member): member for member in (field.read() if field else ())}
    shown = {member_text(m): m for m in (current if isinstance(current, list) else ())}
    return [
        *(("insert", path, shown[text]) for text in sorted(shown.keys() - stored.keys())),
        *(("discard", path, stored[text]) for text in sorted(stored.keys() - shown.keys())),
    ]


def _written(operations: Iterable[_Operation]) -> Written:
    members: dict[tuple[str, str], _Operation] = {}  # the last operation on a member counts
    written: Written = {}
    for name, path, value in operations:
        if name in ("insert", "discard"):
            members[path, member_text(value)] = (name, path, value)
        elif name == "remove":
            written.setdefault(name, []).append(path)
        else:
            written.setdefault("patch" if name == "set" else name, {})[path] = value
    for name, path, value in members.values():
        written.setdefault(name, {}).setdefault(path, []).append(value)
    return written
