"""Compares what a change does by itself with what its writer expects. Pure.

A *review* is the origin's check of a change against the merged state, under merge rules 2. An
*amendment* is the record that then completes or undoes the change.

A review has two halves. The constructor sees the entity before the change, and `amendment` sees it
afterwards and returns the steps that make up the difference.
"""

from collections.abc import Collection, Iterable, Iterator
from typing import Any

from schemas.amendments import Step, step
from schemas.changes import StateChange, is_rerouted
from schemas.errors import ConflictError
from schemas.ids import Version
from schemas.lifetimes import TTL
from schemas.patching import Missing
from streams.state.crdt.documents import parse_document
from streams.state.crdt.entity import Entity
from streams.state.crdt.field_types import Field, FieldKey, Register, SlotKey, member_text
from streams.state.crdt.fields import LIFETIME
from streams.state.crdt.paths import is_within
from streams.state.crdt.reading import ByType, build_on, contributions, lay_fields, shown_type
from streams.state.crdt.rules2 import is_mentioned
from streams.state.crdt.rules2_types import Contributions, Excluded, Members, Siblings, Sum, Value
from streams.state.rules.newer_writes import is_wholly_older
from streams.state.rules.overtaking import ChangeOrder, Precedence
from streams.state.rules.scopes import WHOLE
from streams.state.rules.steps import (
    Draft,
    clearing,
    keep,
    reset,
    reset_earlier_adds,
    resets,
    rewriting,
)


class Review:
    """What the reviews of documents and of patches share.

    Attributes:
        is_late: Its amendment replaces only what is older than the change.
        refusal: Why the change cannot be applied; the amendment then undoes it.
        scope: What `amendment` needs of the entity.
    """

    def __init__(
        self, entity: Entity, change: StateChange, version: Version, order: ChangeOrder
    ) -> None:
        self.refusal: ConflictError | None = order.refusal
        self.scope = WHOLE
        self._change = change
        self._version = version
        self._later_adds = order.later_adds
        self.is_late = order.precedence is Precedence.BY_STAMP
        self._lifetime_slots: Collection[SlotKey] = ()  # of the value that counts
        if lifetime := entity.lifetime:
            self._lifetime_slots = lifetime.slots_of([lifetime.member_of(lifetime.read())])

    def _resets(self, entity: Entity, keys: Iterable[FieldKey], *, own_too: bool) -> list[Step]:
        """Return the resets of earlier contributions, and with `own_too` of the change's own."""
        steps: list[Step] = []
        for key in sorted(keys):
            field = entity.fields[key]
            if isinstance(field, Contributions):
                steps += self._field_resets(key, field, own_too=own_too)
        return steps

    def _field_resets(self, key: FieldKey, field: Contributions, *, own_too: bool) -> list[Step]:
        steps: list[Step] = []
        overtaking: set[str] = set()  # the regions whose adds are partly later
        if isinstance(field, Sum):
            for _, region in sorted(field.live()):
                if amounts := self._later_adds.get((key[0], region)):
                    overtaking.add(region)
                    steps += reset_earlier_adds(key, field, region, amounts)

        def is_replaced(slot_key: SlotKey) -> bool:
            if slot_key[1] in overtaking:
                return False
            if self._is_own(field, slot_key):
                return own_too
            return not self.is_late or field.stamp_of(slot_key) <= self._version.stamp

        return [*steps, *resets(key, field, is_replaced)]

    def _replaced_lifetimes(self, entity: Entity) -> list[Step]:
        """Return the resets of earlier lifetimes, if the change gives another."""
        change, lifetime = self._change, entity.lifetime
        if TTL not in change or lifetime is None or not lifetime.differs_from(change[TTL]):
            return []
        return self._resets(entity, [LIFETIME], own_too=False)

    def _undone_lifetime(self, entity: Entity) -> list[Step]:
        """Return the reset of the change's lifetime, unless it only repeats the one in force."""
        if TTL not in self._change or (lifetime := entity.lifetime) is None:
            return []
        member, region = lifetime.member_of(self._change[TTL]), self._version.region
        if (member, region) in self._lifetime_slots:
            return []
        return [reset(LIFETIME, lifetime, region, self._version[2:], member)]

    def _is_own(self, field: Contributions, slot_key: SlotKey) -> bool:
        return (slot_key[1], *field.slots[slot_key][1:3]) == self._version[1:]

    def _stamp_above(self, entity: Entity, keys: Iterable[FieldKey]) -> int:
        """Return a stamp above the change's and, unless that is late, above what it had seen."""
        versions = [self._version]
        if not self.is_late:
            versions += [entity.version or self._version, *(entity.fields[k].version for k in keys)]
        return max(versions).stamp + 1


