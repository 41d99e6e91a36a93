"""What has to be written so that an entity loses its stale writes, and keeps the fresh ones. Pure.

A put or delete removes all older values, so one that is stamped just above the stale writes leaves
every later write alone, also one that has not arrived. The count in its stamp tells it from a
user's write, in a log and in a state transfer alike: see `stamps`.
"""

from collections.abc import Callable, Collection, Iterator, Mapping, Sequence
from typing import Final, NamedTuple

from schemas.amendments import Step, step
from schemas.clocks import stamp_wall_ms
from schemas.ids import Version
from streams.erasure.ages import Age, AgeOf, History
from streams.erasure.stamps import (
    is_author_s,
    is_below,
    is_rescue,
    is_scrub,
    rescue_stamp,
    safe_level_ms,
    scrub_stamp,
)
from streams.state.crdt.entity import Entity
from streams.state.crdt.field_types import CausalField, Field, FieldKey, Register, SlotKey
from streams.state.crdt.fields import LIFETIME, Fields
from streams.state.crdt.partition import PartitionState
from streams.state.crdt.rules1 import Concurrent, Counter
from streams.state.crdt.rules2_types import Contributions, Value
from streams.state.rules.steps import Draft, resets

_EMPTY: Final = "{}"
_NULL: Final = "null"  # all that merge rules 1 can leave in a concurrent field


class Put(NamedTuple):
    """Writes a document; None deletes."""

    stamp: int
    document: str | None


class Patch(NamedTuple):
    """Writes a value again."""

    stamp: int
    path: str
    value: Register


class Scrub(NamedTuple):
    """What to write for one entity.

    Attributes:
        stamp: For what empties the stale fields.
        writes: Rescues, oldest first, and then the delete that removes the stale values.
        stale: The contributions to counters, sets and the like that have to go.
    """

    entity: Entity
    stamp: int
    writes: Sequence[Put | Patch]
    stale: Mapping[FieldKey, Collection[SlotKey]] = {}


def stale_origins(entity: Entity, age: AgeOf) -> set[str]:
    """Return the regions whose stale writes an entity still holds."""
    stale = _stale_slots(entity, age)
    slot_keys = (slot for key in stale if not entity.fields.is_retired(key) for slot in stale[key])
    return {region for region, _ in _stale_values(entity, age)} | {key[1] for key in slot_keys}


def history(state: PartitionState, entity_id: str) -> History:
    """Return what is known of an entity's writes beside their offsets."""
    if (stored := state.entities.get(entity_id)) is None:
        return History()
    entity, vector = stored.unpacked(), state.entity_vector(entity_id)

    def age(region: str, offset: int) -> Age:
        return Age.STALE if offset >= vector.get(region, 0) else Age.FRESH

    ends = {region: vector.get(region, 0) for region in stale_origins(entity, age)}
    times_ms = {
        (region, offset): stamp_wall_ms(stamp)
        for region, offset, stamp in sorted(_stamped_writes(entity))
        if not is_rescue(stamp)
    }
    return History(ends, times_ms)


def scrub(
    entity: Entity, age: AgeOf, region: str, lowest_stamp: int, base_stamps: Collection[int] = ()
) -> Scrub | None:
    """Return what removes the stale writes, and our bases with these stamps; None if needless."""
    stamps = [*base_stamps, *(stamp for _, stamp in _stale_values(entity, age))]
    stale = _stale_slots(entity, age)
    if not stamps and not stale:
        return None
    # Without a tombstone, emptied fields would still make an entity.
    is_hollow = entity.version is None and not _has_fresh_content(entity, age)
    stamp = scrub_stamp(max([lowest_stamp, *stamps]))
    writes: list[Put | Patch] = []
    if stamps or is_hollow:
        writes = [*_rescues(entity, age, region, safe_level_ms(stamp)), Put(stamp, None)]
    return Scrub(entity, stamp, writes, stale)


def rescue(entity: Entity, age: AgeOf, region: str, level_ms: int) -> Scrub | None:
    """Return how a region lifts the fresh writes to a level; None if they are safe."""
    writes = _rescues(entity, age, region, level_ms)
    return Scrub(entity, writes[-1].stamp, writes) if writes else None


