"""The part of an entity that a change concerns, so that its review can skip the rest. Pure."""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Final

from schemas.changes import FieldDelta, StateChange
from schemas.patching import plain_value
from streams.state.crdt.entity import Entity
from streams.state.crdt.field_types import CausalField, member_text
from streams.state.crdt.fields import Fields
from streams.state.crdt.paths import parents_of
from streams.state.crdt.rules1 import AddWinsSet
from streams.state.crdt.rules2 import in_order
from streams.state.crdt.rules2_types import Excluded, Members

SET_OPERATIONS: Final = frozenset({"insert", "discard"})
_SET_TYPES: Final = frozenset({AddWinsSet.name, Members.name, Excluded.name})


class Scope:
    """Some paths, with all that is above and below them.

    Attributes:
        members: For the paths of sets, the only members that matter, as JSON text. A set that
            overlaps another of the paths matters as a whole.
    """

    __slots__ = ("members", "paths")

    def __init__(self, paths: Iterable[str], members: Mapping[str, set[str]] | None = None) -> None:
        self.paths = frozenset(paths)
        self.members: dict[str, set[str]] = {}
        if members:
            parents = {parent for path in self.paths for parent in parents_of(path)}
            self.members = {
                path: texts
                for path, texts in members.items()
                if path not in parents and self.paths.isdisjoint(parents_of(path))
            }

    @classmethod
    def of(cls, deltas: Sequence[FieldDelta]) -> "Scope":
        """Return what some deltas read and write."""
        whole = {delta["path"] for delta in deltas if delta["operation"] not in SET_OPERATIONS}
        members: dict[str, set[str]] = {}
        for delta in deltas:
            if delta["path"] not in whole:
                member = member_text(plain_value(delta["value"]))
                members.setdefault(delta["path"], set()).add(member)
        return cls(whole.union(members), members)

    def widened(self, parents: Iterable[str]) -> "Scope":
        """Return it together with parents of its paths."""
        return Scope(self.paths.union(parents), self.members)


WHOLE: Final = Scope([""])

View = Callable[[Scope], Entity]
"""Returns an entity with only the fields of a scope, as `part_of` does; do not change it."""


def part_of(entity: Entity, scope: Scope) -> Entity:
    """Return a short-lived copy that shares the fields of a scope, and lacks all others."""
    if "" in scope.paths:
        return entity.with_fields(entity.fields.fork())
    if entity.hidden_until >= 0:  # any member of a set may outdate the tombstone
        scope = Scope(scope.paths)
    fields = Fields()
    for key in entity.fields.overlapping(scope.paths):
        field = entity.fields[key]
        path, name = key
        if name in _SET_TYPES and path in scope.members and isinstance(field, CausalField):
            field = _with_members(field, {"", *scope.members[path]})
        fields[key] = field
    return entity.with_fields(fields)


def _with_members(field: CausalField, members: set[str]) -> CausalField:
    narrowed = field.with_slots(field.slots_of(members))
    if isinstance(field, Excluded):  # a preview may add one that a later write has reset already
        narrowed.set_removals(field.pending_removals.items())
    return narrowed


def unshare_written(copy: Entity, original: Entity, change: StateChange) -> None:
    """Let a copy share no field with its original that a change or an amendment may write."""
    fields = copy.fields
    writes = (*change["deltas"], *in_order(change["deltas"]), *change.get("steps", ()))
    paths = {write["path"] for write in writes}
    keys = fields.overlapping(paths) if change["operation"] == "patch" else set(fields)
    fields.unshare([*keys, *fields.at([""])], original.fields)
