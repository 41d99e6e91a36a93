"""Mends the counters and sets that another region's refused change has met. Pure.

Its amendment writes them back as plain values, as its own region had them. Our concurrent writes
were aimed at the counter or set, and have another effect on such a value. So we compare what we
show before and after that change and its amendment, and make up the difference.

A refused insert of a member also counts as a new one, which our concurrent discard has not seen.

A member that we discarded can still come back: if the entity is encrypted, or if we lacked a third
region's change that the refusing region had.
"""

from collections import deque
from collections.abc import Callable, Iterator, Sequence
from typing import Any, NamedTuple

from schemas.amendments import Step, Undo, step
from schemas.changes import StateChange
from schemas.ids import Version
from schemas.patching import Missing, value_at
from streams.state.crdt.documents import parse_document
from streams.state.crdt.entity import Entity
from streams.state.crdt.field_types import FieldKey, SlotKey, member_text
from streams.state.crdt.partition import PartitionState
from streams.state.crdt.paths import is_within_any
from streams.state.crdt.reading import ByType, contributions, lay_fields, shown_type
from streams.state.crdt.rules2 import in_order
from streams.state.crdt.rules2_types import Base, Members, Siblings, Sum, exact_sum, json_number
from streams.state.rules.amending import Amending
from streams.state.rules.scopes import Scope
from streams.state.rules.steps import Draft, keep, reset
from streams.state.rules.unapplied import Amendment, UnappliedSteps

_Slots = dict[tuple[FieldKey, SlotKey], tuple[int, int]]  # with the offset and index of each


class _Reading(NamedTuple):
    """A part of an entity. Nothing is decrypted, so no step gets what was encrypted."""

    document: dict[str, Any]
    beneath: dict[str, Any]
    by_path: dict[str, ByType]

    @classmethod
    def of(cls, entity: Entity) -> "_Reading":
        document, items = parse_document(entity.document), entity.shown()
        return cls(document, lay_fields(document, items), contributions(items))


