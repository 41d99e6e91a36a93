"""Tells which entities of a bucket may have garbage now, so that no others are visited. Pure.

For example, a job is deleted on the 1st. Its bucket's next collection finds it among the written
entities, and puts it off until the horizon reaches the 1st. That is two weeks later, and no
collection looks at it in between.
"""

import bisect
import math
from array import array
from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

from schemas.clocks import stamp_wall_ms
from streams.state.crdt.entity import Entity

SPARE_ENTRIES: Final = 16  # of a bucket, beyond two for each entity


@dataclass(slots=True)
class _Page:
    """One bucket's agenda. An entity that is written again may be in `later` several times.

    Attributes:
        next: What the next collection visits, in a fixed order.
        later: What waits for the horizon, the earliest first.
        later_ms: The time of each; as tuples in a heap they would take six times the memory.
    """

    next: dict[Entity, None]
    later: list[Entity] = field(default_factory=list)
    later_ms: "array[float]" = field(default_factory=lambda: array("d"))


class Agenda:
    """The agenda of a partition's entities. The first collection of a bucket visits all of it."""

    def __init__(self, entities: Mapping[str, Entity], buckets: Sequence[list[Entity]]) -> None:
        self._entities = entities
        self._buckets = buckets
        self._pages: dict[int, _Page] = {}

    def add(self, entity: Entity) -> None:
        """Have the next collection visit an entity that is being written."""
        if (page := self._pages.get(entity.bucket)) is not None:
            page.next[entity] = None

    def due(self, bucket: int, horizon: int) -> list[Entity]:
        """Return the entities to visit. They stay due until `put_off`."""
        if bucket not in self._pages:
            self._pages[bucket] = _Page(dict.fromkeys(self._buckets[bucket]))
        page = self._pages[bucket]
        count = bisect.bisect_right(page.later_ms, stamp_wall_ms(horizon))
        page.next |= dict.fromkeys(page.later[:count])
        del page.later[:count], page.later_ms[:count]
        return [one for one in page.next if self._entities.get(one.entity_id) is one]

    def put_off(self, bucket: int, visited: Iterable[Entity], horizon: int) -> None:
        """Note when each entity that `due` has just returned needs its next visit."""
        page, horizon_ms = self._pages[bucket], stamp_wall_ms(horizon)
        page.next = {}
        for entity in visited:
            due_ms = _due_ms(entity)
            if due_ms <= horizon_ms:
                page.next[entity] = None
            elif due_ms < math.inf:
                index = bisect.bisect_right(page.later_ms, due_ms)
                page.later.insert(index, entity)
                page.later_ms.insert(index, due_ms)
        if len(page.later) > 2 * len(self._buckets[bucket]) + SPARE_ENTRIES:
            del self._pages[bucket]


def _due_ms(entity: Entity) -> float:
    """Return the horizon before which neither `collection` nor `rules.sweeping` has work on it."""
    if entity.is_compressed:
        return entity.deadline_ms
    if entity.fields.may_have_garbage:
        return 0
    deadline_ms = entity.deadline_ms if entity.fields else math.inf
    if entity.document is not None or (deleted := entity.version) is None:
        return deadline_ms
    return min(deadline_ms, stamp_wall_ms(deleted.stamp))
