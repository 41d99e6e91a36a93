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
    """The deadlines of one partition.

    Args:
        entities: The partition's own mapping, as the next.
        heard_ms: Each region's last append time that is applied.

    Attributes:
        peers: Returns the other regions whose writes may still come.
        deadlines: Of the entities that are still visible.
        now_ms: Of the last `advance`.
        amended: Ids of the entities that need a `note_shown` before the next `advance`.
    """

    def __init__(self, entities: Mapping[str, Entity], heard_ms: Mapping[str, int]) -> None:
        self.peers: Callable[[], Collection[str]] = frozenset
        self.deadlines = Deadlines()
        self.now_ms = 0
        self.amended: set[str] = set()
        self._entities = entities
        self._heard_ms = heard_ms
        self._unheard = Deadlines()
        self._shown_visible = Deadlines()  # these two: where unapplied amendments give another
        self._shown_unconfirmed = Deadlines()
        self._confirmed_ms = 0.0  # never goes back, not even when a region joins

    @property
    def is_due(self) -> bool:
        """Whether `advance` or `hide_due` has run out of steps."""
        hidden_ms = min(self.deadlines.next_ms, self._shown_visible.next_ms)
        expired_ms = min(self._unheard.next_ms, self._shown_unconfirmed.next_ms)
        return hidden_ms <= self.now_ms or expired_ms <= self._confirmed_ms

    @property
    def has_deadlines(self) -> bool:
        """Whether some entity may have yet to be hidden, or to expire."""
        awaited = (self.deadlines, self._unheard, self._shown_visible, self._shown_unconfirmed)
        return bool(self.amended) or any(deadlines.next_ms < math.inf for deadlines in awaited)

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

    def note_written(self, entity: Entity) -> None:
        """Hide or show an entity with a lifetime, whose deadline may have changed."""
        deadline_ms = _deadline_ms(entity)
        is_expired = entity.fields.is_expired = deadline_ms <= self.now_ms
        is_unheard = is_expired and self.absence(entity) is Absence.UNHEARD
        self.deadlines.set(entity.entity_id, math.inf if is_expired else deadline_ms)
        self._unheard.set(entity.entity_id, deadline_ms if is_unheard else math.inf)

    def note_shown(self, stored: Entity, shown: Entity) -> None:
        """Note the deadline that readers see, if unapplied amendments have changed it."""
        deadline_ms = _deadline_ms(shown)
        for deadlines, passed_ms in self._shown_deadlines():
            is_awaited = deadline_ms > passed_ms and deadline_ms != _deadline_ms(stored)
            deadlines.set(stored.entity_id, deadline_ms if is_awaited else math.inf)

    def advance(self, now_ms: int, steps: int) -> list[Entity]:
        """Set the time, and return up to `steps` entities that were unheard and have expired.

        Those of `note_shown` that become unheard or expired are returned too.
        """
        heard_ms = min([now_ms, *(self._heard_ms.get(peer, 0) for peer in self.peers())])
        self.now_ms = now_ms
        self._confirmed_ms = max(self._confirmed_ms, heard_ms)
        entity_ids = list(self._unheard.take_due(self._confirmed_ms, steps))
        for deadlines, passed_ms in self._shown_deadlines():
            entity_ids += deadlines.take_due(passed_ms, steps)
        return [*filter(None, map(self._entities.get, entity_ids))]

    def hide_due(self, steps: int) -> list[Entity]:
        """Hide and return up to `steps` entities whose deadline has passed."""
        hidden = []
        for entity_id in self.deadlines.take_due(self.now_ms, steps):
            entity = self._entities.get(entity_id)  # a repair may have replaced it
            if entity is not None and entity.is_visible and entity.deadline_ms <= self.now_ms:
                self.note_written(entity)
                hidden.append(entity)
        return hidden

    def _shown_deadlines(self) -> list[tuple[Deadlines, float]]:
        return [(self._shown_visible, self.now_ms), (self._shown_unconfirmed, self._confirmed_ms)]


def _deadline_ms(entity: Entity) -> float:
    return entity.deadline_ms if entity.exists else math.inf
