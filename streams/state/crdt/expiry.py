"""Tells expired entities from those that a silent region may have renewed. Pure.

An entity is hidden when our own log passes its deadline. It is *unheard* until the log of every
other region has passed it too, and only then *expired*. After an outage of the partition in any
region, the logs have to pass the end of a grace instead: `outages`.

A lifetime is replicated, but being expired is not, so a late renewal loses nothing. Only two weeks
later does an amendment delete the entity.
"""

import math
from collections.abc import Callable, Collection, Iterable, Mapping

from schemas.absence import Absence
from schemas.time_marks import MarkKind
from streams.state.crdt.deadlines import Deadlines
from streams.state.crdt.entity import Entity
from streams.state.crdt.outages import Availability, Outage


class Expiry:
    """The deadlines of one partition.

    Args:
        entities: The partition's own mapping, as the next.
        heard_ms: Each region's last append time that is applied.

    Attributes:
        region: Our own.
        availability: By region, from the first mark of an owner on.
        peers: Returns the other regions whose writes may still come.
        deadlines: Of the entities that are still visible.
        now_ms: Of the last `advance`.
        amended: Ids of the entities that need a `note_shown` before the next `advance`.
    """

    def __init__(self, entities: Mapping[str, Entity], heard_ms: Mapping[str, int]) -> None:
        self.region = ""
        self.availability: dict[str, Availability] = {}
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
        self._oldest_outages: set[Outage] = set()  # of each region, at the last `advance`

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

    def note_mark(self, region: str, time_ms: int, kind: MarkKind | None) -> None:
        """Take a region's time mark; one without a kind does not tell whether writes were taken."""
        if kind is MarkKind.TIME_ONLY:
            return
        availability = self.availability.setdefault(region, Availability(time_ms))
        if kind is None:
            availability.marked_ms = time_ms
            availability.is_reported = region == self.region  # there, our own marks will follow
        else:
            availability.note_serving(time_ms, is_new_owner=kind is MarkKind.FIRST)

    def known_ms(self, region: str) -> float:
        """Return `Availability.known_ms` of a region."""
        availability = self.availability.get(region)
        return math.inf if availability is None else availability.known_ms

    def silent_since(self, time_ms: float) -> list[str]:
        """Return the regions that were not heard up to a time."""
        reached_ms = self._reached_ms(self.now_ms)
        return sorted(region for region in reached_ms if reached_ms[region] < time_ms)

    def unheard_regions(self, entity: Entity) -> list[str]:
        """Return the regions in which an unheard entity was or will be renewed, if it is alive."""
        awaited = [
            region
            for region, reached_ms in self._reached_ms(self.now_ms).items()
            if reached_ms < self._grace_end_ms(entity, [region])
        ]
        return sorted(awaited) or self.silent_since(self._expires_ms(entity))

    def has_expired(self, entity: Entity, now_ms: float) -> bool:
        """Tell whether all regions were heard past an entity's grace, at a time of our log."""
        if entity.deadline_ms > now_ms:
            return False
        return self._expires_ms(entity) <= min(self._reached_ms(now_ms).values())

    def absence(self, entity: Entity | None) -> Absence:
        """Tell why an entity is not visible; None is one that has been collected."""
        if entity is None or not entity.is_overdue:
            return Absence.DELETED
        expires_ms = self._expires_ms(entity)
        is_unheard = expires_ms > self._confirmed_ms and self.silent_since(expires_ms)
        return Absence.UNHEARD if is_unheard else Absence.EXPIRED

    def note_written(self, entity: Entity) -> None:
        """Hide or show an entity with a lifetime, whose deadline may have changed."""
        deadline_ms = _deadline_ms(entity)
        is_expired = entity.fields.is_expired = deadline_ms <= self.now_ms
        is_loading = not self._confirmed_ms  # peers and outages may not be known yet
        is_unheard = is_expired and (is_loading or self.absence(entity) is Absence.UNHEARD)
        self.deadlines.set(entity.entity_id, math.inf if is_expired else deadline_ms)
        self._unheard.set(entity.entity_id, self._expires_ms(entity) if is_unheard else math.inf)

    def note_shown(self, stored: Entity, shown: Entity) -> None:
        """Note the deadline that readers see, if unapplied amendments have changed it."""
        deadline_ms = _deadline_ms(shown)
        is_different = deadline_ms != _deadline_ms(stored)
        expires_ms = self._expires_ms(shown) if shown.exists else math.inf
        for deadlines, due_ms, passed_ms in (
            (self._shown_visible, deadline_ms, self.now_ms),
            (self._shown_unconfirmed, expires_ms, self._confirmed_ms),
        ):
            is_awaited = is_different and due_ms > passed_ms
            deadlines.set(stored.entity_id, due_ms if is_awaited else math.inf)

    def advance(self, now_ms: int, steps: int) -> list[Entity]:
        """Set the time, and return up to `steps` entities that were unheard and have expired.

        Those of `note_shown` that become unheard or expired are returned too.
        """
        self.now_ms = now_ms
        self._confirmed_ms = max(self._confirmed_ms, min(self._reached_ms(now_ms).values()))
        oldest = {one.outages[0] for one in self._interrupted([self.region, *self.peers()])}
        if self._oldest_outages - oldest:  # dropped, or its region evicted: graces may be shorter
            self._unheard.make_all_due()
        self._oldest_outages = oldest
        changed = []
        for entity in self._take(self._unheard, self._confirmed_ms, steps):
            if self.absence(entity) is Absence.UNHEARD:  # an outage has put it off
                self._unheard.set(entity.entity_id, self._expires_ms(entity))
            else:
                changed.append(entity)
        unconfirmed = self._take(self._shown_unconfirmed, self._confirmed_ms, steps)
        self.amended.update(entity.entity_id for entity in unconfirmed)  # likewise, perhaps
        return changed + self._take(self._shown_visible, now_ms, steps) + unconfirmed

    def hide_due(self, steps: int) -> list[Entity]:
        """Hide and return up to `steps` entities whose deadline has passed."""
        hidden = []
        for entity_id in self.deadlines.take_due(self.now_ms, steps):
            entity = self._entities.get(entity_id)  # a repair may have replaced it
            if entity is not None and entity.is_visible and entity.deadline_ms <= self.now_ms:
                self.note_written(entity)
                hidden.append(entity)
        return hidden

    def _take(self, deadlines: Deadlines, passed_ms: float, steps: int) -> list[Entity]:
        return [*filter(None, map(self._entities.get, deadlines.take_due(passed_ms, steps)))]

    def _reached_ms(self, now_ms: float) -> dict[str, float]:
        """Return, by region, the time up to which we know its renewals and its outages."""
        heard_ms: dict[str, float] = {peer: self._heard_ms.get(peer, 0) for peer in self.peers()}
        heard_ms[self.region] = now_ms
        return {region: min(heard_ms[region], self.known_ms(region)) for region in heard_ms}

    def _interrupted(self, regions: Iterable[str]) -> list[Availability]:
        return [one for one in map(self.availability.get, regions) if one and one.outages]

    def _expires_ms(self, entity: Entity) -> float:
        return self._grace_end_ms(entity, [self.region, *self.peers()])

    def _grace_end_ms(self, entity: Entity, regions: Iterable[str]) -> float:
        deadline_ms = entity.deadline_ms
        interrupted = self._interrupted(regions)
        if not interrupted or not (ttl_s := entity.ttl_s):
            return deadline_ms
        return max(one.grace_end_ms(deadline_ms, math.ceil(ttl_s * 1_000)) for one in interrupted)


def _deadline_ms(entity: Entity) -> float:
    return entity.deadline_ms if entity.exists else math.inf
