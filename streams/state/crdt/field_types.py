"""What the field types of both merge rules have in common. Pure.

A register keeps the write with the greatest version. A causal field has one *slot* for what each
region contributed last: to a counter, or to one member of a set. A region contributes in the order
of its log and each record is applied once, so slots need no other merging. A removal names the
contributions that its writer had `seen`. One of them may still be on its way to us: a *pending
removal* is kept until it has arrived.
"""

import copy
import functools
import json
from collections.abc import Callable, Iterable, Iterator, Mapping
from dataclasses import dataclass
from typing import Any, ClassVar, Final, NamedTuple, Self

import xxhash

from schemas.changes import FieldDelta, JsonValue, Scalar
from schemas.ids import Version
from schemas.patching import plain_value

_NEVER: Final = Version(-1, "", -1, -1)
_NO_REMOVALS: Final[dict["SlotKey", int]] = {}  # shared, and never changed
_REMOVALS_PER_WRITE: Final = 16  # pending removals that a write looks at, on average
_MEMBER_ENCODER: Final = json.JSONEncoder(ensure_ascii=False, separators=(",", ":"), sort_keys=True)


Merge = Callable[[str, list[Any]], Any]
"""A service's own: path and values of a concurrent field in, what readers see out.

It is called when somebody reads, never when a write is applied: so regions converge, whatever
version of it they have.
"""
Merges = Mapping[str, Merge]
"""By entity type."""
Opened = Callable[[str, Any], Any]
"""Entity's id and encrypted value in, the value out; as it is where there is no key."""


shared: Final[Callable[[Any], Any]] = functools.lru_cache(maxsize=4_096)(lambda name: name)
"""Return one object for equal names or keys, so that a million entities need not each have one."""


@dataclass(slots=True)
class Write:
    """What all deltas of a change have in common.

    Attributes:
        entity_id: Whom they change.
        version: Of the change.
        seen: Next offset of every region's log that its writer had seen; without the writer's own
            region: all of that.
        vector: Next offset of every region's log that is applied here.
    """

    entity_id: str
    version: Version
    seen: Mapping[str, int]
    vector: Mapping[str, int]


class Register:
    """The last writer wins; a newer document hides it."""

    __slots__ = ("hash", "is_removed", "value", "version")
    name: ClassVar[str] = "register"
    merge_rules: ClassVar[int] = 1
    is_void = False

    def __init__(self) -> None:
        self.hash = 0
        self.is_removed = False
        self.value: Scalar | JsonValue = None
        self.version = _NEVER

    def apply(self, delta: FieldDelta, write: Write) -> int | None:
        """Apply a write; of two in one change the later counts.

        Returns:
            What it adds to the fingerprint; None when a newer write stands.
        """
        version = write.version
        if version < self.version:
            return None
        self.version, self.value = version, delta["value"]
        self.is_removed = delta["operation"] == "remove"
        old = self.hash
        self.hash = self.rehashed(write.entity_id, delta["path"])
        return self.hash - old

    def rehashed(self, entity_id: str, path: str) -> int:
        """Return the hash of its state, computed from scratch."""
        if self.is_removed and self.merge_rules > 1:  # regions collect it at different times
            return 0
        stamp, region, offset, index = self.version
        text = (
            f"{entity_id}\0{path}\0Version(stamp={stamp}, region={region!a}, offset={offset}, "
            f"change_index={index})\0{self.is_removed}\0{self.value!a}"
        )
        return xxhash.xxh3_64_intdigest(text.encode())

    def copy(self) -> Self:
        """Return an independent copy."""
        return copy.copy(self)

    def reconcile(self, other: "Register") -> "Register":
        """Return the newer of two regions' registers; the greater hash breaks a tie."""
        return max(self, other, key=lambda one: (one.version, one.hash))

    def read(self) -> Any:
        """Return a fresh JSON value."""
        return plain_value(self.value)


class Slot(NamedTuple):
    """What one region contributed last; `value` is a counter's total."""

    value: Any
    offset: int
    change_index: int
    hash: int


SlotKey = tuple[str, str]  # member or value as JSON text, empty for counters; region


