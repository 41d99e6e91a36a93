"""Decides where a rerouted change acts when later writes have overtaken it. Pure.

The entity has to end as if the change had come first. Otherwise the change is refused, unless it
replaces none of those writes. For example, a counter has 7, and a misplaced put sets it to 0:

=================================  ==============================================  =======
what overtakes the copy            what the copy does                              counter
=================================  ==============================================  =======
a set of the counter to 5          loses by its timestamp, which is the original's  5
an add of 1                        resets the counter's total, except for that add  1
an add of 1, in the same ms        is refused: nobody knows which came first        8
=================================  ==============================================  =======

`recent_writes` tells which writes are later, and `newer_writes` what the entity shows of them.
"""

import math
from collections.abc import Iterator
from enum import Enum, auto
from types import MappingProxyType
from typing import Any, Final, NamedTuple

from schemas.changes import FieldDelta, StateChange
from schemas.errors import ConflictError
from schemas.ids import Version
from schemas.patching import Missing, has_index, plain_value, value_at
from streams.state.crdt.documents import parse_document
from streams.state.crdt.field_types import Field, Register, member_text
from streams.state.crdt.paths import is_within, is_within_any
from streams.state.crdt.reading import contributions, lay_fields
from streams.state.crdt.rules2 import in_order, is_mentioned
from streams.state.crdt.rules2_types import Base, Members, Sum
from streams.state.rules.edits import Edit, Edits
from streams.state.rules.excerpts import Excerpts, extent
from streams.state.rules.newer_writes import LaterAdds, NewerWrites, is_wholly_older
from streams.state.rules.recent_writes import Later, RecentWrite
from streams.state.rules.scopes import WHOLE, Scope, View

_PLAIN: Final = frozenset({"set", "remove"})


class Precedence(Enum):
    """Where a change acts among the other writes of its entity."""

    IN_LOG = auto()  # after all that its region had when it was appended
    BY_STAMP = auto()  # it replaces only what is older


class ChangeOrder(NamedTuple):
    """What a review has to know about the order of its change.

    Attributes:
        later_adds: They have overtaken a copy, and outlast its resets.
        refusal: Why a copy can act nowhere.
    """

    precedence: Precedence
    later_adds: LaterAdds = MappingProxyType({})
    refusal: ConflictError | None = None


IN_LOG: Final = ChangeOrder(Precedence.IN_LOG)
BY_STAMP: Final = ChangeOrder(Precedence.BY_STAMP)


class _Conflict(NamedTuple):
    own: Edit
    later: Edit
    write: RecentWrite


def acts_anywhere(change: StateChange) -> bool:
    """Tell whether a change only adds and inserts, outside arrays. No timestamp hides it."""
    return all(not edit.replaces and not has_index(edit.path) for edit in Edits(change).all)


def place_copy(
    view: View, change: StateChange, version: Version, later: Later, excerpts: Excerpts
) -> ChangeOrder:
    """Return where a rerouted change acts, given its entity before it."""
    newest = view(Scope(())).newest
    is_last = not later.writes and (newest is None or newest < version)
    if is_last or acts_anywhere(change):
        return BY_STAMP
    if not later.writes and later.is_complete:  # only timestamps say that it is not the last
        return IN_LOG
    edits = Edits(change)
    conflicts = [
        _Conflict(own, edit, write)
        for write, edit in later.edits()
        for own in edits.all
        if edits.conflicts(own, edit)
    ]
    is_patch = change["operation"] == "patch"
    scope = Scope.of(in_order(change["deltas"])) if is_patch else WHOLE
    newer = NewerWrites(view, scope, version, later, edits, excerpts)
    judge = _patch_verdicts if is_patch else _document_verdicts
    if all(_conflict_verdicts(newer, conflicts, later)) and all(judge(newer, change, excerpts)):
        return ChangeOrder(Precedence.BY_STAMP, newer.adds)
    is_known = is_patch and later.is_complete
    doubtful = [conflict.own for conflict in conflicts] if is_known else edits.all
    if not any(edit.replaces for edit in doubtful):
        return IN_LOG
    return ChangeOrder(Precedence.BY_STAMP, refusal=_overtaken(change))