class DocumentReview(Review):
    """A put replaces all but the counters and sets that it does not mention; a delete, all.

    A put also keeps the lifetime. Of an entity that `has_expired` it keeps nothing.
    """

    def __init__(
        self,
        entity: Entity,
        change: StateChange,
        version: Version,
        order: ChangeOrder,
        *,
        has_expired: bool,
    ) -> None:
        super().__init__(entity, change, version, order)
        self._kept: set[str] = set()
        self._kept_of_rules_1: set[str] = set()
        self._bases: list[Step] = []
        self._keeps_lifetime = False
        self._undoing = [] if self.refusal is None else rewriting(entity, version.stamp + 1)
        document = change["document"]
        if document is None or has_expired:
            return
        self._keeps_lifetime = entity.exists
        if not all(isinstance(field, Register) for _, field in entity.shown()):
            self._find_kept(entity, parse_document(document))

    def amendment(self, entity: Entity) -> Draft | None:
        """Return what has to follow the change, given the entity after it."""
        fields, document = entity.fields, self._change["document"]
        has_won = entity.version == self._version
        if self.refusal is not None:  # a copy, which by itself has touched no counter or set
            steps = (self._undoing if has_won else []) + self._undone_lifetime(entity)
            return Draft(self._version.stamp + 1, steps) if steps else None
        if self.is_late and not has_won:  # a newer document hides it, and so its lifetime too
            steps = self._undone_lifetime(entity)
            if is_rerouted(self._change):
                steps += self._ended_before_put(entity)
            return Draft(self._version.stamp, steps) if steps else None
        replaced, steps = {key for key in fields if key[0] not in self._kept}, []
        if self._keeps_lifetime:
            replaced.discard(LIFETIME)
            steps += self._replaced_lifetimes(entity)
        steps += self._resets(entity, replaced, own_too=False)
        steps += self._bases
        steps += clearing(entity, filter(lambda key: self._is_obsolete(entity, key), fields))
        has_newer_values = any(type(field) in (Register, Value) for field in fields.values())
        if not self.is_late and (has_newer_values or not has_won):
            steps.insert(0, step("delete", "") if document is None else step("put", "", document))
        return Draft(self._stamp_above(entity, fields), steps) if steps else None

    def _ended_before_put(self, entity: Entity) -> Iterator[Step]:
        """Yield the resets of counters and sets that the copy ends, but a newer put has kept."""
        text = self._change["document"]
        document = parse_document(text)
        for path, by_type in contributions(entity.shown()).items():
            is_ended = text is None or is_mentioned(document, path)
            if is_ended and is_wholly_older(by_type, self._version.stamp):
                yield from clearing(entity, [(path, name) for name in by_type])

    def _find_kept(self, entity: Entity, document: dict[str, Any]) -> None:
        items = entity.shown()
        for (path, _), field in items:
            is_typed = field.merge_rules == 1 and not isinstance(field, Register)
            if is_typed and not is_mentioned(document, path) and _is_on_top(entity, path, field):
                self._kept_of_rules_1.add(path)
        beneath = lay_fields(parse_document(entity.document), items)
        for path, by_type in contributions(items).items():
            base = beneath[path]
            if base is Missing.BLOCKED or is_mentioned(document, path):
                continue
            if shown_type(build_on(base, by_type), by_type):
                self._kept.add(path)
                is_lost = path not in self._kept_of_rules_1 and Siblings.name not in by_type
                if is_lost and base is not None and base is not Missing.ABSENT:
                    self._bases.append(keep(path, _without_discarded(base, by_type)))

    def _is_obsolete(self, entity: Entity, key: FieldKey) -> bool:
        field = entity.fields[key]
        if field.merge_rules > 1 or isinstance(field, Register) or entity.fields.is_retired(key):
            return False
        is_newer = self.is_late and field.version > self._version
        return key[0] not in self._kept_of_rules_1 and not is_newer


def _without_discarded(base: Any, by_type: ByType) -> Any:
    """Leave out a set's exclusions, because a concurrent write may reset them."""
    if not isinstance(base, list) or not by_type.keys() >= {Members.name, Excluded.name}:
        return base
    excluded = by_type[Excluded.name].texts()
    return [member for member in base if member_text(member) not in excluded]


def _is_on_top(entity: Entity, path: str, field: Field) -> bool:
    """Tell whether no newer write covers a field of merge rules 1."""
    return not any(
        (other.version, other_path) > (field.version, path)
        for (other_path, _), other in entity.shown(entity.fields.overlapping([path]))
        if other.merge_rules == 1 or (isinstance(other, Value) and is_within(path, other_path))
    )