def as_amendments(plan: Scrub, region: str) -> list[Draft]:
    """Return a plan as a region writes it."""
    steps: dict[int, list[Step]] = {}  # by stamp
    for write in plan.writes:
        steps.setdefault(write.stamp, []).append(_as_step(write))
    retirements = []
    for key, slot_keys in sorted(plan.stale.items()):
        field = plan.entity.fields[key]
        steps.setdefault(plan.stamp, []).extend(resets(key, field, slot_keys.__contains__))
        is_wholly_stale = len(slot_keys) == len(_filled(field))
        # Nothing else takes our own adds out of a counter of merge rules 1.
        has_own_adds = isinstance(field, Counter) and ("", region) in slot_keys
        is_shown = field.merge_rules == 1 and not plan.entity.fields.is_retired(key)
        if is_shown and (is_wholly_stale or has_own_adds):
            stamp = max(plan.stamp, field.version.stamp)
            retirements.append(Draft(stamp, [step("retire", key[0])]))
    return [*(Draft(stamp, some) for stamp, some in steps.items() if some), *retirements]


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


def without_retired(entity: Entity) -> Entity | None:
    """Return a copy without the retired fields of merge rules 1; None if it has none."""
    fields = Fields()
    fields.update(item for item in entity.fields.items() if not entity.fields.is_retired(item[0]))
    if len(fields) == len(entity.fields):
        return None
    twin = entity.with_fields(fields)
    twin.bases = entity.bases
    twin.normalise()
    return twin


def _as_step(write: Put | Patch) -> Step:
    if isinstance(write, Patch):
        return step("remove" if write.value.is_removed else "set", write.path, write.value.value)
    return step("delete", "") if write.document is None else step("put", "", write.document)


def _stamped_writes(entity: Entity) -> Iterator[tuple[str, int, int]]:
    """Yield region, offset and stamp. A field of merge rules 1 knows only its last stamp."""
    for version in filter(None, [entity.version, *(value.version for _, value in _values(entity))]):
        yield version.region, version.offset, version.stamp
    for field in entity.fields.values():
        if isinstance(field, CausalField):
            last = field.version
            for key in _filled(field):
                region, offset = key[1], field.slots[key].offset
                if isinstance(field, Contributions):
                    yield region, offset, field.stamp_of(key)
                elif last.region == region and last.offset >= offset:
                    yield region, offset, last.stamp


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


def _rescues(entity: Entity, age: AgeOf, region: str, level_ms: int) -> list[Put | Patch]:
    """Return the fresh writes from below a level, as a region repeats them at that level."""

    def is_fresh(version: Version) -> bool:
        return age(version.region, version.offset) is Age.FRESH

    def lifted(version: Version, *, is_value: bool) -> int:
        is_author = version.region == region and is_author_s(version.stamp)
        return rescue_stamp(version.stamp, level_ms, is_author=is_author, is_value=is_value)

    version, has_content = entity.version, _has_fresh_content(entity, age)
    is_scrubbed = version is not None and entity.document is None and is_scrub(version.stamp)
    writes: list[Put | Patch] = []
    if version is None or is_below(version.stamp, level_ms):
        if version is not None and is_fresh(version) and not is_scrubbed:
            document = (entity.document or _EMPTY) if has_content else None
            writes.append(Put(lifted(version, is_value=False), document))
        elif has_content:  # a tombstone would hide it; any fresh document is to win over this
            writes.append(Put(rescue_stamp(0, level_ms, is_author=False, is_value=False), _EMPTY))
    values = sorted(_values(entity), key=lambda item: (item[1].version, item[0]))
    for path, value in values if has_content else ():
        if is_below(value.version.stamp, level_ms) and is_fresh(value.version):
            # Within one step, an author's older write would outrank a copy of a later one.
            stamp = max(lifted(value.version, is_value=True), writes[-1].stamp if writes else 0)
            writes += [] if value.is_void else [Patch(stamp, path, value)]
    return writes
