"""Writes our values again that another region's refused change has replaced. Pure.

A refused change is applied like any other, and its amendment writes back what its own region had.
That erases a value of ours which had not arrived there, and only we still know that value.

Our value is hidden until then, usually for one round trip. We cannot write it again without the
entity's encryption keys, or if the change came by state transfer. If two regions write theirs
again, the older one can win.
"""

import contextlib
from collections.abc import Sequence

from schemas.amendments import Step, step
from schemas.errors import ConflictError
from schemas.ids import Version
from schemas.patching import Missing, value_at
from streams.state.crdt.entity import Entity
from streams.state.crdt.paths import is_within_any, parents_of
from streams.state.crdt.reading import contributions
from streams.state.crdt.rules2_types import Value
from streams.state.rules.excerpts import Excerpts
from streams.state.rules.overlay import Seen
from streams.state.rules.patch_review import write_step
from streams.state.rules.scopes import Scope, View
from streams.state.rules.steps import Draft, rewriting


class Reinstatement:
    """For one refused change, before it is applied.

    Args:
        region: Ours.
        seen: What the refusing region knew.
        undo: The version of its amendment.
    """

    def __init__(self, region: str, seen: Seen, undo: Version) -> None:
        self._region = region
        self._seen = seen
        self._undo = undo

    def amendment(self, view: View, undone: Sequence[Step], excerpts: Excerpts) -> Draft | None:
        """Return what has to follow the steps that undo the change."""
        written = {one["path"] for one in undone if one["operation"] in ("set", "remove")}
        paths = written | {one["path"] for one in undone if one["operation"] == "void"}
        if any(one["operation"] in ("put", "delete") for one in undone):
            paths.add("")
        entity = view(Scope(paths))
        values = {
            path: field
            for (path, _), field in entity.shown()
            if type(field) is Value and not field.is_void
        }
        erased = {
            path
            for path, field in values.items()
            if is_within_any(path, paths) and self._is_erased(field.version)
        }
        # The lowest stamp that wins, so that the other region's next write wins in turn.
        stamp = self._undo.stamp + (self._region < self._undo.region)
        if "" in paths and entity.version is not None and self._is_erased(entity.version):
            return Draft(stamp, rewriting(entity, stamp))
        steps = [
            step("remove" if field.is_removed else "set", path, field.value)
            for path, field in sorted(values.items())
            if is_within_any(path, erased)
        ]
        for path in sorted(written - values.keys()):
            if written.isdisjoint(parents_of(path)) and self._is_inherited(entity, values, path):
                steps = _copying(view, path, excerpts) + steps
        return Draft(stamp, steps) if steps else None

    def _is_inherited(self, entity: Entity, values: dict[str, Value], path: str) -> bool:
        """Tell whether a path has its value from a put or outer value of ours that is erased."""
        outer = [values[parent].version for parent in parents_of(path) if parent in values]
        if entity.document is not None and entity.version is not None:
            outer.append(entity.version)
        return bool(outer) and self._is_erased(max(outer))

    def _is_erased(self, version: Version) -> bool:
        if version.region != self._region or (self._region, version.offset) in self._seen.previewed:
            return False
        return version.offset >= self._seen.vector.get(self._region, 0) and version < self._undo


def _copying(view: View, path: str, excerpts: Excerpts) -> list[Step]:
    """Return the step that writes what a path shows, if that is a plain value and can be read."""
    scope = Scope([path])
    value = value_at(excerpts.read_narrowly(view, scope), path)
    entity = view(scope)
    is_plain = not contributions(entity.shown(entity.fields.within(path)))
    if is_plain and value is not Missing.BLOCKED and not excerpts.is_opaque:
        with contextlib.suppress(ConflictError):  # too large for a step
            return [write_step(excerpts, path, value)]
    return []
