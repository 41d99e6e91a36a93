"""The review of a patch: arrays, resets, stamps, and refusals. Pure."""

import contextlib
import json
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from enum import Enum, auto
from functools import partial
from typing import Any, Final

from connectors.ciphertext.clear_text import is_ciphertext
from schemas.amendments import Step, step
from schemas.changes import (
    LATE_BLIND,
    StateChange,
    check_integers,
    dump_text,
    is_rerouted,
    set_field,
)
from schemas.errors import ConflictError, EntityDeletedError, InvalidChangeError
from schemas.ids import Version
from schemas.patching import Missing, plain_value, pointer, segments, value_at
from streams.state.crdt.entity import Entity
from streams.state.crdt.field_types import Field, FieldKey, SlotKey, member_text
from streams.state.crdt.fields import RETIRED
from streams.state.crdt.paths import is_within, is_within_any
from streams.state.crdt.reading import TYPE_MARKS, ByType, contributions, shown_type
from streams.state.crdt.rules2 import REPLACING, in_order, needs_keys
from streams.state.crdt.rules2_types import Base, Contributions, Members, Siblings, Sum, Value
from streams.state.rules.corrections import UNUSED_PATH
from streams.state.rules.excerpts import Cipher, Excerpts, extent
from streams.state.rules.overtaking import ChangeOrder
from streams.state.rules.plain_json import Editor
from streams.state.rules.review import Review
from streams.state.rules.scopes import WHOLE, Scope, View, part_of
from streams.state.rules.steps import Draft, keep, reset, reset_earlier_adds, resets
from streams.state.rules.unapplied import Amendment, UnappliedSteps

RETRACTED_MAX: Final = 64  # slots of a counter; then its value is written back instead
VALUE_BYTES_MAX: Final = 900_000  # an amendment has to fit into a record
_CONTRIBUTED: Final = {
    "add": Sum.name,
    "insert": Members.name,
    "discard": Members.name,
    "concurrent": Siblings.name,
}


class Sight(Enum):
    """What the writer of a discard or concurrent write says it has seen of other regions."""

    BLIND = auto()  # it names none
    APPLIED = auto()
    AHEAD = auto()  # more than has arrived here


