"""Which removals the client of a filtered watch needs. Pure.

A removal too many does no harm, but one for each change of an entity that does not match would undo
the filter. So a watch remembers what it has sent, as far as its memory goes.
"""

from typing import Final

from schemas.absence import Absence

IDS_MAX: Final = 100_000


class ClientTable:
    """What a watch knows of its client's table: all of it if that `is_empty` at first."""

    def __init__(self, *, is_empty: bool) -> None:
        self._present: set[str] | None = set() if is_empty else None
        self._absent: set[str] = set()  # only while `_present` is unknown

    def add(self, entity_id: str) -> None:
        """Note that an entity is sent."""
        self._absent.discard(entity_id)
        if self._present is not None:
            self._present.add(entity_id)
            if len(self._present) > IDS_MAX:
                self._present = None

    def remove(self, entity_id: str, absence: Absence | None = None) -> bool:
        """Note that an entity does not match, and tell whether the client may have it."""
        if absence is Absence.UNHEARD:  # whoever is told so has to learn the outcome too
            if self._present is None:
                return entity_id not in self._absent
            return entity_id in self._present
        if self._present is not None:
            was_present = entity_id in self._present
            self._present.discard(entity_id)
            return was_present
        was_absent = entity_id in self._absent
        if len(self._absent) < IDS_MAX:
            self._absent.add(entity_id)
        return not was_absent