class CausalField:
    """Base of counters, sets and concurrent fields, which track each region's contributions."""

    __slots__ = ("_unpruned_writes", "hash", "pending_removals", "regions", "slots", "version")
    name: ClassVar[str]
    merge_rules: ClassVar[int] = 1
    is_removed: Final = False

    def __init__(self) -> None:
        self.hash = 0
        self.version = _NEVER
        self.slots: dict[SlotKey, Slot] = {}
        self.regions: tuple[str, ...] = ()  # of all slots, and of some that are gone
        self.pending_removals = _NO_REMOVALS
        self._unpruned_writes = 0

    def apply(self, delta: FieldDelta, write: Write) -> int:
        """Apply a write and return what it adds to the fingerprint."""
        self.version = max(self.version, write.version)
        if self.pending_removals:
            self._unpruned_writes += 1
            if self._unpruned_writes * _REMOVALS_PER_WRITE >= len(self.pending_removals):
                self.set_removals(self.removals_beyond(write.vector))
        before = self.hash
        self._apply(delta, write)
        return self.hash - before

    def read(self) -> Any:
        """Return what readers see, as a fresh JSON value."""
        raise NotImplementedError

    def removed_before(self, key: SlotKey) -> int:
        """Return the offset before which contributions to a slot are removed, also late ones."""
        pending = self.pending_removals
        return max(pending.get(key, 0), pending.get(("", key[1]), 0)) if pending else 0

    def remove_through(self, key: SlotKey, dot: tuple[int, int], vector: Mapping[str, int]) -> None:
        """Remove a region's contributions up to an offset and index: to a member, or all if ""."""
        member, region = key
        for other in [key] if member else [k for k in self.slots if k[1] == region]:
            if other in self.slots and self.slots[other][1:3] <= dot:
                self._remove(other)
        if dot[0] >= vector.get(region, 0):
            self.remove_later(key, dot[0] + 1)

    def remove_later(self, key: SlotKey, offset: int) -> None:
        """Remove the contributions to a slot from before an offset when they arrive."""
        pending = self.pending_removals = self.pending_removals or {}
        pending[key] = max(offset, pending.get(key, 0))

    def set_removals(self, removals: Iterable[tuple[SlotKey, int]]) -> None:
        """Replace the pending removals."""
        self.pending_removals = dict(removals) or _NO_REMOVALS
        self._unpruned_writes = 0

    def removals_beyond(self, vector: Mapping[str, int]) -> Iterator[tuple[SlotKey, int]]:
        """Yield the pending removals of writes that may still arrive, or are being applied."""
        for key, offset in self.pending_removals.items():
            if offset >= vector.get(key[1], 0):
                yield key, offset

    def fill(self, key: SlotKey, value: Any, write: Write, path: str) -> None:
        """Put a region's contribution in the place of its last one."""
        _, _, offset, change_index = write.version
        slot_hash = self._hash(write.entity_id, path, key, (value, offset, change_index))
        old = self.slots.get(key)
        if old is None:
            if not key[0]:
                key = shared(key)
            if key[1] not in self.regions:
                self.note_regions([key[1]])
        self.slots[key] = tuple.__new__(Slot, (value, offset, change_index, slot_hash))
        others = self.hash if old is None else self.hash - old.hash
        self.hash = others + slot_hash if others else slot_hash  # one object, if it can be

    def rehashed(self, entity_id: str, path: str) -> int:
        """Return the hash of its state, computed from scratch."""
        return sum(self._hash(entity_id, path, key, slot[:3]) for key, slot in self.slots.items())

    def copy(self) -> Self:
        """Return an independent copy."""
        twin = copy.copy(self)
        twin.slots, twin.pending_removals = dict(self.slots), dict(self.pending_removals)
        return twin

    def note_regions(self, regions: Iterable[str]) -> None:
        """Note that slots of these regions are added."""
        self.regions = shared(tuple(sorted({*self.regions, *regions})))

    def slots_of(self, members: Iterable[str]) -> dict[SlotKey, Slot]:
        """Return every region's slots of some members."""
        keys = ((member, region) for member in members for region in self.regions)
        return {key: self.slots[key] for key in keys if key in self.slots}

    def with_slots(self, slots: dict[SlotKey, Slot]) -> Self:
        """Return a short-lived copy with other slots, and without hash or pending removals."""
        twin = type(self)()
        twin.version = self.version
        twin.regions = self.regions
        twin.slots = slots
        return twin

    def reconcile(self, other: Self) -> Self:
        """Add the slots of another region's copy, keeping the newer of two with one key."""
        for key, slot in other.slots.items():
            self.slots[key] = max(slot, self.slots.get(key, slot), key=lambda one: one[1:])
        self.note_regions(other.regions)
        for key, offset in other.pending_removals.items():
            self.remove_later(key, offset)
        self.version = max(self.version, other.version)
        self.hash = sum(slot.hash for slot in self.slots.values())
        return self

    def _hash(self, entity_id: str, path: str, key: SlotKey, content: tuple[Any, int, int]) -> int:
        value, offset, change_index = content
        text = f"{entity_id}\0{path}\0{self.name}\0{key!a}\0{value!a}\0{offset}\0{change_index}"
        return xxhash.xxh3_64_intdigest(text.encode())

    def _apply(self, delta: FieldDelta, write: Write) -> None:
        raise NotImplementedError

    def _contribute(self, member: str, write: Write, path: str, value: Any = "") -> None:
        """Fill a slot of the writer's region, unless somebody removed this very write already."""
        key = (member, write.version.region)
        if write.version.offset >= self.removed_before(key):
            self.fill(key, value, write, path)

    def _remove_seen(self, members: Iterable[str], write: Write, removal_key: str) -> None:
        """Remove what the writer had seen, and what the same change wrote before.

        Args:
            members: Of whom.
            write: The change.
            removal_key: The member whose late contributions are removed; empty for all members.
        """
        own, offset, change_index = write.version[1:]
        for region, before in {own: offset + 1, **write.seen}.items():
            for member in members:
                slot = self.slots.get((member, region))
                if slot is not None and (
                    slot.offset < before or (region, *slot[1:3]) == (own, offset, change_index)
                ):
                    self._remove((member, region))
            if region != own and before > write.vector.get(region, 0):
                self.remove_later((removal_key, region), before)

    def _remove(self, key: SlotKey) -> None:
        self.hash -= self.slots.pop(key).hash


Field = Register | CausalField
FieldKey = tuple[str, str]  # path, name of the type


def member_text(value: Any) -> str:
    """Return a set's member as JSON text: one text for equal values, whoever wrote them."""
    return _MEMBER_ENCODER.encode(value)


def sorted_members(texts: Iterable[str]) -> list[Any]:
    """Return a set as readers see it, given each `member_text`."""
    members: list[Any] = json.loads(f"[{','.join(sorted(texts))}]")
    return members