class PatchReview(Review):
    """A patch edits the document that its region shows, wholly or not at all."""

    def __init__(
        self,
        view: View,
        change: StateChange,
        version: Version,
        cipher: Cipher | None,
        *,
        order: ChangeOrder,
        sight: Sight,
    ) -> None:
        self._deltas = in_order(change["deltas"])
        scope = Scope.of(self._deltas)
        entity = view(scope if self._deltas else WHOLE)
        super().__init__(entity, change, version, order)
        self.scope = scope
        self._sight = sight
        self._paths = list(dict.fromkeys(delta["path"] for delta in self._deltas))
        self._excerpts = Excerpts(entity.entity_id, cipher)
        self._write = partial(write_step, self._excerpts)
        self._editor = Editor({})
        self._arrays: list[Step] = []
        self._previous: dict[str, Any] | None = None  # for undoing a refused change
        self._kinds: dict[str, str] = {}  # of the counters and sets in `_previous`, by path
        self._opaque_values: list[Step] = []  # in place of `_previous`, without the keys
        self._had_own: dict[FieldKey, set[SlotKey]] = {}
        try:
            self._check_entity(entity)
            self._edit(view)
        except ConflictError as error:
            self.refusal = self.refusal or error
        if self.refusal is not None:
            if is_rerouted(change):  # its undo writes back what stands there now, also if newer
                self.is_late = False
            self._remember(view)
        self.scope = (
            self.scope.widened(self._excerpts.widened | self._editor.arrays)
            if self._deltas
            else WHOLE
        )

    def amendment(self, entity: Entity) -> Draft | None:
        """Return what has to follow the change, given the entity after it."""
        if self.refusal is not None:
            return self._undo(entity)
        arrays = self._editor.arrays
        deltas = [d for d in self._deltas if not is_within_any(d["path"], arrays)]
        writes = [d for d in deltas if d["operation"] in ("set", "remove")]
        steps = self._replaced_contributions(entity, deltas) + self._replaced_lifetimes(entity)
        for array in sorted(arrays):
            steps += self._resets(entity, entity.fields.within(array), own_too=True)
        if arrays or any(map(needs_keys, writes)) or self._has_lost(entity, writes):
            steps += [step(d["operation"], d["path"], d["value"]) for d in writes]  # type: ignore[arg-type] # set or remove
            steps += self._arrays
        discards = [delta for delta in deltas if delta["operation"] == "discard"]
        if not steps and not discards and not self._editor.removed:
            return None
        overlapping = entity.fields.overlapping(self.scope.paths if self._deltas else ())
        stamp = self._stamp_above(entity, overlapping)
        if discards or self._editor.removed:
            unapplied = UnappliedSteps(self._version.region)
            unapplied.add(Amendment(entity.entity_id, Draft(stamp, steps)))
            result = unapplied.applied_to(entity, WHOLE)
            steps += self._exclusions(result, discards) + self._parents(result)
        return Draft(stamp, steps) if steps else None

    def _check_entity(self, entity: Entity) -> None:
        if self._version.stamp <= entity.hidden_until:
            raise EntityDeletedError(
                f"entity = {entity.entity_id!r:.200}: it was deleted less than a week ago; put it "
                "before you patch it"
            )
        if not self._deltas and not entity.exists:
            raise ConflictError(
                f"entity = {entity.entity_id!r:.200}: there is none to renew; put it"
            )

    def _edit(self, view: View) -> None:
        excerpts = self._excerpts
        document = excerpts.read(view, self.scope)
        values = [excerpts.decrypt(plain_value(delta["value"])) for delta in self._deltas]
        if excerpts.is_opaque:
            excerpts.refuse_indexes(self._paths)
            return
        editor = Editor(document)
        for delta, value in zip(self._deltas, values, strict=True):
            editor.apply(delta["operation"], delta["path"], value)
        editor.finish()
        self._arrays = [
            self._write(path, value_at(document, path)) for path in sorted(editor.arrays)
        ]
        self._editor = editor

    def _replaced_contributions(self, entity: Entity, deltas: Iterable[Any]) -> list[Step]:
        replaced: set[tuple[str, str]] = set()  # path, and the type that is spared there
        steps: list[Step] = []
        for delta in deltas:
            operation, path = delta["operation"], delta["path"]
            if operation in REPLACING:
                is_spared = operation == "concurrent" and self._sight is not Sight.BLIND
                replaced.add((path, Siblings.name if is_spared else ""))
            elif operation == "discard" and self._sight is Sight.BLIND:
                steps += self._discarded(entity, path, member_text(plain_value(delta["value"])))
        keys = {key for path, spared in replaced for key in entity.fields.within(path, but=spared)}
        steps += self._resets(entity, keys, own_too=False)
        if is_rerouted(self._change):
            for key in sorted(keys):
                steps += self._own_resets(key, entity.fields[key])
        return steps

    def _own_resets(self, key: FieldKey, field: Field) -> Iterable[Step]:
        """Return the resets in a field that a copy both replaces and contributes to.

        A late change resets nothing by itself, and its adds have joined the earlier ones' total.
        """
        region = self._version.region
        if not isinstance(field, Contributions):
            return ()
        if not any(self._is_own(field, slot_key) for slot_key in field.live()):
            return ()
        later_values: list[Any] = []
        for delta in self._deltas:
            if delta["operation"] in REPLACING and is_within(key[0], delta["path"]):
                later_values.clear()
            if (delta["path"], _CONTRIBUTED.get(delta["operation"])) == key:
                later_values.append(delta["value"])
        if not later_values:
            return resets(key, field, partial(self._is_own, field))
        return (
            reset_earlier_adds(key, field, region, later_values) if isinstance(field, Sum) else ()
        )

    def _discarded(self, entity: Entity, path: str, member: str) -> Iterator[Step]:
        """Yield the resets of the inserts that a blind discard does not remove by itself."""
        key = (path, Members.name)
        field: Any = entity.fields.get(key)
        is_copy = self._change["change_id"].endswith(LATE_BLIND)
        for slot_key, slot in field.slots_of([member]).items() if field else ():
            region = slot_key[1]
            is_newer = field.stamp_of(slot_key) > self._version.stamp
            is_spared = region == self._version.region or (is_copy and is_newer)
            if not is_spared:
                yield reset(key, field, region, slot[1:3], member)

    def _has_lost(self, entity: Entity, writes: list[Any]) -> bool:
        """Tell whether something that the writer had seen is stamped later than its writes."""
        if self.is_late or not writes or entity.newest == self._version:
            return False
        keys = entity.fields.overlapping([*(d["path"] for d in writes), *self._excerpts.widened])
        fields = [entity.fields[key] for key in keys if key[1] != RETIRED]
        versions = [field.version for field in fields if not isinstance(field, Contributions)]
        return max([entity.version or self._version, *versions]) > self._version

    def _exclusions(self, entity: Entity, discards: Sequence[Any]) -> list[Step]:
        """Return the steps that take discarded members out of the arrays beneath their sets."""
        if self._sight is Sight.AHEAD:  # the array that its writer has read may be yet to arrive
            return [step("exclude", delta["path"], delta["value"]) for delta in discards]
        paths = {delta["path"] for delta in discards}
        scope = Scope(paths, {p: self.scope.members[p] for p in paths & self.scope.members.keys()})
        document = self._excerpts.read(partial(part_of, entity), scope) if paths else {}
        beneath: dict[str, set[str]] = {}
        for path in paths:
            shown, field = value_at(document, path), entity.fields.get((path, Members.name))
            if isinstance(shown, list) and isinstance(field, Members):
                beneath[path] = set(map(member_text, shown)) - field.texts()
        return [
            step("exclude", delta["path"], delta["value"])
            for delta in discards
            if member_text(plain_value(delta["value"])) in beneath.get(delta["path"], ())
        ]

    def _parents(self, entity: Entity) -> list[Step]:
        """Return the steps that keep an object which only its removed members had implied."""
        parents: set[str] = set()
        for path in self._editor.removed:
            parent = path.rpartition("/")[0]
            is_expected = isinstance(value_at(self._editor.document, parent), dict)
            if not is_expected or parent in parents or is_within_any(parent, self._editor.arrays):
                continue
            if parent:
                narrow = self._excerpts.read_narrowly(partial(part_of, entity), Scope([path]))
                is_backed = isinstance(value_at(narrow, parent), dict)
            else:
                base: Any = entity.fields.get(("", Base.name))
                is_backed = entity.document is not None or bool(base and base.slots)
            if not is_backed:
                parents.add(parent)
        return [keep(parent, {}) for parent in sorted(parents)]

    def _remember(self, view: View) -> None:
        self.scope = Scope(self._paths)
        entity = view(self.scope)
        if not isinstance(self.refusal, EntityDeletedError) and not self._excerpts.is_opaque:
            self.scope = Scope(pointer(segments(path)[:1]) for path in self._paths)
            self._previous = self._excerpts.read(view, self.scope)
            for path, by_type in contributions(view(self.scope).shown()).items():
                if kind := shown_type(value_at(self._previous, path), by_type):
                    self._kinds[path] = kind
        elif self._excerpts.is_opaque:
            self._opaque_values = [
                step("remove" if field.is_removed else "set", path, field.value)
                for (path, _), field in sorted(entity.shown())
                if type(field) is Value and not field.is_void
            ]
        region = self._version.region
        for key in entity.fields.at(self._paths):
            field = entity.fields[key]
            if isinstance(field, Contributions) and any(r == region for _, r in field.live()):
                self._had_own[key] = set(field.slots)

    def _undo(self, entity: Entity) -> Draft | None:
        """Take back what can be taken back exactly, and write the rest as it was before."""
        previous, steps = self._previous, self._exact_undo(entity)
        extents = [] if previous is None else sorted({extent(previous, p) for p in self._paths})
        stamp = self._stamp_above(entity, entity.fields.overlapping(self._paths + extents))
        unapplied = UnappliedSteps(self._version.region)
        unapplied.add(Amendment(entity.entity_id, Draft(stamp, steps)))
        view = partial(unapplied.applied_to, entity)
        # A region resets its base if it gets the change before this amendment: `orphan_resets`.
        orphans = [path for path, left in self._untyped(view).items() if Base.name in left]
        for path in extents:
            scope = Scope([path])
            value = value_at(previous or {}, path)
            differs = _text(value_at(self._excerpts.read(view, scope), path)) != _text(value)
            if differs or any(is_within(orphan, path) for orphan in orphans):
                with contextlib.suppress(ConflictError):  # too large: the dead letter has to do
                    result = view(scope)
                    restoring = self._resets(result, result.fields.within(path), own_too=True)
                    restoring += self._write_in_parts(path, value)
                    unapplied.add(Amendment(entity.entity_id, Draft(stamp, restoring)))
                    steps += restoring
        steps += self._type_marks(view)
        if not steps and any(isinstance(entity.fields.get(key), Members) for key in self._had_own):
            steps = [step("void", UNUSED_PATH)]  # tells a region that has discarded: `mending`
        return Draft(stamp, steps) if steps else None

    def _write_in_parts(self, path: str, value: Any) -> list[Step]:
        """As `_write`. Patches can grow an object beyond the size and depth of one step."""
        try:
            return [self._write(path, value)]
        except ConflictError:
            if not isinstance(value, dict):
                raise
        steps = [self._write(path, {})]
        for name, member in value.items():
            steps += self._write_in_parts(path + pointer([name]), member)
        return steps

    def _type_marks(self, view: View) -> list[Step]:
        """Return the steps that let a put keep the counters and sets that are plain values now."""
        return [
            step("exclude", path, {"json": TYPE_MARKS[self._kinds[path]]})
            for path in self._untyped(view)
        ]

    def _untyped(self, view: View) -> dict[str, ByType]:
        """Return the remaining contributions of each counter or set that has lost its type."""
        by_path = contributions(view(self.scope).shown()) if self._kinds else {}
        return {
            path: by_path.get(path, {})
            for path in self._kinds
            if not shown_type(value_at(self._previous or {}, path), by_path.get(path, {}))
        }

    def _exact_undo(self, entity: Entity) -> list[Step]:
        """Return the steps that take back the change's own writes, and touch nothing else."""
        steps = self._undone_lifetime(entity)
        amounts: defaultdict[str, list[Any]] = defaultdict(list)
        for delta in self._deltas:
            if delta["operation"] == "add":
                amounts[delta["path"]].append(delta["value"])
        for key in entity.fields.at(self._paths):
            field = entity.fields[key]
            if not isinstance(field, Contributions):
                steps += [step("void", key[0])] if field.version == self._version else []
            elif key not in self._had_own:
                steps += resets(key, field, partial(self._is_own, field))
            elif isinstance(field, Sum):
                steps += self._retractions(key, field, amounts[key[0]])
            else:
                added = field.slots.keys() - self._had_own[key]
                steps += (
                    reset(key, field, slot_key[1], self._version[2:], slot_key[0])
                    for slot_key in sorted(added)
                    if slot_key[0] and self._is_own(field, slot_key)
                )
        voided = {one["path"] for one in steps if one["operation"] == "void"}
        return steps + [one for one in self._opaque_values if is_within_any(one["path"], voided)]

    def _retractions(self, key: FieldKey, field: Sum, amounts: Sequence[Any]) -> list[Step]:
        region = self._version.region
        run = field.run_of(region)
        if run is None or len(amounts) != 1 or len(field.slots) > RETRACTED_MAX:
            return []
        amount = amounts[0] if isinstance(amounts[0], int) else repr(amounts[0])
        add = json.dumps([run.name, run.add_count, amount])
        return [{**step("retract", key[0], add), "region": region}]


