"""Decides what takes one entity back to a past time, and spares all writes after the plan. Pure.

The undo is a late put or delete with the plan's time, so the merge rules let later writes win.
Counters, sets and concurrent fields need more, because their writes add up instead of winning. The
counts of the plan's millisecond order that work. For example, `/n` was 10, and bad adds made it 70:

=====  ==========================================================  ===============
count  written                                                     readers get
=====  ==========================================================  ===============
0      An amendment resets the adds that it names, and sets 10     10
1      The put of the past document; its own amendment would be 2  10
       A later add of 1 arrives, which no reset has named          11
3      An amendment marks `/n` as a counter, if nothing else does  11
=====  ==========================================================  ===============

Had that add arrived before, no reset could tell it from the bad ones. Such a field is *busy*. The
put then does not mention it, which keeps it as it is.
"""

import json
from collections.abc import Iterator, Mapping, Sequence
from enum import StrEnum, auto
from typing import Any, Final, NamedTuple, Self

from schemas.amendments import Step, step
from schemas.changes import WrittenDocument, set_field
from schemas.clocks import pack_stamp
from schemas.lifetimes import TTL
from schemas.patching import Missing, lay_value, value_at
from streams.state.admin.backup import TypedField, shown_fields, typed_fields
from streams.state.admin.dump_matching import digest_of, has_ciphertext
from streams.state.crdt.documents import compact_text
from streams.state.crdt.entity import Entity
from streams.state.crdt.field_types import Opened, Register, member_text
from streams.state.crdt.reading import TYPE_MARKS
from streams.state.crdt.rules2 import is_mentioned
from streams.state.crdt.rules2_types import Excluded
from streams.state.rules.steps import Draft, clearing

_LATER: Final = "it was written after the plan"
_BUSY: Final = "a counter or set with writes after the plan stays"
_EXPIRED: Final = "its lifetime has run out"
DIFFERS: Final = "it was written, but still differs"


class UndoAction(StrEnum):
    """What an undo does with an entity."""

    CHANGE = auto()
    BRING_BACK = auto()
    DELETE = auto()
    LEAVE = auto()


class UndoStep(NamedTuple):
    """The undo of one entity.

    Attributes:
        left: What stays as it is, and why; empty if nothing does.
        written: The put or delete, as `POST /state` takes it.
        resets: Have to be stored before that.
        is_harmless: It leaves the entity because that is right, so nobody has to look at it.
    """

    action: UndoAction
    left: str = ""
    written: Mapping[str, Any] | None = None
    resets: Draft | None = None
    is_harmless: bool = False


class EntityContent(NamedTuple):
    """What a dump has of a visible entity.

    Attributes:
        stored: The document's text, if that is all and is not encrypted. It has every digit.
    """

    entity_type: str
    document: dict[str, Any]
    stored: str | None
    typed: Sequence[TypedField]
    ttl_s: float | None
    deadline_ms: float
    is_encrypted: bool

    @classmethod
    def of(cls, entity: Entity | None, opened: Opened | None) -> Self | None:
        """Read an entity; None if readers do not see it."""
        if entity is None or (document := entity.materialise()) is None:
            return None
        if is_encrypted := has_ciphertext(document):
            document = entity.materialise(None, opened) or {}
        stored = entity.document if entity.has_only_document and not is_encrypted else None
        typed = shown_fields(typed_fields(entity)) if entity.fields else []
        lifetime = (entity.ttl_s, entity.deadline_ms)
        return cls(entity.entity_type, document, stored, typed, *lifetime, is_encrypted)

    def has_values_of(self, past: "EntityContent") -> bool:
        """Compare all but the typed fields. No write can take a type away, so that may differ."""
        if self.stored and past.stored and self.stored != past.stored:
            return False
        ours = digest_of(self.entity_type, self.document, (), self.ttl_s)
        return ours == digest_of(
            past.entity_type or self.entity_type, past.document, (), past.ttl_s
        )

    @property
    def kinds(self) -> dict[str, str]:
        """The type of each typed field, by path."""
        return {field.path: field.type for field in self.typed}


