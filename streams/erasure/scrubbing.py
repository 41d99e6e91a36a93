"""What has to be written so that an entity loses its stale writes, and keeps the fresh ones. Pure.

A put or delete removes all older values, so one that is stamped just above the stale writes leaves
every later write alone, also one that has not arrived. The count in its stamp tells it from a
user's write, in a log and in a state transfer alike: see `Rank`.
"""

import enum
import json
from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from schemas.amendments import Step, step
from schemas.changes import (
    AMOUNT_MAX,
    LATE,
    FieldDelta,
    FieldOperation,
    Operation,
    StateChange,
    field_delta,
    seen_positions,
)
from schemas.clocks import COUNT_MAX
from streams.erasure.ages import Age, AgeOf
from streams.state.crdt.bases import SCRUB_COUNT
from streams.state.crdt.entity import Entity
from streams.state.crdt.field_types import CausalField, Field, FieldKey, Register, SlotKey
from streams.state.crdt.fields import LIFETIME, Fields
from streams.state.crdt.partition import PartitionState
from streams.state.crdt.rules1 import AddWinsSet, Concurrent, Counter
from streams.state.crdt.rules2_types import Contributions, Value
from streams.state.rules.steps import Draft, resets

PRODUCER: Final = "dwcp.erasure"
_EMPTY: Final = "{}"
_NULL: Final = "null"  # all that merge rules 1 can leave in a concurrent field


class Rank(enum.IntEnum):
    """The count in the stamp of an erasure's write, which lets the region win that knows most."""

    SCRUB = SCRUB_COUNT
    RESCUE = COUNT_MAX - 1
    AUTHOR_S_RESCUE = COUNT_MAX
    """By the region that has made the last fresh write."""


class Rewrite(NamedTuple):
    """A put or delete, and the values that follow it, oldest first."""

    document: str | None
    values: Sequence[tuple[str, Register]] = ()


class Scrub(NamedTuple):
    """What to write for one entity.

    Attributes:
        stale: The contributions to counters, sets and the like that have to go.
        lowest_stamp: For the changes that empty those, which have no value to outrank.
    """

    entity: Entity
    age: AgeOf
    stamp: int
    rewrite: Rewrite | None
    stale: Mapping[FieldKey, Collection[SlotKey]] = {}
    lowest_stamp: int = 0


def is_erasing(stamp: int) -> bool:
    """Tell whether a stamp is that of an erasure's write which a rescue can outrank."""
    return stamp & COUNT_MAX in (Rank.SCRUB, Rank.RESCUE)


def stale_origins(entity: Entity, age: AgeOf) -> set[str]:
    """Return the regions whose stale writes an entity still holds."""
    stale = _stale_slots(entity, age)
    slot_keys = (slot for key in stale if not entity.fields.is_retired(key) for slot in stale[key])
    return {region for region, _ in _stale_values(entity, age)} | {key[1] for key in slot_keys}


def shortened_logs(state: PartitionState, entity_id: str) -> dict[str, int]:
    """Return the ends of the logs that no longer reach a write which an entity holds."""
    if (entity := state.entities.get(entity_id)) is None:
        return {}
    ends = state.entity_vector(entity_id)

    def age(region: str, offset: int) -> Age:
        return Age.STALE if offset >= ends.get(region, 0) else Age.FRESH

    return {region: ends.get(region, 0) for region in stale_origins(entity.unpacked(), age)}


def scrub(
    entity: Entity, age: AgeOf, lowest_stamp: int, base_stamps: Collection[int] = ()
) -> Scrub | None:
    """Return what removes the stale writes, and our bases with these stamps; None if needless."""
    stamps = [*base_stamps, *(stamp for _, stamp in _stale_values(entity, age))]
    stale = _stale_slots(entity, age)
    if not stamps and not stale:
        return None
    # Without a tombstone, emptied fields would still make an entity.
    is_hollow = entity.version is None and not _has_fresh_content(entity, age)
    needs_rewrite = bool(stamps) or is_hollow
    stamp = _scrub_stamp(max([lowest_stamp, *stamps]))
    rewrite = _rewrite(entity, age, stamp) if needs_rewrite else None
    return Scrub(entity, age, stamp, rewrite, stale, lowest_stamp)