def write_step(excerpts: Excerpts, path: str, value: Any) -> Step:
    """Return the step that gives a path a value that was derived from the entity."""
    if isinstance(value, Missing):
        return step("remove", path)
    try:
        delta = set_field(path, value)
        if not excerpts.has_decrypted:
            check_integers(None, [delta])
    except InvalidChangeError as error:
        # The refused value is stored content, which the writer may have no permission to read.
        raise ConflictError(f"path = {path!r:.200}: {error.remedy}") from error
    if excerpts.cipher is not None and excerpts.has_decrypted:
        content = excerpts.cipher.encrypt_content(excerpts.entity_id, {"deltas": [delta]})
        delta = content["deltas"][0]
        if not is_ciphertext(delta["value"]):
            remedy = "add its key-space to encryption.key_spaces, or write the whole array"
            raise ConflictError(f"path = {path!r:.200}: it is encrypted; {remedy}")
    if len(dump_text(delta["value"]).encode()) > VALUE_BYTES_MAX:
        remedy = f"it would have over {VALUE_BYTES_MAX:,} bytes; use an object or a set"
        raise ConflictError(f"path = {path!r:.200}: {remedy}")
    return step("set", path, delta["value"])


def _text(value: Any) -> str:
    return "" if isinstance(value, Missing) else member_text(value)
