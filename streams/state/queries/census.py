"""Learns what the clients of some watches may hold, in one pass for all of them. Pure.

A watch that did not begin with an empty table has to send a removal for each entity that changes
and does not match. That is cheap for a few watches, but not for a fleet whose node has restarted.
A client holds only what matched at its position, and a census finds out what that was.
"""

from collections.abc import Iterable
from dataclasses import dataclass
from typing import Final, Generic, TypeVar

from schemas.absence import Absence
from streams.state.queries.client_table import ClientTable, Doubts, IdBudget, Knowledge
from streams.state.queries.filters import Filter
from streams.state.queries.watch_index import EntityChange, Watch, WatchIndex

GUESSING_MIN: Final = 2
GUESSING_MAX: Final = 32
_ENTITIES_PER_GUESSING: Final = 10_000

_W = TypeVar("_W", bound=Watch)


@dataclass(eq=False, slots=True)
class _Query:
    filter: Filter
    table: ClientTable


def is_census_due(guessing_count: int, size: int) -> bool:
    """Tell whether so many guessing watches are worth a pass over `size` entities or records."""
    return guessing_count > min(GUESSING_MAX, GUESSING_MIN + size // _ENTITIES_PER_GUESSING)


class Census(Generic[_W]):
    """Note the entities' states up to the earliest position, and then all later ones."""

    def __init__(self, watches: Iterable[_W]) -> None:
        budget = IdBudget()
        self._query_of = {w: _Query(w.filter, ClientTable(budget, is_empty=True)) for w in watches}
        self._queries: WatchIndex[_Query] = WatchIndex()
        self._known: set[int] = set()  # hashes of the ids whose earlier state was noted
        self._unheard: dict[str, str] = {}  # whose last document is unknown; with any known type
        self._changed_later: set[str] = set()
        for query in self._query_of.values():
            self._queries.add(query)

    def covers(self, entity_id: str) -> bool:
        """Tell whether an entity has to be noted."""
        return self._queries.covers(entity_id)

    def note(self, change: EntityChange) -> None:
        """Note a state that all clients have had."""
        entity_id = change.entity_id
        self._queries.route(change)
        if change.absence is not Absence.UNHEARD:
            self._unheard.pop(entity_id, None)
        elif hash(entity_id) not in self._known:  # a client may have kept it
            self._unheard[entity_id] = change.entity_type
        self._known.add(hash(entity_id))

    def note_later(self, change: EntityChange) -> None:
        """Note a state that only some clients may have had."""
        self._queries.hold_matching(change)
        self._changed_later.add(change.entity_id)

    def note_compaction(self) -> None:
        """Note that states may be missing between those that were noted."""
        self._known.clear()

    def finish(self, watches: WatchIndex[_W]) -> None:
        """Complete the tables of those that are still in their index."""
        doubts = Doubts(self._doubtful())
        for watch, query in self._query_of.items():
            if watch not in watches:
                continue
            if query.table.knowledge is Knowledge.FORGOTTEN:
                watches.forget(watch)
            else:
                watches.complete(watch, query.table.present, doubts)

    def _doubtful(self) -> dict[str, str]:
        """An entity without an earlier state is new, or compaction has removed that state."""
        unknown = (name for name in self._changed_later if hash(name) not in self._known)
        return self._unheard | dict.fromkeys(unknown, "")