def rescue(
    entity: Entity, age: AgeOf, region: str, threat_stamp: int, lowest_stamp: int
) -> Scrub | None:
    """Return how a region keeps the fresh values from another's write; None if they are safe."""
    version, is_author = entity.version, _is_author(entity, age, region)
    is_fresh = version is not None and age(version.region, version.offset) is Age.FRESH
    is_deleted_anew = is_fresh and is_author and entity.document is None
    if not is_deleted_anew and not _has_fresh_content(entity, age):
        return None
    rank = Rank.AUTHOR_S_RESCUE if is_author else Rank.RESCUE
    # It outranks the scrub of its threat too, so that it is needed only once.
    above = threat_stamp if is_erasing(threat_stamp) else _scrub_stamp(threat_stamp)
    needed = above - (above & COUNT_MAX) + rank
    if needed <= threat_stamp or (version is not None and is_fresh and version.stamp >= needed):
        return None
    stamps = [stamp for _, stamp in _stale_values(entity, age)]
    highest = max([lowest_stamp, version.stamp if version else 0, *stamps])
    stamp = needed if needed > highest else _scrub_stamp(highest) - Rank.SCRUB + rank
    return Scrub(entity, age, stamp, _rewrite(entity, age, stamp))


def as_amendments(plan: Scrub, region: str) -> list[Draft]:
    """Return a plan as a region writes it under merge rules 2."""
    steps: list[Step] = []
    if rewrite := plan.rewrite:
        document = rewrite.document
        steps.append(step("delete", "") if document is None else step("put", "", document))
        for path, value in rewrite.values:
            steps.append(step("remove" if value.is_removed else "set", path, value.value))
    retirements = []
    for key, slot_keys in sorted(plan.stale.items()):
        field = plan.entity.fields[key]
        steps += resets(key, field, slot_keys.__contains__)
        is_wholly_stale = len(slot_keys) == len(_filled(field))
        # Nothing else takes our own adds out of a counter of merge rules 1.
        has_own_adds = isinstance(field, Counter) and ("", region) in slot_keys
        is_shown = field.merge_rules == 1 and not plan.entity.fields.is_retired(key)
        if is_shown and (is_wholly_stale or has_own_adds):
            stamp = max(plan.stamp, field.version.stamp)
            retirements.append(Draft(stamp, [step("retire", key[0])]))
    return [Draft(plan.stamp, steps), *retirements] if steps else retirements


def as_changes(plan: Scrub, region: str, orphans: Collection[str] = ()) -> list[StateChange]:
    """Return a plan as a region writes it under merge rules 1.

    An add cannot be repeated, so each region takes back only its own, and one of them also those of
    the `orphans`, whose changes no longer arrive.
    """

    def change(operation: Operation, document: str | None, *deltas: FieldDelta) -> StateChange:
        return StateChange(
            change_id=f"{PRODUCER}/0{LATE}",
            entity_id=plan.entity.entity_id,
            entity_type="",
            operation=operation,
            document=document,
            deltas=list(deltas),
            hybrid_timestamp=plan.stamp,
            origin_region=region,
        )

    changes = []
    for key, slot_keys in sorted(plan.stale.items()):
        field = plan.entity.fields[key]
        assert isinstance(field, CausalField), "only those have slots"
        seen = {region: 0}
        for slot_key in slot_keys:
            seen[slot_key[1]] = max(seen.get(slot_key[1], 0), field.slots[slot_key].offset + 1)
        for delta in _emptying(key[0], field, plan.age, {region, *orphans}):
            changes.append(change("patch", None, delta))
            changes[-1]["seen"] = seen_positions(seen)
            changes[-1]["hybrid_timestamp"] = plan.lowest_stamp
    if rewrite := plan.rewrite:
        changes.append(change("delete" if rewrite.document is None else "put", rewrite.document))
        for path, value in rewrite.values:
            operation: FieldOperation = "remove" if value.is_removed else "set"
            delta = FieldDelta(path=path, operation=operation, value=value.value)
            changes.append(change("patch", None, delta))
    return changes


def without(
    entity: Entity, is_dropped: Callable[[str, int], bool], still_adding: Collection[str]
) -> Entity:
    """Return a copy without some writes. It keeps the adds that their regions will take back."""
    fields = Fields()
    for key, field in entity.fields.items():
        if isinstance(field, Register):
            if not is_dropped(field.version.region, field.version.offset):
                fields[key] = field
            continue
        spared = still_adding if isinstance(field, Counter) else ()
        rest = field.copy()
        rest.slots = {
            slot_key: slot
            for slot_key, slot in field.slots.items()
            if slot_key[1] in spared or not is_dropped(slot_key[1], slot.offset)
        }
        rest.hash = sum(slot.hash for slot in rest.slots.values())
        if rest.slots:
            fields[key] = rest
    twin = entity.with_fields(fields)
    version = entity.version
    if version is not None and is_dropped(version.region, version.offset):
        twin.set_register(None, None, 0)
    else:
        twin.bases = entity.bases
    twin.normalise()
    return twin


