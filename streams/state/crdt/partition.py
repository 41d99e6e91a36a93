"""One deterministic machine per partition: records of all origins in, entities out. Pure.

It holds invariants 1, 3 and 9 of `streams.state`. The fingerprint is the sum of all fields' hashes
modulo 2^64, so it does not depend on the order of the writes. A record that cannot be handled
advances the vector like any other, and comes back as `Rejected`, for the dead letters.
"""

import math
from bisect import bisect_left
from collections.abc import Callable, Collection, Iterable, Mapping, Sequence
from functools import partial
from itertools import filterfalse
from typing import Final, Protocol

import xxhash

from schemas.amendments import SWITCH, check_amendment
from schemas.changes import AGE_MS_MAX, LATE, StateChange, check_change, is_withheld
from schemas.clocks import pack_stamp
from schemas.errors import (
    EventError,
    UnknownBaseError,
    UnknownSchemaError,
    WrongEventTypeError,
    WrongPartitionError,
    WrongRegionError,
)
from schemas.ids import Version
from schemas.lifetimes import TTL, split_lifetime
from schemas.partitioning import key_space_of, partition_of
from schemas.patching import patched_text
from schemas.stamp_counts import SCRUB_COUNT, count_of
from schemas.tokens import join_positions
from streams.state.crdt.agenda import Agenda
from streams.state.crdt.bases import Base, BaseKey, Bases
from streams.state.crdt.collection import collect
from streams.state.crdt.compression import Compressor
from streams.state.crdt.coverage import Coverage
from streams.state.crdt.entity import FINGERPRINT_MASK, Entity
from streams.state.crdt.expiry import Expiry
from streams.state.crdt.field_types import shared
from streams.state.crdt.fields import LIFETIME
from streams.state.crdt.locations import pack_location
from streams.state.crdt.outcomes import (
    Entry,
    Outcome,
    Position,
    Rejected,
    Tracker,
    changes_of,
)
from streams.state.crdt.superseded import superseded

BUCKET_COUNT: Final = 64
_new_tuple: Final = tuple.__new__  # in half the time of a named tuple's own constructor


class Reviewer(Protocol):
    """Looks at what a change of our own region does to the merged state."""

    def review(
        self,
        entity: Entity,
        change: StateChange,
        version: Version,
        apply: Callable[[], int | None],
        /,
    ) -> int | None:
        """Call `apply` once, and return its result."""
        ...


class Amended(Protocol):
    """Knows the amendments that are decided, but not applied yet: `rules.overlay`."""

    origins: Collection[str]
    """The regions that have some. It is usually empty, and quicker to ask than for an entity."""

    def __contains__(self, entity_id: object) -> bool:
        """Tell whether an entity may have some."""
        ...

    def view(self, entity: Entity) -> Entity:
        """Return a copy of such an entity with them applied."""
        ...

    def stamps(self, entity_id: str) -> Iterable[int]:
        """Return their hybrid timestamps."""
        ...