def _overtaken(change: StateChange) -> ConflictError:
    return ConflictError(
        f"entity = {change['entity_id']!r:.200}: the change was produced to another partition, and "
        "would replace a write that Kafka took after it, or in the same millisecond. It has not "
        "acted. If it is still wanted, write it as a new change. Key records by entity id, and "
        "partition them as Java does (librdkafka: partitioner=murmur2_random)"
    )


def _conflict_verdicts(
    newer: NewerWrites, conflicts: list[_Conflict], later: Later
) -> Iterator[bool]:
    """Tell whether each write is certainly later than the copy, and the review will see that."""
    for own, edit, write in conflicts:
        yield own.operation != "concurrent"  # no timestamp hides its value
        yield write.written_ms > later.written_ms
        yield not write.is_conditional  # its writer would have been refused after the copy
        is_spared = edit.operation == "add" and (edit.path, write.version.region) in newer.adds
        yield is_spared or write.version.stamp > newer.stamp
    inserted = {one.later.path for one in conflicts if one.later.operation == "insert"}
    yield from map(newer.are_inserts_last, inserted)


def _document_verdicts(
    newer: NewerWrites, change: StateChange, excerpts: Excerpts
) -> Iterator[bool]:
    """Tell for each meeting of a put or delete with a newer write whether it ends in order."""
    is_delete = change["document"] is None
    document = excerpts.decrypt(parse_document(change["document"]))
    yield not (is_delete and newer.begins_with_patch())  # which it would have had refused
    if newer.document is not None:
        yield not newer.is_restamped(newer.document)
        yield from _hidden_verdicts(newer, document, is_delete=is_delete)
        return
    items = newer.entity.shown()
    beneath = lay_fields(newer.read_document(), items, decrypt=excerpts.decrypt)
    for path, field in newer.fields_around(""):
        if is_delete:  # its tombstone hides the newer patches
            yield False
        elif _is_value(field) or is_mentioned(document, path):
            yield _outlasts(newer, path, field, value_at(document, path))
        elif not _leaves_nothing(beneath.get(path)) and not newer.is_replaced(path):
            yield newer.has_older(path, field)  # only then would the put have kept that value


def _hidden_verdicts(
    newer: NewerWrites, document: dict[str, Any], *, is_delete: bool
) -> Iterator[bool]:
    """Judge a put or delete that a newer put hides. That may have kept what the copy ends."""
    for path in newer.indexed_paths():  # without an array, that put might have kept a counter
        has_array = isinstance(value_at(document, extent(document, path)), list)
        yield has_array or newer.is_replaced(path) or newer.was_replaced_first(path)
    for path, by_type in contributions(newer.entity.shown()).items():
        if newer.is_replaced(path):
            continue
        if not is_delete and not is_mentioned(document, path):
            had_type = any(newer.has_older(path, field) for field in by_type.values())
            yield had_type or Base.name not in by_type or newer.was_replaced_first(path)
        elif not is_wholly_older(by_type, newer.stamp):
            yield all(newer.is_wholly_newer(path, field) for field in by_type.values())
            yield _leaves_nothing(value_at(document, path)) or newer.was_replaced_first(path)


