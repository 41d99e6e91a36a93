"""The entities of a partition that have yet to expire, the earliest first. Pure.

A renewal only changes a dictionary. Its entry in the heap is moved when it comes to the top.
"""

import heapq
import math
from collections.abc import Iterator
from typing import Final

_SPARE_ENTRIES: Final = 1_000


class Deadlines:
    """Unix milliseconds, by entity id."""

    def __init__(self) -> None:
        self._deadlines_ms: dict[str, float] = {}
        self._heap: list[tuple[float, str]] = []

    @property
    def next_ms(self) -> float:
        """No entity expires earlier; infinite if none does."""
        return self._heap[0][0] if self._heap else math.inf

    def set(self, entity_id: str, deadline_ms: float) -> None:
        """Note when an entity expires; infinity forgets it."""
        previous_ms = self._deadlines_ms.pop(entity_id, math.inf)
        if deadline_ms < math.inf:
            self._deadlines_ms[entity_id] = deadline_ms
        if deadline_ms < previous_ms:
            heapq.heappush(self._heap, (deadline_ms, entity_id))
            if len(self._heap) > 2 * len(self._deadlines_ms) + _SPARE_ENTRIES:
                self._heap = [(ms, name) for name, ms in self._deadlines_ms.items()]
                heapq.heapify(self._heap)

    def make_all_due(self) -> None:
        """Let `take_due` yield every entity, whatever its time."""
        self._deadlines_ms = dict.fromkeys(self._deadlines_ms, 0)
        self._heap = [(0, entity_id) for entity_id in self._deadlines_ms]
        heapq.heapify(self._heap)

    def take_due(self, now_ms: float, steps: int) -> Iterator[str]:
        """Yield and forget the entities that are due, looking at no more than `steps` entries."""
        for _ in range(steps):
            if not self._heap:
                self._deadlines_ms.clear()  # it is empty, but has the table of its largest size
                return
            noted_ms, entity_id = self._heap[0]
            deadline_ms = self._deadlines_ms.get(entity_id)
            if deadline_ms is None:
                heapq.heappop(self._heap)
            elif deadline_ms != noted_ms:
                heapq.heapreplace(self._heap, (deadline_ms, entity_id))
            elif deadline_ms > now_ms:
                return
            else:
                heapq.heappop(self._heap)
                del self._deadlines_ms[entity_id]
                yield entity_id
