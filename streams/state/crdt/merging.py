"""Joins another region's copy of a bucket into ours. Pure.

Each side's version vector says which writes it has applied. So a value that only one of them has is
either new to the other, or was removed or replaced there and must not come back. The result is the
state of a region that applied the writes of both.
"""

from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final, NamedTuple

from schemas.errors import MalformedMessageError
from schemas.ids import Version
from schemas.registry import Record
from schemas.tokens import join_positions
from streams.state.crdt.bases import Bases
from streams.state.crdt.coverage import Coverage, Vector
from streams.state.crdt.entity import Entity
from streams.state.crdt.entity_records import load_entity
from streams.state.crdt.field_types import CausalField, Register
from streams.state.crdt.fields import RETIRED
from streams.state.crdt.partition import PartitionState


class Proof(NamedTuple):
    """The writes that were removed or replaced, if the other region's entity lacks them."""

    registers: Vector
    slots: Vector


class Excerpt(NamedTuple):
    """How residency has limited another region's bucket.

    Attributes:
        vectors: Of the key-spaces for which the bucket's vector does not hold.
        waived: By key-space, the origins whose missing writes will never come.
        proof: Given our entity, theirs and its vector.
    """

    vectors: Mapping[str, Vector]
    waived: Mapping[str, Iterable[str]]
    proof: Callable[[Entity, Entity, Vector], Proof]


UNLIMITED: Final = Excerpt({}, {}, lambda _ours, _theirs, vector: Proof(vector, vector))


class Buckets(NamedTuple):
    """Another region's buckets with the same vectors: the `SnapshotEntity` records of each."""

    entities: Mapping[int, Iterable[Record]]
    vector: Vector
    switches: Mapping[str, int] = {}
    excerpt: Excerpt = UNLIMITED


def merge_bucket(
    state: PartitionState,
    bucket: int,
    entities: Iterable[Record],
    vector: Vector,
    excerpt: Excerpt = UNLIMITED,
) -> list[Entity]:
    """Join a whole bucket into ours, which has then applied the writes of both.

    Args:
        state: Our partition.
        bucket: Number of the bucket.
        entities: Every `SnapshotEntity` that the other region has in it.
        vector: Next offset by region of what that one has applied to it.
        excerpt: Says where that is not so.

    Returns:
        What changed here.

    Raises:
        MalformedMessageError: An entity belongs to another bucket.
    """
    other = PartitionState(state.partition, state.partition_count)
    for record in entities:
        load_entity(other, record | {"places": []})  # those are of the other region's topics
    if len(other.buckets[bucket]) < len(other.entities):
        raise MalformedMessageError(f"entities of other buckets in bucket {bucket}")
    held, given = state.coverage(bucket), Coverage(vector, excerpt.vectors)
    touched = []
    for name in {e.entity_id for e in state.buckets[bucket]} | other.entities.keys():
        ours, theirs = state.entity(name), other.entity(name)
        before, was_visible = ours.fingerprint, ours.is_visible
        outline = _outline(ours)
        theirs_seen = given.of_entity(name)
        proof = excerpt.proof(ours, theirs, theirs_seen)
        _join_causally(ours, held.of_entity(name), theirs, theirs_seen, proof)
        state.account(ours, ours.fingerprint - before, was_visible=was_visible)
        if _outline(ours) != outline:
            state.announce(ours, was_visible=was_visible)
        if ours.fingerprint != before or ours.is_visible != was_visible:
            touched.append(ours)
    state.drop_empty(bucket)
    state.compress()
    state.cover(bucket, held.join(given).waiving(excerpt.waived))
    state.dirty.add(bucket)
    state.merges += 1
    return touched


def _outline(entity: Entity) -> object:
    """Return all that decides what readers see; the fingerprint lacks the type and empty sets."""
    versions = {key: field.version for key, field in entity.fields.items()}
    return entity.fingerprint, entity.is_visible, entity.entity_type, versions


def _join_causally(
    ours: Entity, seen: Vector, theirs: Entity, theirs_seen: Vector, proof: Proof
) -> None:
    if ours.version is None or theirs.version is None:
        if not _is_new(ours.version, proof.registers):
            ours.set_register(None, None, 0)
        if _is_new(theirs.version, seen):
            ours.set_register(theirs.version, theirs.document, theirs.hash)
    elif theirs.version > ours.version:
        ours.set_register(theirs.version, theirs.document, theirs.hash)
    for key in ours.fields.keys() | theirs.fields.keys():
        mine: Any = ours.fields.get(key)
        other: Any = theirs.fields.get(key)
        if isinstance(mine or other, CausalField):
            mine, other = mine or type(other)(), other or type(mine)()
            _join_slots(mine, seen, other, proof.slots)
            ours.own_fields()[key] = mine
            continue
        # A marker that one side has collected must outlast the emptied fields that it hides.
        vectors = ({}, {}) if key[1] == RETIRED else (seen, proof.registers)
        newest = _newest(mine, vectors[0], other, vectors[1])
        if newest is None:
            ours.fields.pop(key, None)
        else:
            ours.own_fields()[key] = newest
    ours.normalise(join_positions(seen, theirs_seen))
    bases = _bases(ours.bases or Bases(), seen, theirs.bases or Bases(), theirs_seen)
    ours.bases = bases if bases and ours.version is not None else None
    if theirs.newest is not None:
        ours.note("", theirs.newest)
    if theirs.type_version is not None:
        ours.note(theirs.entity_type, theirs.type_version)


def _newest(
    ours: Register | None, seen: Vector, theirs: Register | None, theirs_seen: Vector
) -> Register | None:
    """Return the newest write of a field, unless one side has seen it and hid it."""
    if ours is not None and theirs is not None:
        return max(ours, theirs, key=lambda one: one.version)
    if ours is not None:
        return ours if _is_new(ours.version, theirs_seen) else None
    return theirs if theirs is not None and _is_new(theirs.version, seen) else None


def _join_slots(ours: CausalField, seen: Vector, theirs: CausalField, theirs_seen: Vector) -> None:
    """Take each region's last contribution, unless one side has seen it removed, or must not."""
    slots = {}
    for key in ours.slots.keys() | theirs.slots.keys():
        mine, other = ours.slots.get(key), theirs.slots.get(key)
        if mine is None or other is None:
            slot = mine or other
            assert slot is not None, "one of them has it"
            has_seen, without = (theirs_seen, theirs) if other is None else (seen, ours)
            if slot.offset < max(has_seen.get(key[1], 0), without.removed_before(key)):
                continue
        else:
            slot = max(mine, other, key=lambda one: (one.offset, one.change_index))
        slots[key] = slot
    ours.slots = slots
    ours.note_regions(theirs.regions)
    ours.hash = sum(slot.hash for slot in slots.values())
    ours.version = max(ours.version, theirs.version)
    for key, offset in theirs.pending_removals.items():
        ours.remove_later(key, offset)
    ours.set_removals(ours.removals_beyond(join_positions(seen, theirs_seen)))


def _bases(ours: Bases, seen: Vector, theirs: Bases, theirs_seen: Vector) -> Bases:
    """Take each origin's bases from the side that has applied more of its log."""
    found = Bases()
    for bases, is_theirs in ((ours, False), (theirs, True)):
        for key, base in bases.items():
            if (theirs_seen.get(key[0], 0) > seen.get(key[0], 0)) == is_theirs:
                found[key] = base
    return found


def _is_new(version: Version | None, seen: Vector) -> bool:
    """Tell whether there is a write that a side has not seen."""
    return version is not None and version.offset >= seen.get(version.region, 0)
