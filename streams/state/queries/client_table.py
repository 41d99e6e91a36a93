"""Which removals the client of a filtered watch needs. Pure.

A removal too many does no harm, but one for each change of an entity that does not match would undo
the filter. So a watch remembers what it has sent, as far as its memory goes.
"""

import enum
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Final

from schemas.absence import Absence

IDS_MAX: Final = 100_000
SHARED_IDS_MAX: Final = 2_000_000
ASSURED_IDS: Final = 256  # of each table, so that a few broad queries cannot displace the hosts'
_ABSENT_SHARE: Final = 0.1  # absent ids only save lines, so they leave room for present ones


class Knowledge(enum.Enum):
    """What the client may hold beside a table's `present` ids."""

    COMPLETE = enum.auto()  # nothing but its `doubts`
    PARTIAL = enum.auto()  # what matched before the watch began; a `Census` can tell
    FORGOTTEN = enum.auto()  # anything: there were too many ids


@dataclass(slots=True)
class IdBudget:
    """How many ids several tables remember in all."""

    used: int = 0


@dataclass(frozen=True, eq=False)
class Doubts:
    """Entities that any client of one census may hold: by id, their type if that is known."""

    types: Mapping[str, str]


class ClientTable:
    """What a watch knows of its client's table: all of it if that `is_empty` at first."""

    def __init__(self, budget: IdBudget, *, is_empty: bool) -> None:
        self.knowledge = Knowledge.COMPLETE if is_empty else Knowledge.PARTIAL
        self.present: set[str] = set()
        self.doubts: Doubts | None = None
        self._absent: set[str] = set()
        self._budget = budget

    @property
    def is_too_large(self) -> bool:
        """Whether it has to `forget`."""
        ids_max = IDS_MAX if self._budget.used <= SHARED_IDS_MAX else ASSURED_IDS
        return len(self.present) > ids_max

    def add(self, entity_id: str) -> None:
        """Note that the client may have an entity."""
        self._discard(self._absent, entity_id)
        if self.knowledge is not Knowledge.FORGOTTEN and entity_id not in self.present:
            self.present.add(entity_id)
            self._budget.used += 1

    def remove(self, entity_id: str, absence: Absence | None = None) -> bool:
        """Note that an entity does not match, and tell whether the client may have it."""
        is_complete = self.knowledge is Knowledge.COMPLETE
        may_have = entity_id in self.present if is_complete else entity_id not in self._absent
        if not may_have or absence is Absence.UNHEARD:  # whoever is told so needs the outcome too
            return may_have
        self._discard(self.present, entity_id)
        has_room = self._budget.used < SHARED_IDS_MAX * _ABSENT_SHARE
        if not is_complete and has_room and len(self._absent) < IDS_MAX:
            self._absent.add(entity_id)
            self._budget.used += 1
        return True

    def complete(self, doubts: Doubts | None = None) -> None:
        """Note that the client holds nothing but `present` and perhaps these."""
        self.doubts = doubts
        self.knowledge = Knowledge.COMPLETE
        self._clear(self._absent)

    def forget(self) -> None:
        """Return all ids to the budget."""
        self.knowledge = Knowledge.FORGOTTEN
        self.doubts = None
        self._clear(self.present)
        self._clear(self._absent)

    def _discard(self, ids: set[str], entity_id: str) -> None:
        if entity_id in ids:
            ids.remove(entity_id)
            self._budget.used -= 1

    def _clear(self, ids: set[str]) -> None:
        self._budget.used -= len(ids)
        ids.clear()
