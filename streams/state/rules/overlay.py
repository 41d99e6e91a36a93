"""The amendments of a partition that are decided, but not applied yet. Pure.

An amendment stands later in its log than its change. In between, the stored entity has a document
that nobody wrote, so readers and reviews get a copy with these amendments applied. The stored
entity stays a function of the logs, and so equal to that of a release without the overlay.

Our own amendments come from the review, and other regions' as previews: `records.previews`.
"""

import bisect
import weakref
from collections.abc import Callable, Collection, Iterator, Mapping
from itertools import takewhile
from operator import attrgetter
from typing import Final, NamedTuple

from streams.state.crdt.entity import Entity
from streams.state.crdt.partition import PartitionState
from streams.state.rules.scopes import WHOLE, Scope, part_of
from streams.state.rules.unapplied import Amendment, UnappliedSteps

_LOG_ORDER: Final = attrgetter("change_offset", "offset")
PREVIEWED_MAX: Final = 1_000  # of one origin, to fit into a header; earlier ones count as unseen


class Seen(NamedTuple):
    """What a view covers. Changes between the vector and a previewed amendment are not in it."""

    vector: Mapping[str, int]
    previewed: frozenset[tuple[str, int]]


class Overlay:
    """An amendment counts from the moment its change is applied, until it is applied itself.

    Attributes:
        waiting: Previews whose changes are not applied yet, by origin, in order.
        origins: See `Amended`.
        on_added: Told each amendment that begins to count, with its origin.
    """

    def __init__(self, state: PartitionState) -> None:
        self.waiting: dict[str, list[Amendment]] = {}
        self.on_added: Callable[[str, Amendment], None] | None = None
        # Weak, because a loaded partition is frozen: in a cycle it would never be freed.
        self._state: PartitionState = weakref.proxy(state)
        self._steps: dict[str, dict[str, UnappliedSteps]] = {}  # by origin and entity
        self.origins: Collection[str] = self._steps.keys()

    def __contains__(self, entity_id: object) -> bool:
        return bool(self._steps) and any(entity_id in steps for steps in self._steps.values())

    def has_origin(self, origin: str) -> bool:
        """Tell whether a region had unapplied amendments at the last `forget_applied`, or since."""
        return origin in self._steps

    def view(self, entity: Entity, scope: Scope = WHOLE) -> Entity:
        """Return a part of an entity as it will be; see `part_of`."""
        origins = self.steps_of(entity.entity_id).values()
        vector = self._state.entity_vector(entity.entity_id) if origins else {}
        return amended_part(entity, scope, origins, vector)

    def steps_of(self, entity_id: str) -> dict[str, UnappliedSteps]:
        """Return an entity's unapplied steps, by origin."""
        return {
            origin: by_entity[entity_id]
            for origin, by_entity in self._steps.items()
            if entity_id in by_entity
        }

    def stamps(self, entity_id: str) -> Iterator[int]:
        """Yield the hybrid timestamps of an entity's amendments."""
        for origin, by_entity in self._steps.items():
            if steps := by_entity.get(entity_id):
                amendments = steps.amendments(self._state.vector.get(origin, 0))
                yield from (amendment.draft.stamp for amendment in amendments)

    def amendments_of_record(self, origin: str, offset: int, entity_id: str) -> list[Amendment]:
        """Return an entity's amendments that belong to a record which was just applied."""
        steps = self.steps_of(entity_id).get(origin)
        unapplied = [] if steps is None else steps.amendments(offset)
        return [amendment for amendment in unapplied if amendment.change_offset == offset]

    def seen(self, entity: Entity, region: str, scope: Scope) -> Seen:
        """Return what `view` covers, apart from the amendments of our own region."""
        previews = self.steps_of(entity.entity_id)
        previews.pop(region, None)
        return seen_in(scope, previews, self._state.entity_vector(entity.entity_id))

    def add(self, origin: str, amendment: Amendment) -> None:
        """Take the next amendment of a change that is applied."""
        by_entity = self._steps.setdefault(origin, {})
        if amendment.entity_id not in by_entity:
            by_entity[amendment.entity_id] = UnappliedSteps(origin)
        by_entity[amendment.entity_id].add(amendment)
        self._state.expiry.amended.add(amendment.entity_id)
        if self.on_added is not None:
            self.on_added(origin, amendment)

    def add_preview(self, origin: str, amendment: Amendment) -> list[Entity]:
        """Take another region's amendment, and return its entity if that reads differently now."""
        vector = self._state.entity_vector(amendment.entity_id)
        applied_end = vector.get(origin, 0)
        if amendment.offset < applied_end:
            return []
        if amendment.change_offset >= applied_end:
            bisect.insort(self.waiting.setdefault(origin, []), amendment, key=_LOG_ORDER)
            return []
        self.add(origin, amendment)
        if (entity := self._state.entities.get(amendment.entity_id)) is None:
            return []
        self._state.announce(entity, was_visible=True)
        return [entity]

    def activate(self, origin: str) -> list[Entity]:
        """Let the previews count whose changes have been applied, and return their entities."""
        previews = self.waiting[origin]
        applied_end = self._state.vector.get(origin, 0)
        entities = []
        while previews and previews[0].change_offset < applied_end:
            entities += self.add_preview(origin, previews.pop(0))
        if not previews:
            del self.waiting[origin]
        return entities

    def amendments(self) -> Iterator[tuple[str, Amendment]]:
        """Yield the origin of each amendment that is still needed, and the amendment."""
        for origin, by_entity in self._steps.items():
            applied_end = self._state.vector.get(origin, 0)
            for steps in by_entity.values():
                yield from ((origin, amendment) for amendment in steps.amendments(applied_end))
        for origin, previews in self.waiting.items():
            yield from ((origin, amendment) for amendment in previews)

    def entities(self) -> list[Entity]:
        """Return the stored entities that have unapplied amendments."""
        entity_ids = {entity_id for steps in self._steps.values() for entity_id in steps}
        return [*filter(None, map(self._state.entities.get, entity_ids))]

    def forget_entity(self, entity_id: str) -> None:
        """Free an entity's amendments, although they are not applied."""
        for by_entity in self._steps.values():
            by_entity.pop(entity_id, None)

    def forget_waiting(self, regions: Collection[str], horizon: int) -> None:
        """Free the previews that wait since before a stamp, unless their origin is in `regions`."""
        for origin in self.waiting.keys() - regions:
            if all(preview.draft.stamp < horizon for preview in self.waiting[origin]):
                del self.waiting[origin]

    def forget_applied(self) -> None:
        """Free the amendments that their logs are applied past.

        Entities take their turns, and the first with nothing to free ends the search. In a flood
        all amendments stand behind the backlog, and each call would otherwise visit them all.
        """
        for origin, by_entity in [*self._steps.items()]:
            applied_end = self._state.vector.get(origin, 0)
            for entity_id, steps in _partly_applied(by_entity, applied_end):
                del by_entity[entity_id]
                if rest := steps.from_offset(applied_end):
                    by_entity[entity_id] = rest
            if not by_entity:
                del self._steps[origin]


def _partly_applied(
    by_entity: Mapping[str, UnappliedSteps], applied_end: int
) -> list[tuple[str, UnappliedSteps]]:
    """Return the leading entities that have an amendment before an offset."""
    return [*takewhile(lambda item: item[1].first_offset < applied_end, by_entity.items())]


def amended_part(
    entity: Entity, scope: Scope, origins: Collection[UnappliedSteps], vector: Mapping[str, int]
) -> Entity:
    """Return a part of an entity after each origin's steps beyond a version vector."""
    if not origins:
        return entity if scope is WHOLE else part_of(entity, scope)
    if len(origins) > 1:  # one origin's delete would need the members that another left out
        scope = Scope(scope.paths)
    for steps in origins:
        entity = steps.applied_to(entity, scope, vector)
    return entity


def seen_in(scope: Scope, origins: Mapping[str, UnappliedSteps], vector: Mapping[str, int]) -> Seen:
    """Return what `amended_part` covers."""
    previewed = frozenset(
        (origin, amendment.offset)
        for origin, steps in origins.items()
        for amendment in steps.amendments(vector.get(origin, 0), scope)[-PREVIEWED_MAX:]
    )
    return Seen(dict(vector), previewed)
