"""Fills the gaps that residency has left in one key-space, from a neighbour's entities. Pure.

Our version vector covers a gap, so a state transfer would take the missing writes for removed ones.
A refill goes by other evidence. An origin is *whole* if the giver has no gap in its log, and had
applied all of it that we had at some earlier *checkpoint*, but no more than we have now. For an
entity that nobody wrote since, the giver's parts by whole origins are those that we should have.

Nothing is guessed. A value is never dropped for being absent. An entity that cannot be decided is
*doubtful*, and keeps the gap open until a later parcel decides it.

These stay doubtful until a user writes or deletes them again, or pauses their writers:

- A set or concurrent field that changed while two of its holders did not hear each other.
- An entity whose delete was withheld for longer than its tombstone lasts.
- A counter or set that is written many times a second.

Anti-entropy repairs no entity of a key-space while its gap is open.
"""

from collections.abc import Collection, Iterator, Mapping, Sequence
from typing import NamedTuple

from schemas.clocks import pack_stamp
from schemas.partitioning import key_space_of
from schemas.registry import Record
from streams.federation.gaps import Gaps
from streams.state.crdt.bases import Bases
from streams.state.crdt.coverage import Vector
from streams.state.crdt.entity import Entity
from streams.state.crdt.entity_records import entity_record, load_entity
from streams.state.crdt.field_types import CausalField, Slot, SlotKey
from streams.state.crdt.locations import unpack_location
from streams.state.crdt.partition import BUCKET_COUNT, PartitionState
from streams.state.crdt.rules1 import AddWinsSet, Counter
from streams.state.crdt.rules2_types import Lifetime, Members, Sum
from streams.state.repair.filtering import filtered
from streams.state.repair.parcels import Label, Selection
from streams.state.repair.rulebook import Rulebook


class Gap(NamedTuple):
    """What a partition may lack; see `Gaps.until_ms`."""

    key_space: str
    partition: int
    origin: str
    until_ms: int


class Delivery(NamedTuple):
    """A parcel of a refill: the `SnapshotEntity` records of each of its buckets."""

    partition: int
    label: Label
    entities: Mapping[int, Sequence[Record]]


class Checkpoint(NamedTuple):
    """How far a partition was applied: by origin, and in `dwcp.state` and the replica topic."""

    vector: Vector
    own_offset: int
    replica_offset: int

    def precedes(self, entity: Entity) -> bool:
        """Tell whether an entity was written later."""
        return any(
            offset >= (self.replica_offset if is_copy else self.own_offset)
            for offset, _, is_copy in map(unpack_location, entity.places)
        )


def selection(book: Rulebook, key_space: str) -> Selection:
    """Return what to order. All origins are settled, since we judge the giver's gaps ourselves."""
    return Selection(key_spaces=(key_space,), settled={key_space: tuple(sorted(book.rules))})


def may_help(book: Rulebook, peer: str, gap: Gap) -> bool:
    """Tell whether the rules let a neighbour hold what we lack, and give us that key-space."""
    return peer in book.holders(gap.key_space, gap.origin)