def _patch_verdicts(newer: NewerWrites, change: StateChange, excerpts: Excerpts) -> Iterator[bool]:
    """Tell for each meeting of a delta with a newer write whether it ends in order."""
    deltas = in_order(change["deltas"])
    document = newer.read()
    written_paths = {delta["path"] for delta in deltas if delta["operation"] in _PLAIN}
    if newer.document is not None:
        yield not newer.is_restamped(newer.document)
    for delta in deltas:
        path = delta["path"]
        outer_path = extent(document, path)
        if outer_path != path and isinstance(value_at(document, outer_path), list):
            for _, field in newer.fields_around(outer_path):  # its amendment writes the whole array
                yield _is_value(field) and not newer.is_derived(field)
        elif delta["operation"] in _PLAIN:
            yield from _writing_verdicts(newer, path, excerpts.decrypt(plain_value(delta["value"])))
        elif is_within_any(path, written_paths):  # its reset spares only its own contributions
            yield newer.document is None and not any(newer.fields_around(path))
        else:
            yield from _contributing_verdicts(newer, delta)
        if delta["operation"] == "discard":
            yield _spares_inserts(newer, change, delta)


def _spares_inserts(newer: NewerWrites, change: StateChange, discard: FieldDelta) -> bool:
    """Judge a discard. An insert of the same change takes the place of a later one."""
    seen = {position["region"]: position["offset"] for position in change.get("seen") or ()}
    seen_end = seen.get(change["origin_region"], math.inf)
    if {**discard, "operation": "insert"} in change["deltas"]:
        seen_end = math.inf
    member = member_text(plain_value(discard["value"]))
    return newer.outlasts_discard(discard["path"], member, seen_end)


def _writing_verdicts(newer: NewerWrites, path: str, value: Any) -> Iterator[bool]:
    """Judge a write of a plain value, or a removal."""
    for field_path, field in newer.fields_around(path):
        if is_within(field_path, path):
            copied_value = value_at(value, field_path.removeprefix(path))
            yield _outlasts(newer, field_path, field, copied_value)
        elif isinstance(field, Register):
            yield not newer.is_derived(field)
        else:
            yield isinstance(field, Base)  # which only keeps an empty parent


def _outlasts(newer: NewerWrites, path: str, field: Field, copied_value: Any) -> bool:
    """Judge a field with a newer write, given what the copy leaves at its path."""
    if newer.is_derived(field) or copied_value is Missing.BLOCKED:
        return False
    if _is_value(field) or newer.is_replaced(path):
        return True
    return newer.is_separable(path, field) and _builds_on(newer, path, field, copied_value)


def _builds_on(newer: NewerWrites, path: str, field: Field, copied_value: Any) -> bool:
    """Tell whether the newer writes to a counter or set fit the value that the copy leaves."""
    if _leaves_nothing(copied_value):
        return True
    if newer.document is not None:  # it hides that value, and has kept the field without it
        return newer.was_replaced_first(path)
    if isinstance(field, Sum):
        return type(copied_value) in (int, float)
    if type(field) is Members:  # a newer discard would miss the copy's members
        is_array = isinstance(copied_value, list)
        return is_array and (not copied_value or newer.has_only_inserts(path))
    return True


def _contributing_verdicts(newer: NewerWrites, delta: FieldDelta) -> Iterator[bool]:
    """Judge an add, insert, discard or concurrent write. It builds on newer values too."""
    path = delta["path"]
    is_kept = newer.is_kept(path)
    if delta["operation"] == "concurrent":  # it builds on nothing that a put could have dropped
        yield newer.document is None or newer.is_complete
    else:
        yield newer.document is None or is_kept
    for field_path, field in newer.fields_around(path):
        if isinstance(field, Base) and is_kept:
            continue
        if field_path != path or delta["operation"] == "concurrent":
            yield False
        elif delta["operation"] == "add":
            yield isinstance(field, Sum)
        elif type(field) is not Members:
            yield False
        elif delta["operation"] == "insert":
            is_inserted = newer.has_insert(field, member_text(plain_value(delta["value"])))
            yield is_inserted or not newer.has_discard(field)


def _leaves_nothing(value: Any) -> bool:
    return value is None or value is Missing.ABSENT


def _is_value(field: Field) -> bool:
    return isinstance(field, Register | Base)
