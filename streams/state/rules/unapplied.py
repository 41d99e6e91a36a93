"""Shows an entity as it will be once some amendments of our region are applied. Pure."""

import itertools
from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, NamedTuple

from schemas.amendments import Step, as_change
from schemas.ids import Version
from schemas.patching import plain_value
from streams.state.crdt.entity import Entity
from streams.state.crdt.field_types import member_text
from streams.state.crdt.paths import PathIndex, with_parents
from streams.state.crdt.rules2_types import Members, Sum
from streams.state.rules.scopes import WHOLE, Scope, part_of
from streams.state.rules.steps import UNWRITTEN, Draft

_Target = tuple[object, ...]
_ALL_MEMBERS: Final = ""
_NEWEST_EXCLUSION: Final = ("exclude",)


@dataclass(slots=True)
class Amendment:
    """A decision about an entity, and its offset in our log once that is known."""

    entity_id: str
    draft: Draft
    offset: int = UNWRITTEN


class _Entry(NamedTuple):
    number: int
    amendment: Amendment
    step: Step


class UnappliedSteps:
    """The last step that writes each target of one entity."""

    def __init__(self, region: str) -> None:
        self._region = region
        self._numbers = itertools.count()
        self._entries: dict[str, dict[str, dict[_Target, _Entry]]] = {}  # by path and member
        self._paths: PathIndex[str] = PathIndex()
        self._first: Amendment | None = None  # in the log
        self._newest: Amendment | None = None  # by its stamp

    def __bool__(self) -> bool:
        return bool(self._entries)

    def add(self, amendment: Amendment) -> None:
        """Take the steps of the next amendment."""
        for step in amendment.draft.steps:
            self._add_step(amendment, step)

    def from_offset(self, offset: int) -> "UnappliedSteps":
        """Return those of the steps that do not stand before an offset."""
        if self._first is not None and self._first.offset >= offset:
            return self
        rest = UnappliedSteps(self._region)
        for _, amendment, step in self._select(WHOLE, offset):
            rest._add_step(amendment, step)
        return rest

    def applied_to(self, entity: Entity, scope: Scope, offset: int = 0) -> Entity:
        """Return a part of an entity after the steps from an offset on; see `part_of`."""
        part = part_of(entity, scope)
        entries = self._select(scope, offset)
        part.fields.unshare(part.fields.at({one.step["path"] for one in entries}), entity.fields)
        for stamp, run in itertools.groupby(entries, lambda entry: entry.amendment.draft.stamp):
            record = Draft(stamp, [entry.step for entry in run]).to_record(entity.entity_id)
            change = as_change(record, self._region)
            part.apply(change, self._version(stamp), {self._region: UNWRITTEN + 1}, 2)
        if scope.members and part.hidden_until >= 0:  # as in `part_of`, if a step has deleted it
            return self.applied_to(entity, Scope(scope.paths), offset)
        if self._newest is not None and self._newest.offset >= offset:
            part.note("", self._version(self._newest.draft.stamp))
        return part

    def _version(self, stamp: int) -> Version:
        return Version(stamp, self._region, UNWRITTEN, 0)

    def _add_step(self, amendment: Amendment, step: Step) -> None:
        entry = _Entry(next(self._numbers), amendment, step)
        stamp = amendment.draft.stamp
        self._first = self._first or amendment
        self._paths.add(step["path"], step["path"])
        by_member = self._entries.setdefault(step["path"], {_ALL_MEMBERS: {}})
        by_member.setdefault(_member(step), {})[_target(step)] = entry
        if step["operation"] == "exclude":  # the newest gives the whole field its version
            common = by_member[_ALL_MEMBERS]
            if stamp >= common.get(_NEWEST_EXCLUSION, entry).amendment.draft.stamp:
                common[_NEWEST_EXCLUSION] = entry
        if self._newest is None or stamp >= self._newest.draft.stamp:
            self._newest = amendment

    def _select(self, scope: Scope, offset: int) -> list[_Entry]:
        """Return the steps that affect a scope, in order."""
        paths: Iterable[str] = self._entries
        if paths and "" not in scope.paths:
            paths = with_parents(scope.paths).union(*map(self._paths.below, scope.paths))
        selected: dict[int, _Entry] = {}
        for path in paths:
            by_member = self._entries.get(path, {})
            for member in {_ALL_MEMBERS, *scope.members.get(path, by_member)}:
                for entry in by_member.get(member, {}).values():
                    if entry.amendment.offset >= offset:
                        selected[entry.number] = entry
        return sorted(selected.values())


def _member(step: Step) -> str:
    """Return the one member of a set that a step concerns, or `_ALL_MEMBERS`."""
    if step["operation"] == "exclude":
        return member_text(plain_value(step["value"]))
    if step["operation"] == "reset" and step["field_type"] == Members.name:
        return str(step["value"] or _ALL_MEMBERS)
    return _ALL_MEMBERS


def _target(step: Step) -> _Target:
    """Return what is equal for two steps of a path if the later leaves nothing of the earlier."""
    operation = step["operation"]
    if operation in ("put", "delete", "set", "remove", "void"):
        return ("write",)
    member = None if operation == "keep" or step["field_type"] == Sum.name else repr(step["value"])
    return (operation, step["field_type"], step["region"], member)
