"""Tells expired entities from those that a silent region may have renewed. Pure.

An entity is hidden when our own log passes its deadline. It is *unheard* until the log of every
other region has passed it too, and only then *expired*.
"""

import math
from collections.abc import Callable, Collection, Mapping

from schemas.absence import Absence
from streams.state.crdt.deadlines import Deadlines
from streams.state.crdt.entity import Entity


class Expiry:
    """The hidden entities of one partition.

    Args:
        heard_ms: The partition's own mapping: each region's last append time that is applied.

    Attributes:
        peers: Returns the other regions whose writes may still come.
    """

    def __init__(self, heard_ms: Mapping[str, int]) -> None:
        self.peers: Callable[[], Collection[str]] = frozenset
        self._heard_ms = heard_ms
        self._unheard = Deadlines()
        self._confirmed_ms = 0.0  # never goes back, not even when a region joins

    @property
    def is_due(self) -> bool:
        """Whether `confirm` has stopped before its end."""
        return self._unheard.next_ms <= self._confirmed_ms

    def silent_since(self, time_ms: float) -> list[str]:
        """Return the other regions that were not heard up to a time."""
        return sorted(peer for peer in self.peers() if self._heard_ms.get(peer, 0) < time_ms)

    def absence(self, entity: Entity | None) -> Absence:
        """Tell why an entity is not visible; None is one that has been collected."""
        if entity is None or not entity.fields.is_expired:
            return Absence.DELETED
        deadline_ms = entity.deadline_ms
        is_unheard = deadline_ms > self._confirmed_ms and self.silent_since(deadline_ms)
        return Absence.UNHEARD if is_unheard else Absence.EXPIRED

    def track(self, entity: Entity) -> None:
        """Note that an entity with a lifetime was written or hidden."""
        is_unheard = self.absence(entity) is Absence.UNHEARD
        self._unheard.set(entity.entity_id, entity.deadline_ms if is_unheard else math.inf)

    def confirm(self, now_ms: int, steps: int) -> list[str]:
        """Return up to `steps` entities that were unheard, and have expired now."""
        heard_ms = min([now_ms, *(self._heard_ms.get(peer, 0) for peer in self.peers())])
        self._confirmed_ms = max(self._confirmed_ms, heard_ms)
        return [*self._unheard.take_due(self._confirmed_ms, steps)]