class Refill:
    """The join of one parcel. `checkpoints` are the partition's, the oldest first."""

    def __init__(
        self,
        book: Rulebook,
        state: PartitionState,
        key_space: str,
        label: Label,
        checkpoints: Sequence[Checkpoint],
    ) -> None:
        self._book = book
        self._state = state
        self._key_space = key_space
        self._label = label
        self._applied = applied = label.applied or {}
        origins = {*label.terms.rules, *state.origins(), *book.gaps}
        allowed = {origin for origin in origins if book.allows(origin, key_space, book.region)}
        self._forbidden = origins - allowed
        coverages = [state.coverage(bucket) for bucket in label.buckets]
        held = [coverage.of(key_space) for coverage in coverages]
        # Another giver may yet bring a member that ours has discarded without a trace.
        self._awaits_members = any(
            coverage.of(key_space).get(origin, 0) < coverage.rest.get(origin, 0)
            for coverage in coverages
            for origin in allowed
            if key_space in book.gaps.get(origin, Gaps()).since_ms
        )
        self._complete = {
            origin
            for origin in origins
            if self._has_no_gap(origin)
            if checkpoints[0].vector.get(origin, 0) <= applied.get(origin, 0)
            if applied.get(origin, 0) <= state.vector.get(origin, 0)
            # An unfinished state transfer may have brought writes that no checkpoint tells of.
            if all(vector.get(origin, 0) <= state.vector.get(origin, 0) for vector in held)
        }
        self._whole = self._complete & allowed
        self._has_unshared_writes = bool(allowed.intersection(state.origins()) - self._whole)
        self._with_slots = {o for o in self._whole if not book.needs_encryption(o, key_space)}
        self._checkpoint = next(
            checkpoint
            for checkpoint in reversed(checkpoints)
            if all(checkpoint.vector.get(o, 0) <= applied.get(o, 0) for o in self._whole)
        )

    def delivers(self, origin: str) -> bool:
        """Tell whether the parcel brings all that the giver has left of an origin's writes."""
        return origin in self._whole

    def proves(self, origin: str) -> bool:
        """Tell whether, after the join, only doubtful entities can lack an origin's writes."""
        if origin not in self._complete or self._label.has_private_writes:
            return False
        if self._key_space not in self._label.thinned:
            return True
        # A withheld write may have replaced one of the origin's. If that write's region is evicted,
        # its own gap stays open.
        return origin in self._whole and self._forbidden <= self._book.evicted

    def join(self, bucket: int, records: Sequence[Record]) -> tuple[list[Entity], set[str]]:
        """Join a bucket, and return the entities that changed and the ids of the doubtful ones."""
        state, changed, doubtful = self._state, [], set()
        given = PartitionState(state.partition, state.partition_count)
        unfiltered = PartitionState(state.partition, state.partition_count)
        for record in records:
            if self._has_unshared_writes:
                load_entity(unfiltered, record)
            if left := filtered(record, self._whole, (), is_private=False):
                load_entity(given, left | {"places": []})
        ids = {entity.entity_id for entity in state.buckets[bucket]} | given.entities.keys()
        for entity_id in sorted(name for name in ids if key_space_of(name) == self._key_space):
            ours = state.entities.get(entity_id) or Entity(entity_id, bucket)
            ours, theirs = ours.unpacked(), given.entity(entity_id)
            if self._awaits_members and _has_undated_set(ours):
                doubtful.add(entity_id)
            if _outline(ours) == _outline(theirs):
                continue
            is_disputed = self._has_unshared_writes and (
                self._has_lost(ours, theirs, self._book.gaps)
                or self._has_lost(unfiltered.entity(entity_id), ours, self._label.terms.gaps)
            )
            if is_disputed or self._is_undecidable(ours, theirs):
                doubtful.add(entity_id)
                continue
            joined = self._joined(ours, theirs)
            if any(self._unknown_parts(joined, theirs)):
                doubtful.add(entity_id)
            if _outline(joined) != _outline(ours):
                changed.append(state.replace(joined))
        return changed, doubtful

    def _has_no_gap(self, origin: str) -> bool:
        """A giver notes a gap for whatever a rule keeps from it."""
        name, label = self._key_space, self._label
        if name in label.postponed or origin in label.terms.private:
            return False
        gaps = label.terms.gaps.get(origin, Gaps())
        return gaps.is_exhaustive and name not in (*gaps.key_spaces, *gaps.missed)

    def _is_undecidable(self, ours: Entity, theirs: Entity) -> bool:
        if self._checkpoint.precedes(ours):  # only last-writer-wins parts join in any order
            return any(entity.bases or _causal_keys(entity) for entity in (ours, theirs))
        if not self._has_unshared_writes:
            return False
        # A removed member leaves no trace, and each side may have missed the other's removal.
        # A replaced lifetime may return, because only the newest counts.
        for key in _causal_keys(ours) & _causal_keys(theirs):
            if not isinstance(ours.fields[key], Counter | Sum | Lifetime):
                here, there = _members(ours, key), _members(theirs, key)
                if there - here or any(region not in self._whole for _, region in here - there):
                    return True
        return False

    def _has_lost(self, entity: Entity, other: Entity, gaps: Mapping[str, Gaps]) -> bool:
        """Tell whether a copy lacks a part of the other that was written before its `gaps` began.

        Its region has probably removed that part, so a join must not bring it back.
        """
        horizon = self._state.horizon([self._book.region])
        is_thinned = any(self._key_space in noted.thinned for noted in gaps.values())
        undated = _undated_members(entity, other, is_thinned=is_thinned)
        for origin, stamp in (*_untraced_parts(entity, other, horizon), *undated):
            noted = gaps.get(origin, Gaps())
            since = pack_stamp(noted.since_ms.get(self._key_space, 0))
            is_filtered = origin in self._forbidden or self._key_space in noted.thinned
            if stamp < since and not is_filtered:
                return True
        return False

    def _joined(self, ours: Entity, theirs: Entity) -> Entity:
        scratch = PartitionState(self._state.partition, self._state.partition_count)
        load_entity(scratch, entity_record(ours, {}))
        joined = scratch.entity(ours.entity_id)
        for key in _causal_keys(joined) & _causal_keys(theirs):
            slots = _slots(joined, key)  # our totals lack what was withheld
            for slot_key in [slot_key for slot_key in slots if slot_key[1] in self._with_slots]:
                del slots[slot_key]
        joined.own_fields()
        joined.reconcile(theirs)
        joined.normalise(self._applied)
        joined.bases = Bases({**(ours.bases or {}), **(theirs.bases or {})}) or None
        return joined

    def _unknown_parts(self, joined: Entity, theirs: Entity) -> Iterator[bool]:
        """Yield whether each of our values is one that the giver has applied, but does not hold.

        A write that we lack may have removed it.
        """

        def was_applied(region: str, offset: int) -> bool:
            return region in self._whole and offset < self._applied.get(region, 0)

        if joined.document is not None and (version := joined.version) != theirs.version:
            yield version is not None and was_applied(version.region, version.offset)
        for key, field in joined.fields.items():
            other = theirs.fields.get(key)
            if isinstance(field, CausalField):
                known = other.slots if isinstance(other, CausalField) else {}
                only_ours = field.slots.keys() - known
                yield any(was_applied(at[1], field.slots[at].offset) for at in only_ours)
            elif not field.is_removed and (other is None or other.version != field.version):
                yield was_applied(field.version.region, field.version.offset)


