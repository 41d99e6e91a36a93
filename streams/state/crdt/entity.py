"""One entity: a document register, and the fields written beside it. Pure.

A put or delete writes the document register and removes every older value of a field. So whatever
the order of arrival, all replicas that saw the same writes converge (Shapiro et al. 2011). A delete
leaves its register as a tombstone, which hides late patches: under merge rules 1 until the next
put, and under rules 2 those that are stamped up to a week after it.

Each write follows the rules that its origin's log had at that offset, `rules1` or `rules2`. The two
keep separate fields, so writes of both can arrive in any order.
"""

import math
from collections.abc import Collection, Iterable, Mapping
from functools import partial
from typing import Any, ClassVar, Final

import xxhash

from schemas.changes import AGE_MS_MAX, LATE, StateChange
from schemas.clocks import pack_stamp, stamp_wall_ms
from schemas.ids import Version
from streams.state.crdt import rules1, rules2
from streams.state.crdt.bases import Bases
from streams.state.crdt.documents import parse_document
from streams.state.crdt.field_types import Field, FieldKey, Merge, Opened, Register, Write
from streams.state.crdt.fields import LIFETIME, NO_FIELDS, RETIRED, Fields
from streams.state.crdt.packing import HEAD, PackedEntity
from streams.state.crdt.reading import Item, lay_fields, reachable_paths
from streams.state.crdt.rules2_types import Contributions, Lifetime, Sum, Value

FINGERPRINT_MASK: Final = (1 << 64) - 1
_WEEK: Final = pack_stamp(AGE_MS_MAX)
_NOTHING: Final[Mapping[str, int]] = {}


