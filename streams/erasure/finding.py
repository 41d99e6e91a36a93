"""Finds a partition's entities that belong to erased subjects. Pure."""

from collections.abc import Collection, Iterator
from itertools import takewhile
from typing import Final

from streams.erasure.subjects import SubjectIndex
from streams.state.crdt.entity import Entity

_STEP_COUNT: Final = 200  # entities


class Finder:
    """Hashes all ids once for all requests that are known, and later only those of new entities."""

    def __init__(self, index: SubjectIndex) -> None:
        self._index = index
        self._request_count = 0  # that the index had ever taken when we began
        self._found: set[str] = set()
        self._last: Entity | None = None

    def steps(self, entities: dict[str, Entity], request_ids: Collection[str]) -> Iterator[None]:
        """Do most of the work of `find`. The entities may change between the steps."""
        if any(self._index.number_of(name) > self._request_count for name in request_ids):
            self._request_count, self._found, self._last = self._index.added_count, set(), None
        entity_ids, last = self._added(entities), next(reversed(entities.values()), None)
        for start in range(0, len(entity_ids), _STEP_COUNT):
            some = entity_ids[start : start + _STEP_COUNT]
            self._found.update(filter(self._index.of_entity, some))
            yield
        self._last = last

    def find(self, entities: dict[str, Entity], request_ids: set[str]) -> list[str]:
        """Return the entities of some requests."""
        for _ in self.steps(entities, request_ids):
            pass
        self._found = {entity_id for entity_id in self._found if entity_id in entities}
        found = (
            name for name in self._found if request_ids.intersection(self._index.of_entity(name))
        )
        return sorted(found)

    def _added(self, entities: dict[str, Entity]) -> list[str]:
        """A partition keeps its entities in the order in which it has made them."""
        last = self._last
        if last is None or entities.get(last.entity_id) is not last:
            return list(entities)
        return list(takewhile(last.entity_id.__ne__, reversed(entities)))