class Mending:
    """What is left to prove of one gap. An entity that was right once stays right."""

    def __init__(self) -> None:
        self._undelivered = set(range(BUCKET_COUNT))
        self._unproved = set(range(BUCKET_COUNT))
        self._doubtful: dict[int, set[str]] = {}

    @property
    def buckets(self) -> list[int]:
        """Those to ask for, the most promising first; none once the gap is mended."""
        left = self._unproved.union(self._doubtful)
        return sorted(left, key=lambda b: (b not in self._undelivered, b not in self._unproved, b))

    def note(self, refill: Refill, origin: str, bucket: int, doubtful: Collection[str]) -> bool:
        """Note a joined bucket, and tell whether that was progress."""
        before = self._weight(bucket)
        if refill.delivers(origin) or refill.proves(origin):
            self._undelivered.discard(bucket)
        if refill.proves(origin):
            earlier = doubtful if bucket in self._unproved else self._doubtful.pop(bucket, ())
            self._unproved.discard(bucket)
            if still := set(earlier).intersection(doubtful):
                self._doubtful[bucket] = still
        return self._weight(bucket) < before

    def _weight(self, bucket: int) -> tuple[bool, bool, int]:
        doubt_count = len(self._doubtful.get(bucket, ()))
        return bucket in self._undelivered, bucket in self._unproved, doubt_count


def _untraced_parts(entity: Entity, other: Entity, horizon: int) -> Iterator[tuple[str, int]]:
    """Yield the origin and stamp of the other's parts that may be removed without a trace."""
    version = other.version or (other.newest if entity.is_empty else None)
    if entity.version is None and other.exists and version and version.stamp < horizon:
        yield version.region, version.stamp
    for key, field in other.fields.items():
        if isinstance(field, Members):
            kept = _slots(entity, key) if key in entity.fields else {}
            yield from ((at[1], field.stamp_of(at)) for at in field.slots if at not in kept)


def _undated_members(
    entity: Entity, other: Entity, *, is_thinned: bool
) -> Iterator[tuple[str, int]]:
    """Likewise for sets under merge rules 1, whose members have no stamp and so count as old.

    Such a set names only its last write. A copy has not seen that origin's later ones. One that
    `is_thinned` may have lost the whole set with that write, whoever has discarded from it.
    """
    for key, field in other.fields.items():
        if not isinstance(field, AddWinsSet):
            continue
        if key in entity.fields:
            kept, last = _slots(entity, key), entity.fields[key].version
            for at, slot in field.slots.items():
                is_unseen = at[1] == last.region and slot.offset > last.offset
                if at not in kept and not is_unseen:
                    yield at[1], 0
        elif is_thinned:
            yield from ((region, 0) for _, region in field.slots)


def _has_undated_set(entity: Entity) -> bool:
    return any(isinstance(field, AddWinsSet) for field in entity.fields.values())


def _causal_keys(entity: Entity) -> set[tuple[str, str]]:
    return {key for key, field in entity.fields.items() if isinstance(field, CausalField)}


def _slots(entity: Entity, key: tuple[str, str]) -> dict[SlotKey, Slot]:
    field = entity.fields[key]
    assert isinstance(field, CausalField), "the key names the type"
    return field.slots


def _members(entity: Entity, key: tuple[str, str]) -> set[SlotKey]:
    """Return the slots that readers see. A set's empty member only says that it is a set."""
    is_set = isinstance(entity.fields[key], Members)
    return {slot_key for slot_key in _slots(entity, key) if slot_key[0] or not is_set}


def _outline(entity: Entity) -> object:
    """Return all that tells two copies apart; the fingerprint lacks deletes and the type."""
    versions = {key: field.version for key, field in entity.fields.items()}
    return entity.fingerprint, entity.version, entity.entity_type, versions