class Entity(PackedEntity):
    """An entity's fields and what they add to the fingerprint."""

    __slots__ = ()
    is_compressed: ClassVar[bool] = False  # see `compression`

    @property
    def fingerprint(self) -> int:
        """What it adds to the fingerprint of its partition."""
        fields = self.fields
        return (self.hash + fields.total_hash()) & FINGERPRINT_MASK if fields else self.hash

    @property
    def is_empty(self) -> bool:
        """Tell whether nothing would be lost without it."""
        return self._region is None and not self.fields and not self.bases

    @property
    def hidden_until(self) -> int:
        """The stamp up to which a tombstone hides patches; -1 without one."""
        return -1 if self.document or (version := self.version) is None else version.stamp + _WEEK

    @property
    def is_visible(self) -> bool:
        """Tell whether readers see the entity."""
        if not self.fields:
            return self.document is not None
        return not self.fields.is_expired and (self.document is not None or self.exists)

    @property
    def has_only_document(self) -> bool:
        """Tell whether no field lies over its document. A lifetime is no part of the content."""
        fields = self.fields
        return not fields or (len(fields) == 1 and LIFETIME in fields)

    @property
    def exists(self) -> bool:
        """Tell whether it has a document or a field that shows, even if it has expired."""
        if self.document is not None or not self.fields:
            return self.document is not None
        return self.fields.has_any(self._adds_content)

    @property
    def lifetime(self) -> Lifetime | None:
        """The field that `ttl_s` writes."""
        return self.fields.get(LIFETIME)  # type: ignore[return-value] # the key names the type

    @property
    def ttl_s(self) -> float | None:
        """The lifetime that counts; None if it does not expire."""
        return None if (lifetime := self.lifetime) is None else lifetime.read()

    @property
    def is_overdue(self) -> bool:
        """Whether its deadline hides it: it is unheard or expired."""
        return self.fields.is_expired

    @property
    def deadline_ms(self) -> float:
        """When it expires unless it is written again, in Unix milliseconds; may be infinite."""
        lifetime, newest = self.lifetime, self.newest
        stamp, ttl_s = (0, None) if lifetime is None else lifetime.newest()
        if ttl_s is None or newest is None:
            return math.inf
        return stamp_wall_ms(max(stamp, newest.stamp)) + math.ceil(ttl_s * 1_000)

    def is_live_at(self, stamp: int) -> bool:
        """Tell whether it exists, and has not expired by a hybrid timestamp."""
        return self.exists and stamp_wall_ms(stamp) < self.deadline_ms

    def is_deleted_before(self, stamp: int) -> bool:
        """Tell whether it has a tombstone, and neither that nor a base of patches is newer."""
        if self.document is not None or (version := self.version) is None:
            return False
        return max([version.stamp, *(b.stamp for b in (self.bases or {}).values())]) < stamp

    def shown(self, keys: Iterable[FieldKey] | None = None) -> Collection[Item]:
        """Return the fields that readers lay over the document; with `keys`, only of those."""
        fields = self.fields
        if keys is None and self.document is not None:
            for _, name in fields:
                if name == RETIRED:
                    break
            else:
                return fields.items()
        return [(k, fields[k]) for k in (fields if keys is None else keys) if self._is_shown(k)]

    def leftovers(self, *, partly: bool = False) -> list[FieldKey]:
        """Return the fields with content that only the tombstone hides, wholly or `partly`."""
        limit, choose = self.hidden_until, min if partly else max
        return [
            key
            for key, field in self.fields.items()
            if _has_content(field)
            and not self.fields.is_retired(key)
            and (field.merge_rules == 1 or choose(_stamps(field)) <= limit)
        ]

    def unpacked(self) -> "Entity":
        """Return it for reading only, so that a compressed one can stay compressed."""
        return self

    def with_fields(self, fields: Fields) -> "Entity":
        """Return a short-lived copy with other fields, and without bases."""
        twin = Entity(self.entity_id, self.bucket)
        twin.take(self)
        twin.fields = fields
        twin.bases = None
        return twin

    def apply(
        self,
        change: StateChange,
        version: Version,
        vector: Mapping[str, int] = _NOTHING,
        merge_rules: int = 1,
    ) -> int | None:
        """Apply a checked change or amendment.

        Args:
            change: The change.
            version: Its version.
            vector: Next offset of every region's log that is applied here.
            merge_rules: Those of its origin's log at its offset.

        Returns:
            What to add to the fingerprint, modulo 2^64; None when newer writes hide all of it.
        """
        if change["operation"] != "patch":
            added = self.put(change["document"], version, change["entity_type"])
            if self.fields and merge_rules > 1 and not change["change_id"].endswith(LATE):
                reset = rules2.reset_for_put(self.fields, change["document"], version.region)
                return reset + (added or 0) if reset else added
            return added
        # No document hides the newest write.
        document_version = None if self.note(change["entity_type"], version) else self.version
        positions = change.get("seen")
        seen = {p["region"]: p["offset"] for p in positions} if positions else _NOTHING
        write, deltas = Write(self.entity_id, version, seen, vector), change["deltas"]
        if "steps" in change:
            return sum(self._apply_step(step, write) for step in change["steps"])
        fields = self.own_fields()
        if merge_rules > 1:
            resets = not change["change_id"].endswith(LATE)
            return rules2.apply_patch(fields, deltas, write, document_version, resets=resets)
        added = None
        for delta in deltas:
            delta_added = rules1.apply_delta(fields, delta, write, document_version)
            if delta_added is not None:
                added = (added or 0) + delta_added
        return added

    def apply_with_lifetime(
        self, change: StateChange, version: Version, vector: Mapping[str, int], append_time_ms: int
    ) -> int:
        """As `apply`, for a change with `ttl_s`. A writer's slow clock does not shorten that."""
        added = self.apply(change, version, vector, Lifetime.merge_rules) or 0
        stamp = version.stamp if change["change_id"].endswith(LATE) else pack_stamp(append_time_ms)
        write = Write(self.entity_id, version, _NOTHING, vector)
        return added + self.own_fields().ensure("", Lifetime).write(change["ttl_s"], stamp, write)

    def put(self, document: str | None, version: Version, entity_type: str = "") -> int | None:
        """Write the document register; None deletes."""
        _, stamp, offset, index, before = HEAD.unpack_from(self._packed)
        region = self._region
        is_hidden = region is not None and version <= (stamp, region, offset, index)
        if is_hidden or self._latest or entity_type != self.entity_type:
            self.note(entity_type, version)
        if is_hidden:
            return None
        after = _document_hash(self.entity_id, version, document)
        self._store(version, document, after)
        added: int = after - before
        return added - self._drop_hidden() if self.fields else added

    def reconcile(self, other: "Entity") -> None:
        """Repair this copy with that of a region which applied the same writes, yet differs.

        The result does not depend on the order: newer writes win; of one write with two values, the
        greater hash. Unlike `merging.merge_bucket`, it keeps a member that only one copy has.
        """
        if other.version is not None and (
            self.version is None or (other.version, other.hash) > (self.version, self.hash)
        ):
            self.set_register(other.version, other.document, other.hash)
        for key, theirs in other.fields.items():
            ours: Any = self.fields.get(key)
            self.own_fields()[key] = theirs if ours is None else ours.reconcile(theirs)
        self.normalise()
        if other.newest is not None:
            self.note("", other.newest)
        if other.type_version is not None:
            self.note(other.entity_type, other.type_version)
        both = (self.bases or Bases(), other.bases or Bases())
        self.bases = max(both, key=lambda bases: (len(bases), sorted(bases.items()))) or None

    def normalise(self, vector: Mapping[str, int] = _NOTHING) -> None:
        """After a join, drop what the fields of one side make obsolete on the other."""
        self.fields.invalidate()
        self._drop_hidden()
        rules2.remove_replaced(self.fields)
        for field in self.fields.values():
            if isinstance(field, Sum):
                field.remove_obsolete(vector)

    def rehashed(self) -> int:
        """Return what it should add to the fingerprint, computed from scratch."""
        total = _document_hash(self.entity_id, self.version, self.document)
        for key, field in self.fields.items():
            if not self.fields.is_retired(key):
                total += field.rehashed(self.entity_id, key[0])
        return total & FINGERPRINT_MASK

    def materialise(
        self, merge: Merge | None = None, opened: Opened | None = None
    ) -> dict[str, Any] | None:
        """Return the document that readers see, or None when there is none.

        Args:
            merge: Makes one value of a concurrent field's.
            opened: Decrypts a document or field of this entity.
        """
        if not self.is_visible:
            return None
        decrypt = None if opened is None else partial(opened, self.entity_id)
        document = parse_document(self.document)
        if decrypt is not None:
            document = decrypt(document)
        if self.fields:
            keys = self.fields.written()
            if keys is not None:
                paths = reachable_paths(document, self.shown(keys), merge, decrypt)
                keys = {*keys, *self.fields.at(paths)}
            lay_fields(document, self.shown(keys), merge, decrypt)
        return document

    def _apply_step(self, step: Any, write: Write) -> int:
        if step["operation"] not in ("put", "delete"):
            return rules2.apply_step(self.own_fields(), step, write, self.version)
        return self.put(step["value"] if step["operation"] == "put" else None, write.version) or 0

    def _is_shown(self, key: FieldKey) -> bool:
        field, limit = self.fields[key], self.hidden_until
        if field.merge_rules == 1:
            return limit < 0 and not self.fields.is_retired(key)
        return key[1] != RETIRED and (limit < 0 or max(_stamps(field), default=-1) > limit)

    def _adds_content(self, key: FieldKey) -> bool:
        if key == LIFETIME:
            return False
        return _has_content(self.fields[key]) and self._is_shown(key)

    def _drop_hidden(self) -> int:
        """Drop values that the document hides; return what they added to the fingerprint."""
        added, version = 0, self.version
        for key, field in [*self.fields.items()]:
            if type(field) in (Register, Value) and version and field.version < version:
                added += self.fields.hash_of(key)
                self.fields.remove(key)
        if not self.fields:
            self.fields = NO_FIELDS
        return added


def _document_hash(entity_id: str, version: Version | None, document: str | None) -> int:
    if document is None or version is None:  # a region may have forgotten the deletion already
        return 0
    stamp, region, offset, index = version
    text = (
        f"{entity_id}\0Version(stamp={stamp}, region={region!a}, offset={offset}, "
        f"change_index={index})\0{document}"
    )
    return xxhash.xxh3_64_intdigest(text.encode())


def _has_content(field: Field) -> bool:
    if isinstance(field, Contributions):
        return bool(field.live())
    return field.merge_rules == 1 or not field.is_removed


def _stamps(field: Field) -> Iterable[int]:
    if isinstance(field, Contributions):
        return map(field.stamp_of, field.live())
    return (field.version.stamp,)