def _scrub_stamp(stamp: int) -> int:
    """Return the lowest stamp of a scrub that is above another."""
    same_ms = stamp - (stamp & COUNT_MAX) + Rank.SCRUB
    return same_ms if same_ms > stamp else same_ms + COUNT_MAX + 1


def _values(entity: Entity) -> Iterator[tuple[str, Register]]:
    for (path, _), field in entity.fields.items():
        if isinstance(field, Register) and type(field) in (Register, Value):
            yield path, field


def _stale_values(entity: Entity, age: AgeOf) -> list[tuple[str, int]]:
    """Return the region and stamp of each stale document or value."""
    versions = [value.version for _, value in _values(entity)]
    if entity.document is not None and entity.version is not None:
        versions.append(entity.version)
    return [(v.region, v.stamp) for v in versions if age(v.region, v.offset) is Age.STALE]


def _filled(field: Field) -> Collection[SlotKey]:
    """Return the slots that hold something."""
    if isinstance(field, Contributions):
        return field.live()
    if isinstance(field, Counter):
        return [key for key, slot in field.slots.items() if slot.value]
    if isinstance(field, Concurrent):
        return [key for key in field.slots if key[0] != _NULL]
    return field.slots if isinstance(field, CausalField) else ()


def _slots_aged(field: Field, age: AgeOf, wanted: Age) -> set[SlotKey]:
    if not isinstance(field, CausalField):
        return set()
    return {key for key in _filled(field) if age(key[1], field.slots[key].offset) is wanted}


def _stale_slots(entity: Entity, age: AgeOf) -> dict[FieldKey, set[SlotKey]]:
    """Return those of retired fields too, which a later write of merge rules 1 shows again."""
    by_field = {key: _slots_aged(field, age, Age.STALE) for key, field in entity.fields.items()}
    return {key: slots for key, slots in by_field.items() if slots}


def _has_fresh_document(entity: Entity, age: AgeOf) -> bool:
    version = entity.version
    if entity.document is None or version is None:
        return False
    return age(version.region, version.offset) is Age.FRESH


def _has_fresh_content(entity: Entity, age: AgeOf) -> bool:
    def is_fresh(key: FieldKey, field: Field) -> bool:
        if isinstance(field, Register):
            version = field.version
            return not field.is_removed and age(version.region, version.offset) is Age.FRESH
        is_cancelled = isinstance(field, Counter) and not field.read()
        return key != LIFETIME and not is_cancelled and bool(_slots_aged(field, age, Age.FRESH))

    return _has_fresh_document(entity, age) or any(is_fresh(*item) for item in entity.shown())


def _is_author(entity: Entity, age: AgeOf, region: str) -> bool:
    """Tell whether the last fresh document, delete or value is a region's own."""
    versions = [entity.version, *(value.version for _, value in _values(entity))]
    fresh = [v for v in versions if v is not None and age(v.region, v.offset) is Age.FRESH]
    last = max(fresh, default=None)
    return last is not None and last.region == region and not is_erasing(last.stamp)


def _rewrite(entity: Entity, age: AgeOf, stamp: int) -> Rewrite:
    """Return the fresh document, and the fresh values that a put with this stamp would remove."""
    if not _has_fresh_content(entity, age):
        return Rewrite(None)
    values = [
        (path, value)
        for path, value in _values(entity)
        if value.version.stamp <= stamp
        and not value.is_void
        and age(value.version.region, value.version.offset) is Age.FRESH
    ]
    values.sort(key=lambda item: (item[1].version, item[0]))
    return Rewrite(entity.document if _has_fresh_document(entity, age) else _EMPTY, values)


def _emptying(
    path: str, field: CausalField, age: AgeOf, cancelled: Collection[str]
) -> Iterator[FieldDelta]:
    """Yield the deltas of merge rules 1 that empty a field, if it follows those rules."""
    stale = _slots_aged(field, age, Age.STALE)
    if isinstance(field, Counter):
        total = sum(field.slots[key].value for key in sorted(stale) if key[1] in cancelled)
        while amount := max(-AMOUNT_MAX, min(total, AMOUNT_MAX)):
            yield field_delta(path, "add", -amount)
            total -= amount
    elif isinstance(field, Concurrent):
        fresh = [member for member, _ in _slots_aged(field, age, Age.FRESH)]
        yield field_delta(path, "concurrent", json.loads(min(fresh, default=_NULL)))
    elif isinstance(field, AddWinsSet):
        for member in sorted({member for member, _ in stale}):
            yield field_delta(path, "discard", json.loads(member))
