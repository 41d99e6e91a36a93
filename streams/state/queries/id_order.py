"""One partition's ids in order, so that a page costs no scan. Pure.

Nothing is done when a change is applied. A snapshot bucket's list only grows or is replaced, so its
identity and length tell whether a sorted copy is current.
"""

import bisect
from collections.abc import Iterator, Sequence
from typing import Final

from streams.state.crdt.entity import Entity
from streams.state.crdt.partition import PartitionState

_INSERTED_MAX: Final = 100  # more new ids are sorted in


class IdOrder:
    """Sorted ids by bucket. A list is never changed once returned, because queries hold it."""

    def __init__(self, state: PartitionState) -> None:
        self._buckets = state.buckets
        self._sorted: dict[int, tuple[list[Entity], list[str]]] = {}

    def ids(self, bucket: int) -> tuple[list[str], int]:
        """Return a bucket's ids, and how many of them had to be sorted."""
        entities = self._buckets[bucket]
        source, ids = self._sorted.get(bucket, (entities, []))
        if source is not entities:
            ids = []
        new_ids = [entity.entity_id for entity in entities[len(ids) :]]
        if len(new_ids) > _INSERTED_MAX:
            ids = sorted(ids + new_ids)
        elif new_ids:
            ids = ids.copy()
            for entity_id in new_ids:
                bisect.insort(ids, entity_id)
        self._sorted[bucket] = entities, ids
        return ids, len(new_ids)


def id_range(ids: Sequence[str], prefix: str, after: str) -> Iterator[str]:
    """Yield those of some sorted ids that have a prefix and follow an id."""
    start = bisect.bisect_left(ids, prefix) if prefix > after else bisect.bisect_right(ids, after)
    for index in range(start, len(ids)):
        if not ids[index].startswith(prefix):
            return
        yield ids[index]
