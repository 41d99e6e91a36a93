"""The result of a live query, and whether it is current."""

import math
import time
from collections.abc import ItemsView, Iterator, KeysView, Mapping, ValuesView
from dataclasses import replace
from typing import Final, NamedTuple

from ._values import Entity, Progress

_DRIFT: Final = 0.001  # between the rates of two machines' clocks, at most


class Confirmation(NamedTuple):
    """A node's word, `elapsed_s` into a watch, that the lines so far are current for a while."""

    elapsed_s: float
    current_for_s: float


class Currency:
    """Until when the lines of one connection are current.

    A confirmation counts from when it was sent, because it may have waited in a buffer.
    """

    def __init__(self) -> None:
        self.until_s = -math.inf
        self.is_confirmed = False
        self._began_s = math.inf  # the watch, by our clock
        self._elapsed_s = 0.0

    def confirm(self, confirmation: Confirmation) -> None:
        """Take in a confirmation."""
        drift_s = _DRIFT * (confirmation.elapsed_s - self._elapsed_s)
        self.is_confirmed = True
        self._elapsed_s = confirmation.elapsed_s
        self._began_s = min(self._began_s + drift_s, time.monotonic() - self._elapsed_s)
        self.until_s = self._began_s + self._elapsed_s + confirmation.current_for_s


class Table:
    """The result of a live query, and where its watch continues."""

    def __init__(self, *, keep_unheard: bool = False) -> None:
        self._keep_unheard = keep_unheard
        self.entities: dict[str, Entity] = {}
        self.view = LiveTable(self)
        self.position = "start"
        self.is_caught_up = False
        self.currency = Currency()

    def clear(self) -> None:
        """Begin again."""
        self.entities.clear()
        self.position = "start"

    def disconnect(self) -> None:
        """Note that the watch has ended."""
        self.is_caught_up = False
        self.currency = Currency()

    def apply(self, event: Entity | Progress) -> bool:
        """Take in a line of the watch, and tell whether the table should be shown."""
        self.position = event.position
        if isinstance(event, Progress):
            is_news = event.caught_up and not self.is_caught_up
            self.is_caught_up |= event.caught_up
            return is_news
        if self._keep_unheard and event.absence == "unheard" and event.entity in self.entities:
            event = replace(self.entities[event.entity], absence=event.absence)
        if event.document is None:
            return self.entities.pop(event.entity, None) is not None and self.is_caught_up
        # Without its position. `replace` would take as long as parsing the line.
        self.entities[event.entity] = Entity(
            event.entity, event.document, event.type, version=event.version, absence=event.absence
        )
        return self.is_caught_up


class LiveTable(Mapping[str, Entity]):
    """The result of `Client.follow`: each `Entity` by id. It can be read like a `dict`."""

    def __init__(self, table: Table) -> None:
        self._table = table
        self._entities = table.entities

    @property
    def is_current(self) -> bool:
        """Whether the table is known to have all that the region had applied 5 s ago.

        It is false while a node or Kafka is silent, and while the loop over `follow` lags behind.
        """
        return self._table.is_caught_up and time.monotonic() < self._table.currency.until_s

    def __getitem__(self, entity_id: str) -> Entity:
        return self._entities[entity_id]

    def __iter__(self) -> Iterator[str]:
        return iter(self._entities)

    def __reversed__(self) -> Iterator[str]:
        return reversed(self._entities)

    def __len__(self) -> int:
        return len(self._entities)

    def __or__(self, other: Mapping[str, Entity]) -> dict[str, Entity]:
        return {**self._entities, **other}

    def __ror__(self, other: Mapping[str, Entity]) -> dict[str, Entity]:
        return {**other, **self._entities}

    def __repr__(self) -> str:
        return repr(self._entities)

    def keys(self) -> KeysView[str]:
        """Return the ids."""
        return self._entities.keys()

    def values(self) -> ValuesView[Entity]:
        """Return the entities."""
        return self._entities.values()

    def items(self) -> ItemsView[str, Entity]:
        """Return the ids with their entities."""
        return self._entities.items()

    def copy(self) -> dict[str, Entity]:
        """Return the table as it is now."""
        return self._entities.copy()