class Undoing:
    """The decisions of one plan."""

    def __init__(self, planned_ms: int, opened: Opened | None) -> None:
        self.put_stamp = pack_stamp(planned_ms, 1)
        self._planned_ms = planned_ms
        self._reset_stamp = pack_stamp(planned_ms, 0)
        self._mark_stamp = pack_stamp(planned_ms, 3)
        self._opened = opened

    def step(self, past: EntityContent | None, entity: Entity) -> UndoStep | None:
        """Return what to do with an entity as it is shown now; None if nothing."""
        present = EntityContent.of(entity, self._opened)
        if past is None:
            return None if present is None else self._delete(present, entity)
        is_alike = present and present.has_values_of(past) and present.kinds == past.kinds
        if present and is_alike and not self._busy_counters(present, entity):
            return None
        if present is None and past.deadline_ms <= self._planned_ms:
            return UndoStep(UndoAction.LEAVE, _EXPIRED, is_harmless=True)
        return self._restore(past, present, entity)

    def marks(self, past: EntityContent | None, entity: Entity) -> Draft | None:
        """Return what makes counters and sets again of the values that our put has restored."""
        is_put = entity.version is not None and entity.version.stamp == self.put_stamp
        if past is None or not past.typed or not is_put:
            return None
        present = EntityContent.of(entity, self._opened)
        steps = [
            step("exclude", path, {"json": TYPE_MARKS[kind]})
            for path, kind in past.kinds.items()
            if present and path not in present.kinds and not self._is_busy(entity, path)
        ]
        return Draft(self._mark_stamp, steps) if steps else None

    def is_done(self, past: EntityContent | None, entity: Entity) -> bool:
        """Tell whether a written entity is as it was, or has been written again since."""
        return self._has_later_write(entity) or self.step(past, entity) is None

    def _restore(
        self, past: EntityContent, present: EntityContent | None, entity: Entity
    ) -> UndoStep | None:
        stamp = entity.version.stamp if entity.version else 0
        if stamp == self.put_stamp:
            return self._after_put(past, present, entity)
        if stamp > self.put_stamp:
            return _replaced(present)
        if present is None:
            return UndoStep(UndoAction.BRING_BACK, "", _put(entity, past, _whole(past)))
        return self._change(past, present, entity)

    def _delete(self, present: EntityContent, entity: Entity) -> UndoStep:
        if self._has_later_write(entity):  # a tombstone would hide a later patch
            is_replaced = entity.version is not None and entity.version.stamp > self.put_stamp
            return _replaced(present) if is_replaced else UndoStep(UndoAction.LEAVE, _LATER)
        written = {"entity": entity.entity_id, "type": entity.entity_type, "document": None}
        return UndoStep(UndoAction.DELETE, "", written)

    def _change(self, past: EntityContent, present: EntityContent, entity: Entity) -> UndoStep:
        equal = {field.path for field in present.typed if _is_among(field, past.typed)}
        equal -= self._busy_counters(present, entity)
        busy = {path for path in present.kinds.keys() - equal if self._is_busy(entity, path)}
        document = _without(past, equal | busy)
        if any(is_mentioned(document, path) for path in busy):  # it would replace their parent
            return UndoStep(UndoAction.LEAVE, _busy_text(busy))
        steps = [*_resets(past, entity, sorted(present.kinds.keys() - equal - busy))]
        resets = Draft(self._reset_stamp, steps) if steps else None
        return UndoStep(UndoAction.CHANGE, _busy_text(busy), _put(entity, past, document), resets)

    def _after_put(
        self, past: EntityContent, present: EntityContent | None, entity: Entity
    ) -> UndoStep | None:
        """Judge an entity that this plan has written already."""
        if present is None:  # a short lifetime has run out since
            return None
        if self._has_later_write(entity):
            differing = (field.path for field in present.typed if not _is_among(field, past.typed))
            busy = {path for path in differing if not self._is_marked(entity, path)}
            return UndoStep(UndoAction.LEAVE, _busy_text(busy)) if busy else None
        if not present.has_values_of(past):
            return UndoStep(UndoAction.LEAVE, DIFFERS)
        return UndoStep(UndoAction.CHANGE) if self.marks(past, entity) else None

    def _has_later_write(self, entity: Entity) -> bool:
        return entity.newest is not None and entity.newest.stamp > self._mark_stamp

    def _is_busy(self, entity: Entity, path: str) -> bool:
        fields = entity.fields
        return any(fields[k].version.stamp > self._mark_stamp for k in fields.overlapping([path]))

    def _busy_counters(self, present: EntityContent, entity: Entity) -> set[str]:
        """Their past value proves nothing: a later add may have made up for a bad one."""
        counters = (path for path, kind in present.kinds.items() if kind == "counter")
        return {path for path in counters if self._is_busy(entity, path)}

    def _is_marked(self, entity: Entity, path: str) -> bool:
        marks = entity.fields.get((path, Excluded.name))
        return marks is not None and marks.version.stamp == self._mark_stamp


def _replaced(present: EntityContent | None) -> UndoStep:
    """Leave what was put or deleted after the plan. A put keeps typed fields, bad ones too."""
    return UndoStep(UndoAction.LEAVE, _LATER, is_harmless=not (present and present.typed))


def _is_among(field: TypedField, others: Sequence[TypedField]) -> bool:
    """Compare as JSON, in which `true` is not 1."""
    return field in others and member_text(field.value) == member_text(
        others[others.index(field)].value
    )


def _busy_text(paths: set[str]) -> str:
    return f"{_BUSY}: {', '.join(sorted(paths))}" if paths else ""


def _whole(past: EntityContent) -> dict[str, Any]:
    return WrittenDocument(past.document, past.stored) if past.stored else past.document


def _without(past: EntityContent, paths: set[str]) -> dict[str, Any]:
    if not paths:
        return _whole(past)
    document: dict[str, Any] = json.loads(compact_text(past.document))
    for path in paths:
        lay_value(document, path, None, is_removed=True)
    return document


def _put(entity: Entity, past: EntityContent, document: dict[str, Any]) -> dict[str, Any]:
    written = {"entity": entity.entity_id, "type": past.entity_type, "document": document}
    return written | {TTL: past.ttl_s} if past.ttl_s or entity.ttl_s else written


def _resets(past: EntityContent, entity: Entity, paths: Sequence[str]) -> Iterator[Step]:
    """Yield what turns typed fields into their past values, so that readers see no other."""
    fields = entity.fields
    for path in paths:
        keys = fields.within(path)  # it may hide concurrent ones below it, which would show then
        yield from clearing(entity, [key for key in keys if not isinstance(fields[key], Register)])
        value = value_at(past.document, path)
        if isinstance(value, Missing) or past.is_encrypted:
            yield step("remove", path)
        else:
            yield step("set", path, set_field(path, value)["value"])