class Mending:
    """For the refused changes of one record; `previews` are all that it has, in order."""

    def __init__(
        self,
        region: str,
        state: PartitionState,
        amending: Amending,
        origin: str,
        previews: Sequence[Amendment],
    ) -> None:
        self._region = region
        self._state = state
        self._amending = amending
        self._origin = origin
        self._previews = deque(previews)
        self._steps: dict[str, UnappliedSteps] = {}  # by entity; not in the overlay yet
        self._revived: dict[Entity, _Slots] = {}

    def apply(
        self,
        entity: Entity,
        change: StateChange,
        version: Version,
        parts: Sequence[Amendment],
        apply: Callable[[], int | None],
    ) -> int | None:
        """Apply a refused change, given the parts of its amendment."""
        steps = [one for part in parts for one in part.draft.steps]
        written = Scope(one["path"] for one in steps if one["operation"] == "set")
        touched = Scope.of(in_order(change["deltas"]))
        revived = self._revived.setdefault(entity, {})
        self._take_previews(parts[0].offset)
        values = self._typed_values(entity, written)
        held = dict(self._slots(entity, touched).items() - revived.items())
        added = apply()
        self._take_previews(parts[-1].offset + 1)
        for place, dot in self._slots(entity, touched).items():
            if dot == version[2:] and place not in held:
                revived[place] = dot
        if values and (mends := [*self._mends(self._view(entity, written), values, parts[0])]):
            self._amending.queue(entity.entity_id, Draft(parts[0].draft.stamp, mends))
        return added

    def finish(self) -> None:
        """Reset the revived members, unless a later change of the record has inserted them.

        Where a reset arrives ahead of the record, it covers all changes of that record.
        """
        for entity, revived in self._revived.items():
            steps = []
            for (key, slot_key), dot in sorted(revived.items()):
                field: Any = entity.fields.get(key)
                if field and slot_key in field.slots and field.slots[slot_key][1:3] == dot:
                    steps.append(reset(key, field, self._origin, dot, slot_key[0] or None))
            if steps:
                self._amending.queue(entity.entity_id, Draft(0, steps))

    def _take_previews(self, end: int) -> None:
        while self._previews and self._previews[0].offset < end:
            preview = self._previews.popleft()
            self._steps.setdefault(preview.entity_id, UnappliedSteps(self._origin)).add(preview)

    def _view(self, entity: Entity, scope: Scope) -> Entity:
        part = self._amending.overlay.view(entity, scope)
        if steps := self._steps.get(entity.entity_id):
            return steps.applied_to(part, scope, self._state.entity_vector(entity.entity_id))
        return part

    def _typed_values(self, entity: Entity, scope: Scope) -> dict[str, Any]:
        """Return what the counters, sets and concurrent fields in a scope show, by path."""
        if not scope.paths or not contributions((part := self._view(entity, scope)).shown()):
            return {}
        document, _, by_path = _Reading.of(part)
        return {
            path: value
            for path, by_type in by_path.items()
            if is_within_any(path, scope.paths)
            and shown_type(value := value_at(document, path), by_type)
        }

    def _slots(self, entity: Entity, scope: Scope) -> _Slots:
        """Return the origin's contributions to the sets at the paths of a scope."""
        fields = self._view(entity, scope).fields
        return {
            (key, slot_key): slot[1:3]
            for key in fields.at(scope.paths)
            if isinstance(field := fields[key], Members)
            for slot_key, slot in field.slots.items()
            if slot_key[1] == self._origin
        }

    def _mends(self, entity: Entity, values: dict[str, Any], undoing: Amendment) -> Iterator[Step]:
        """Yield the steps after which an entity shows these values again."""
        stamp, put = undoing.draft.stamp, entity.version
        version = Version(stamp, self._origin, undoing.offset, 0)
        is_hidden = put is not None and put.region == self._region and put > version
        after = _Reading.of(entity)
        for path, value in values.items():
            shown, by_type = value_at(after.document, path), after.by_path.get(path, {})
            if shown == value or Siblings.name in by_type:
                continue
            if after.beneath.get(path, shown) is Missing.ABSENT:
                if is_hidden and not self._has_kept(by_type, stamp):
                    yield keep(path, _base(value, by_type))
            elif self._may_exclude(entity, by_type, undoing.undo):
                for text in _surplus(shown, value, by_type):
                    yield step("exclude", path, {"json": text})

    def _may_exclude(self, entity: Entity, by_type: ByType, undo: Undo | None) -> bool:
        """Tell whether we have edited a set meanwhile, and lack no write that the origin had."""
        members, vector = by_type.get(Members.name), self._state.entity_vector(entity.entity_id)
        if undo is None or members is None or ("", self._region) not in members.slots:
            return False
        return all(vector.get(region, 0) >= offset for region, offset in undo.seen.items())

    def _has_kept(self, by_type: ByType, stamp: int) -> bool:
        """Tell whether an earlier owner has mended this change; its value would count twice."""
        base, own = by_type.get(Base.name), ("", self._region)
        return base is not None and own in base.slots and base.stamp_of(own) == stamp


def _base(value: Any, by_type: ByType) -> Any:
    """Return what some contributions have to build on to show a value."""
    if isinstance(value, list):
        inserted = by_type[Members.name].texts() if Members.name in by_type else ()
        return [member for member in value if member_text(member) not in inserted]
    total = by_type[Sum.name].read() if Sum.name in by_type else 0
    negated = -total if isinstance(total, int) else total.copy_negate()
    return json_number(exact_sum(value, negated))


def _surplus(shown: Any, wanted: Any, by_type: ByType) -> list[str]:
    """Return the unwanted members that a set takes from the array beneath it, as JSON text."""
    if not isinstance(shown, list) or not isinstance(wanted, list):
        return []
    return sorted({*map(member_text, _base(shown, by_type))} - {*map(member_text, wanted)})