class PartitionState:
    """All entities of one partition, in one region.

    Args:
        partition: Its number.
        partition_count: Partitions of the state topic.
        resident: Key-spaces that some region must not have: no part of the fingerprint.

    Attributes:
        vector: Next offset by origin region.
        heard_ms: Append time of the last record by origin region, Unix milliseconds of its Kafka.
        switches: By origin, the offset after which its records follow merge rules 2.
        buckets: Its entities as snapshots divide them.
        buckets_ahead: Vector of each bucket that came from a snapshot and is ahead of `vector`.
        uneven: Those of them in which some key-spaces are further ahead than others.
        fingerprint: Sum of the fields' hashes modulo 2^64.
        visible_count: Entities that readers see.
        dirty: Buckets that changed since they were last taken for a snapshot.
        merges: How often state came from a peer's entities, which no replay would bring back.
        skipped: Records that an operator lets all regions pass over, by region and offset.
        listeners: Told the id of each entity that readers may see differently now.
        expiry: Of the entities that have a lifetime.
        compressor: Of those that are overdue.
        agenda: Of the entities that may have garbage.
        overlay: What `shown` applies; set by the partition's owner.
        tracker: Applies all changes while our log has hidden records: `rules.unseen`.
    """

    def __init__(
        self, partition: int, partition_count: int, resident: Collection[str] = ()
    ) -> None:
        self.partition = partition
        self._resident = frozenset(resident)
        self.partition_count = partition_count
        self.entities: dict[str, Entity] = {}
        self.vector: dict[str, int] = {}
        self.heard_ms: dict[str, int] = {}
        self.switches: dict[str, int] = {}
        self.buckets: list[list[Entity]] = [[] for _ in range(BUCKET_COUNT)]
        self.buckets_ahead: dict[int, Mapping[str, int]] = {}
        self.uneven: dict[int, Coverage] = {}
        self.fingerprint = 0
        self.visible_count = 0
        self.dirty: set[int] = set()
        self.merges = 0
        self.skipped: set[tuple[str, int]] = set()
        self.listeners: list[Callable[[str], None]] = []
        self.expiry = Expiry(self.entities, self.heard_ms)
        self.compressor = Compressor(self.entities)
        self.agenda = Agenda(self.entities, self.buckets)
        self.overlay: Amended | None = None
        self.tracker: Tracker | None = None

    def apply(
        self, event: bytes | None, position: Position, reviewer: Reviewer | None = None
    ) -> Outcome:
        """Apply the record that stands at a position.

        Args:
            event: Its value, an event of `schemas/`.
            position: Its place in its origin's log, which names it for ever.
            reviewer: For a record of our own log that has not been reviewed yet.

        Raises:
            UnknownSchemaError: A newer node wrote it: nothing has changed, and nothing may be
                applied behind it.
        """
        origin, offset, time_ms, copy = position
        return self.apply_some(origin, [(offset, time_ms, event, copy)], reviewer)

    def apply_some(
        self,
        origin: str,
        entries: Sequence[Entry],
        reviewer: Reviewer | None = None,
        is_late: Callable[[], bool] = lambda: False,
    ) -> Outcome:
        """Apply the first of some records of one log, and as many more as it can; see `apply`.

        Their offsets ascend. It ends after the duplicates, after a record that has rejected or
        superseded changes, before a record of an unknown schema, and when it `is_late`.
        """
        if duplicate_count := bisect_left(entries, (self.vector.get(origin, 0),)):
            return Outcome(is_duplicate=True, record_count=duplicate_count)
        origin, outcome = shared(origin), Outcome(is_duplicate=False, record_count=0)
        for entry in entries:
            offset, time_ms, event, _ = entry
            try:
                decoded = changes_of(event, origin)
            except EventError as error:
                if isinstance(error, UnknownSchemaError) and (origin, offset) not in self.skipped:
                    if outcome.record_count:
                        break
                    raise
                outcome.rejected.append(Rejected(-1, error))
                decoded = "", ()
            self.vector[origin] = offset + 1
            self.heard_ms[origin] = time_ms
            if event == SWITCH:
                self.note_switches({origin: offset})
            self._apply_changes(origin, entry, decoded, reviewer, outcome)
            outcome.record_count += 1
            if outcome.rejected or outcome.superseded or is_late():
                break
        return outcome

    def _apply_changes(
        self,
        origin: str,
        entry: Entry,
        decoded: tuple[str, Iterable[StateChange]],
        reviewer: Reviewer | None,
        outcome: Outcome,
    ) -> None:
        """Apply a record's changes, and add what they did to an outcome."""
        offset, time_ms, _, copy = entry
        producer, changes = decoded
        stamp, rules = 0, self.merge_rules(origin, offset)
        for index, change in enumerate(changes):
            entity_id, is_amendment = change["entity_id"], "steps" in change
            if not entity_id and is_withheld(change):
                continue
            try:
                if (deltas := change["deltas"]) and deltas[-1]["path"] == TTL:
                    change = split_lifetime(change, rules)  # noqa: PLW2901 - the same, decoded
                stamp = (
                    _check_amendment(change, rules)
                    if is_amendment
                    else check_change(change, time_ms, clamps=rules > 1)
                )
                # A known entity's partition was checked at first sight.
                if entity_id not in self.entities or change["origin_region"] != origin:
                    self._check_place(change, origin)
                if self.buckets_ahead and self._is_in_bucket(entity_id, origin, offset):
                    continue
                version = _new_tuple(Version, (stamp, origin, offset, index))
                entity = self._apply(change, version, producer, rules, reviewer)
            except EventError as error:
                outcome.reject(producer, change, index, stamp, error)
                continue
            is_newest = not (is_amendment or entity is None or entity.has_newer_than(version))
            if not is_amendment:
                is_late = change["change_id"].endswith(LATE)  # its stamp says nothing of delays
                outcome.stamps.append(pack_stamp(time_ms) if is_late else stamp)
                if not is_newest and (
                    loser := superseded(self.entities[entity_id], change, version)
                ):
                    outcome.superseded.append(loser)
            if entity is not None:
                outcome.touched.append(entity)
                at = offset if copy is None else copy
                place = pack_location(at, index, is_copy=copy is not None)
                entity.note_place(place, is_newest=is_newest)

    def merge_rules(self, origin: str, offset: float = math.inf) -> int:
        """Return the rules of an origin's record, by default of its next one."""
        return 2 if offset > self.switches.get(origin, math.inf) else 1

    def has_switched(self, regions: Iterable[str]) -> bool:
        """Tell whether all records of merge rules 1 have arrived from these regions."""
        return all(self.vector.get(r, 0) > self.switches.get(r, math.inf) for r in regions)

    def note_switches(self, switches: Mapping[str, int]) -> None:
        """Learn of switches, from a log or a bucket. Of several in one log, the first counts."""
        for origin, offset in switches.items():
            if offset < self.switches.get(origin, math.inf):
                self.switches[origin] = offset
                self.dirty.add(0)  # each bucket that is written lists them all

    def bucket_vector(self, bucket: int) -> dict[str, int]:
        """Return the version vector of one bucket."""
        return join_positions(self.vector, self.buckets_ahead.get(bucket, {}))

    def entity_vector(self, entity_id: str) -> dict[str, int]:
        """Return the version vector of one entity."""
        return join_positions(self.vector, self._ahead(entity_id) if self.buckets_ahead else {})

    def coverage(self, bucket: int) -> Coverage:
        """Return the version vectors of a bucket's parts."""
        even = Coverage(self.bucket_vector(bucket))
        return even.join(self.uneven[bucket]) if bucket in self.uneven else even

    def cover(self, bucket: int, coverage: Coverage) -> None:
        """Note which writes a bucket has, from a snapshot or a peer."""
        self.buckets_ahead[bucket] = coverage.floor
        if coverage.key_spaces:
            self.uneven[bucket] = coverage
        else:
            self.uneven.pop(bucket, None)

    def origins(self) -> set[str]:
        """Return the regions of which any bucket has writes."""
        parts = (vector for coverage in self.uneven.values() for vector in coverage.vectors)
        return set(self.vector).union(*self.buckets_ahead.values(), *parts)

    def floor(self, own: str = "") -> dict[str, int]:
        """Return the version vector that all buckets have reached; it may be ahead of `vector`.

        Args:
            own: Our region: its log is applied here to the end even if a peer's state covers it,
                because rejected records must become dead letters.
        """
        if len(self.buckets_ahead) < BUCKET_COUNT:
            return dict(self.vector)
        ahead = self.buckets_ahead.values()
        regions = {region for vector in ahead for region in vector} - {own}
        return join_positions(self.vector, {r: min(v.get(r, 0) for v in ahead) for r in regions})

    def reach(self, floor: Mapping[str, int]) -> bool:
        """Advance the version vector to a `floor` that a snapshot has made durable.

        Returns:
            Whether that is further than the logs had led.
        """
        has_jumped = any(offset > self.vector.get(region, 0) for region, offset in floor.items())
        self.vector = join_positions(self.vector, floor)
        for bucket in [*self.uneven]:
            self.cover(bucket, self.coverage(bucket))
            if bucket not in self.uneven:
                self.dirty.add(bucket)  # its snapshot still has a vector for each key-space
        self.buckets_ahead = {
            bucket: vector
            for bucket, vector in self.buckets_ahead.items()
            if bucket in self.uneven
            or any(offset > self.vector.get(region, 0) for region, offset in vector.items())
        }
        return has_jumped

    def lacking(
        self, wanted: Mapping[str, int], regions: Iterable[str], since_ms: float
    ) -> str | None:
        """Name a region of whose log more has to be applied first; None: nothing is lacking.

        Args:
            wanted: Next offset by region that has to be reached.
            regions: Whose logs have to be applied up to a time.
            since_ms: That time, Unix milliseconds.
        """
        behind = (r for r, offset in wanted.items() if self.vector.get(r, 0) < offset)
        old = (r for r in regions if self.heard_ms.get(r, -math.inf) < since_ms)
        return next(behind, None) or next(old, None)

    def reject(self, origin: str, offset: int) -> bool:
        """Advance past a record that somebody else puts to the dead letters.

        Returns:
            Whether it is new; a duplicate has its dead letter already.
        """
        is_new = offset >= self.vector.get(origin, 0)
        if is_new:
            self.vector[origin] = offset + 1
        return is_new

    def entity(self, entity_id: str) -> Entity:
        """Return an entity to write to, made empty if it is new."""
        entity = self.entities.get(entity_id)
        if entity is None:
            entity = self.entities[entity_id] = Entity(entity_id, bucket_of(entity_id))
            self.buckets[entity.bucket].append(entity)
        self.agenda.add(entity)
        return entity

    def is_amended(self, entity: Entity) -> bool:
        """Tell whether an entity may have amendments that are not applied yet."""
        return self.overlay is not None and entity.entity_id in self.overlay

    def shown(self, entity: Entity) -> Entity:
        """Return a stored entity as readers see it. It is valid until the next `await`."""
        if self.overlay is None or not self.overlay.origins or entity.entity_id not in self.overlay:
            return entity
        amended = self.overlay.view(entity)
        if LIFETIME in amended.fields:
            amended.fields.is_expired = amended.exists and amended.deadline_ms <= self.expiry.now_ms
        return amended

    def read(self, entity_id: str) -> Entity | None:
        """Return an entity as `shown`, or None if nobody has written it."""
        entity = self.entities.get(entity_id)
        return None if entity is None else self.shown(entity)

    def load_plain(self, entities: Sequence[Entity], added: int) -> None:
        """Take visible entities of one bucket that are new here, and the sum of their hashes."""
        self.entities.update([(entity.entity_id, entity) for entity in entities])
        self.buckets[entities[0].bucket] += entities
        self.visible_count += len(entities)
        if self._resident:
            added -= sum(entity.hash for entity in entities if self.is_resident(entity))
        self.fingerprint = (self.fingerprint + added) & FINGERPRINT_MASK

    def set_resident(self, key_spaces: frozenset[str]) -> None:
        """Change which key-spaces are left out of the fingerprint and of comparisons."""
        if key_spaces != self._resident:
            self._resident = key_spaces
            common = (entity for entity in self.entities.values() if not self.is_resident(entity))
            self.fingerprint = sum(entity.fingerprint for entity in common) & FINGERPRINT_MASK

    def is_resident(self, entity: Entity) -> bool:
        """Tell whether some region must not have an entity."""
        return bool(self._resident) and key_space_of(entity.entity_id) in self._resident

    def replace(self, joined: Entity) -> Entity:
        """Store the result of an anti-entropy repair, and return the updated entity."""
        self.merges += 1
        entity = self.entity(joined.entity_id)
        was_visible, before = entity.is_visible, entity.fingerprint
        entity.take(joined)
        self.account(entity, entity.fingerprint - before, was_visible=was_visible)
        self.announce(entity, was_visible=was_visible)
        return entity

    def drop_bases(self, entity: Entity, origins: Collection[str]) -> None:
        """Drop an entity's bases in the logs of origins from which no patch can come any more."""
        for key in [key for key in entity.bases or () if key[0] in origins]:
            self._keep_base(entity, key, None)
            self.merges += 1  # no log holds this

    def horizon(self, regions: Iterable[str]) -> int:
        """Return the stamp before which tombstones and removals are no longer needed.

        Records that still come were appended after what was heard last of their region's log. So
        their stamps, and those of documents that they build on, are at most twice `AGE_MS_MAX`
        older, and newer than such a tombstone: they win with it and without it.

        Args:
            regions: All whose writes may still come, also those that are away.
        """
        heard_ms = min((self.heard_ms.get(region, 0) for region in regions), default=0)
        return pack_stamp(max(0, heard_ms - 2 * AGE_MS_MAX))

    def collect(
        self,
        bucket: int,
        regions: Collection[str],
        is_kept: Callable[[str], bool] = lambda _: False,
    ) -> None:
        """Drop the garbage of a bucket; see `horizon` and `streams.state.crdt.collection`.

        The tombstones of a key-space that `is_kept` stay.
        """
        horizon, vector = self.horizon(regions), self.vector
        is_switched = self.has_switched(regions)
        due = self.agenda.due(bucket, horizon)
        collected = [
            collect(entity, self._horizon_of(entity, horizon), vector, is_switched=is_switched)
            for entity in due
            if not entity.is_compressed
            and (entity.document is None or entity.fields.may_have_garbage)
            and not (entity.is_deleted_before(horizon) and is_kept(key_space_of(entity.entity_id)))
        ]
        if any(collected):
            self.dirty.add(bucket)
            self._drop_empty(bucket, due)
        self.agenda.put_off(bucket, due, horizon)

    def _horizon_of(self, entity: Entity, horizon: int) -> int:
        """Keep the removals that hide an amendment whose origin was lost before it arrived."""
        stamps = self.overlay.stamps(entity.entity_id) if self.overlay is not None else ()
        return min([horizon, *stamps])

    def drop_empty(self, bucket: int) -> None:
        """Remove the empty entities of a bucket."""
        self._drop_empty(bucket, self.buckets[bucket])

    def _drop_empty(self, bucket: int, candidates: Iterable[Entity]) -> None:
        empty = {entity for entity in candidates if entity.is_empty}
        for entity in empty:
            del self.entities[entity.entity_id]
        self.buckets[bucket] = [*filterfalse(empty.__contains__, self.buckets[bucket])]

    def account(self, entity: Entity, added: int, *, was_visible: bool) -> None:
        """Note that an entity's fields changed by `added` in the fingerprint."""
        if not (self._resident and self.is_resident(entity)):
            self.fingerprint = (self.fingerprint + added) & FINGERPRINT_MASK
        if entity.fields and LIFETIME in entity.fields:
            was_expired = entity.fields.is_expired
            self.expiry.note_written(entity)
            if entity.fields.is_expired:
                self.compressor.waiting.add(entity.entity_id)
            if self.is_amended(entity):
                self.expiry.amended.add(entity.entity_id)
            if added and (was_expired or entity.fields.is_expired):  # its absence may be another
                self.announce(entity, was_visible=True)
        self.visible_count += entity.is_visible - was_visible
        self.dirty.add(entity.bucket)

    def expire(self, now_ms: int, steps: int) -> list[Entity]:
        """Return the entities that become unheard or expired; call again while `expiry.is_due`."""
        for entity in filter(None, map(self.entities.get, self.expiry.amended)):
            if LIFETIME in entity.fields:
                self.expiry.note_shown(entity, self.shown(entity))
        self.expiry.amended.clear()
        changed = self.expiry.advance(now_ms, steps)
        hidden = self.expiry.hide_due(steps)
        self.visible_count -= len(hidden)
        self.compressor.waiting.update(entity.entity_id for entity in hidden)
        changed = [*dict.fromkeys(changed + hidden)]
        for entity in changed:
            self.announce(entity, was_visible=True)
        return changed

    @property
    def compressible_count(self) -> int:
        """The entities that await `compress`; 0 while a tracker's copies share their fields."""
        return len(self.compressor.waiting) if self.tracker is None else 0

    def compress(self, bytes_max: float = math.inf) -> None:
        """Compress overdue entities, until they had about so many bytes."""
        if self.compressible_count:
            self.compressor.compress(bytes_max)

    def announce(self, entity: Entity, *, was_visible: bool) -> None:
        """Tell the listeners of an entity that changed, unless it was hidden and still is."""
        if self.listeners and (was_visible or entity.is_visible or self.is_amended(entity)):
            for listener in self.listeners:
                listener(entity.entity_id)

    def _check_place(self, change: StateChange, origin: str) -> None:
        if change["origin_region"] != origin:
            raise WrongRegionError(
                f"origin_region = {change['origin_region']!r} in the log of {origin!r}: "
                f"configure the producer with its own region"
            )
        entity_id = change["entity_id"]
        right = partition_of(entity_id, self.partition_count)
        if right != self.partition:
            raise WrongPartitionError(
                f"entity {entity_id!r} belongs to partition {right}, not {self.partition}: key "
                f"records by entity id and partition by murmur2 (librdkafka: "
                f"partitioner=murmur2_random)"
            )

    def _is_in_bucket(self, entity_id: str, origin: str, offset: int) -> bool:
        """Tell whether the entity's bucket was taken after this record had been applied."""
        return offset < self._ahead(entity_id).get(origin, 0)

    def _ahead(self, entity_id: str) -> Mapping[str, int]:
        bucket = bucket_of(entity_id)
        if bucket in self.uneven:
            return self.uneven[bucket].of_entity(entity_id)
        return self.buckets_ahead.get(bucket, {})

    def _apply(
        self,
        change: StateChange,
        version: Version,
        producer: str,
        rules: int,
        reviewer: Reviewer | None,
    ) -> Entity | None:
        is_base = change.get("base_version") is not None
        if is_base and change["operation"] == "patch":
            change = self._as_put(change, version, producer)
        entity = self.entity(change["entity_id"])
        was_visible = entity.is_visible
        is_ahead = self.buckets_ahead and rules > 1
        vector = self.entity_vector(entity.entity_id) if is_ahead else self.vector
        apply: Callable[[], int | None]
        if self.tracker is not None:
            apply = partial(self.tracker, entity, change, version, rules)
        elif TTL in change:
            time_ms = self.heard_ms[version.region]
            apply = partial(entity.apply_with_lifetime, change, version, vector, time_ms)
        else:
            apply = partial(entity.apply, change, version, vector, rules)
        reviewer = None if "steps" in change else reviewer
        added = reviewer.review(entity, change, version, apply) if reviewer else apply()
        if (is_base or entity.bases) and change["operation"] != "patch":
            document = change["document"] if is_base else None
            stamp = change["hybrid_timestamp"] or version.stamp  # as its producer knows it
            base = None if document is None else Base(stamp, document)
            self._keep_base(entity, (version.region, producer), base)
        if entity.bases and count_of(version.stamp) == SCRUB_COUNT:
            for key, erased in entity.bases.of_nodes(version.region).items():
                if erased.stamp < version.stamp:
                    self._keep_base(entity, key, None)
        if added is None and self.is_amended(entity):  # its amendment may let it win
            added = 0
        if added is None and entity.type_version != version:  # a hidden write may name the type
            return None
        self.account(entity, added or 0, was_visible=was_visible)
        # A write that changes no value still moves the deadline, and so perhaps the absence.
        self.announce(entity, was_visible=was_visible or entity.fields.is_expired)
        return None if added is None else entity

    def _as_put(self, change: StateChange, version: Version, producer: str) -> StateChange:
        """Return the put that a chained patch stands for."""
        entity, base_version = self.entities.get(change["entity_id"]), change["base_version"] or 0
        base = entity.bases.get((version.region, producer)) if entity and entity.bases else None
        is_old = version.stamp - base_version > pack_stamp(AGE_MS_MAX)
        if base is None or base.stamp != base_version or is_old:
            raise UnknownBaseError(producer, change["entity_id"], base_version)
        document = patched_text(base.document, change["deltas"])
        return {**change, "operation": "put", "document": document, "deltas": []}

    def _keep_base(self, entity: Entity, key: BaseKey, base: Base | None) -> None:
        """Keep what later patches of the same producer may build on."""
        if entity.bases is None:
            if base is None:
                return
            entity.bases = Bases()
        elif base is None and key not in entity.bases:
            return
        entity.bases.replace(key, base)
        self.dirty.add(entity.bucket)


def _check_amendment(change: StateChange, rules: int) -> int:
    """Check an amendment, and return its stamp."""
    if rules == 1:
        raise WrongEventTypeError("an Amendment under merge rules 1: only nodes write those")
    return check_amendment(change)


def bucket_of(entity_id: str) -> int:
    """Return the snapshot bucket of an entity."""
    return xxhash.xxh3_64_intdigest(entity_id.encode()) % BUCKET_COUNT
