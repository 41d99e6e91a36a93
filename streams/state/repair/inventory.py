"""Sums of a partition's entities by range: two regions find what differs in few bytes. Pure.

The key of an entity is the hash of its id. Range 1 holds all keys; range r has 16 parts, 16r to
16r + 15, by the next four bits of the key. Sums are those of the entities' hashes modulo 2^64.
"""

from array import array
from collections.abc import Collection, Iterable, Iterator
from typing import Any, Final

import numpy as np
import xxhash

from schemas.errors import MalformedMessageError
from streams.state.crdt.entity import Entity
from streams.state.crdt.partition import BUCKET_COUNT, PartitionState

ALL: Final = 1
LISTED_MAX: Final = 16  # entities of a range that are named one by one
_BITS: Final = 4
_PARTS: Final = 1 << _BITS
_DEPTH_MAX: Final = 15

Numbers = np.ndarray[Any, np.dtype[np.uint64]]


class Inventory:
    """What a partition held when `steps` went through it.

    The hashes are computed anew from what the entities hold, so that damaged memory is found.
    """

    def __init__(self) -> None:
        self._keys: Numbers = np.zeros(0, np.uint64)
        self._totals: Numbers = np.zeros(1, np.uint64)

    def steps(self, state: PartitionState) -> Iterator[None]:
        """Go through a partition, a bucket a step, so that others can work in between."""
        keys, hashes = array("Q"), array("Q")
        for entities in state.buckets:
            bucket = [entity for entity in entities if not state.is_resident(entity)]
            keys.extend([key_of(entity.entity_id) for entity in bucket])
            hashes.extend([entity.rehashed() for entity in bucket])
            yield
        found = np.frombuffer(keys, np.uint64)
        order = np.argsort(found)
        self._keys = found[order]
        self._totals = np.zeros(len(order) + 1, np.uint64)
        np.cumsum(np.frombuffer(hashes, np.uint64)[order], out=self._totals[1:])

    def sums(self, ranges: Iterable[int]) -> list[int]:
        """Return the sum of each range."""
        spans = [_span(one) for one in ranges]
        starts = np.searchsorted(self._keys, np.array([first for first, _ in spans], np.uint64))
        lasts = np.array([last for _, last in spans], np.uint64)
        ends = np.searchsorted(self._keys, lasts, side="right")
        sums: list[int] = (self._totals[ends] - self._totals[starts]).tolist()
        return sums

    def entities(self, one: int) -> dict[int, int]:
        """Return the hash of every entity of a range, by key."""
        first, last = _span(one)
        start = int(np.searchsorted(self._keys, np.uint64(first)))
        end = int(np.searchsorted(self._keys, np.uint64(last), side="right"))
        hashes = np.diff(self._totals[start : end + 1])
        return dict(zip(self._keys[start:end].tolist(), hashes.tolist(), strict=True))

    def describe(self, one: int) -> tuple[bytes, bytes]:
        """Return keys and hashes of a range's entities; of many no keys, and its parts' sums."""
        held = self.entities(one)
        if len(held) <= LISTED_MAX or one.bit_length() > _BITS * _DEPTH_MAX:
            return pack(held), pack(held.values())
        return b"", pack(self.sums(parts_of(one)))


def parts_of(one: int) -> range:
    """Return the parts of a range."""
    return range(one * _PARTS, (one + 1) * _PARTS)


def key_of(entity_id: str) -> int:
    """Return the key of an entity."""
    return xxhash.xxh3_64_intdigest(entity_id.encode())


def find(state: PartitionState, keys: Collection[int]) -> dict[int, Entity]:
    """Return the entities that have some keys; those that there are and that may leave."""
    wanted = frozenset(keys)
    buckets = {key % BUCKET_COUNT for key in wanted}
    entities = ((key_of(e.entity_id), e) for bucket in buckets for e in state.buckets[bucket])
    return {key: e for key, e in entities if key in wanted and not state.is_resident(e)}


def hashes(state: PartitionState, keys: Collection[int]) -> dict[int, int]:
    """Return the hash of each entity as it is now; 0 for one that is not there."""
    found = find(state, keys)
    return {key: found[key].rehashed() if key in found else 0 for key in keys}


def last_writes(state: PartitionState, keys: Collection[int]) -> dict[int, tuple[int, ...]]:
    """Return where the last writes of each entity stand, of those that were written.

    Its hash does not tell whether somebody wrote: a member may come and go.
    """
    return {key: one.places for key, one in find(state, keys).items() if one.places}


def pack(numbers: Iterable[int]) -> bytes:
    """Write numbers, 8 bytes each."""
    return b"".join(number.to_bytes(8, "little") for number in numbers)


def unpack(data: bytes) -> list[int]:
    """Undo `pack`.

    Raises:
        MalformedMessageError: It is cut off.
    """
    if len(data) % 8:
        raise MalformedMessageError(f"{len(data)} bytes are no numbers of 8 bytes")
    numbers: list[int] = np.frombuffer(data, "<u8").tolist()
    return numbers


def _span(one: int) -> tuple[int, int]:
    """Return the first and the last key that a range may hold."""
    depth = (one.bit_length() - 1) // _BITS
    if not 0 <= depth <= _DEPTH_MAX or one >> (_BITS * depth) != 1:
        raise MalformedMessageError(f"{one} is no range")
    width = 64 - _BITS * depth
    first = (one - (1 << _BITS * depth)) << width
    return first, first + (1 << width) - 1
