"""Places for clients that take a lock with a plain put, as those up to 0.4.0 do. Pure.

Such a client does not say whether it waits. After a refusal it watches the key, polls, or gives
up. So a refusal gives it a place, and a free lock is kept for it only until it could be back.
"""

from collections import OrderedDict
from dataclasses import dataclass
from typing import Final

from streams.consensus.machine import Command

WATCHER_S: Final = 0.25
"""How soon a client that watches a lock asks again once it is free."""
POLLER_S: Final = 1.25
"""How soon after a refusal a client asks again that may not read."""
KEPT_S: Final = 65.0  # longer than any watch
PLACES_MAX: Final = 10_000
PLACES_PER_LOCK_MAX: Final = 256  # each look at a free lock goes through them


@dataclass(slots=True)
class _Place:
    ticket: int
    refused_s: float
    may_poll: bool = False
    due_s: float | None = None  # None until the lock has been free

    def is_expected(self, now_s: float) -> bool:
        return self.due_s is None or now_s < self.due_s


class PlainWaiters:
    """The places at all locks. Their tickets compare with those of `LockQueues`."""

    def __init__(self) -> None:
        self._places: dict[str, dict[int, _Place]] = {}  # by key and sender, in order of arrival
        self._by_refusal: OrderedDict[tuple[str, int], _Place] = OrderedDict()

    def ticket(self, put: Command) -> int | None:
        """Return the place of a put's sender, if it has one."""
        place = self._by_refusal.get((put.key, _sender(put)))
        return None if place is None else place.ticket

    def note_refused(self, put: Command, ticket: int, now_s: float) -> None:
        """Keep the sender's place, or give it one with this ticket."""
        self._forget_oldest(now_s)
        sender = _sender(put)
        places = self._places.setdefault(put.key, {})
        if former := self._by_refusal.pop((put.key, sender), None):
            place = _Place(former.ticket, now_s, may_poll=now_s - former.refused_s < POLLER_S)
        else:
            place = _Place(ticket, now_s)
        places[sender] = self._by_refusal[put.key, sender] = place
        if len(places) > PLACES_PER_LOCK_MAX:
            self._leave(put.key, min(places, key=lambda other: places[other].refused_s))

    def note_taken(self, put: Command, now_s: float) -> None:
        """End the sender's place. If it has overtaken others, it has used the first one's turn.

        Otherwise a quick client could keep a slow one first for ever, and the queue behind both.
        """
        overtaken = self._first_expected(put.key, self.ticket(put), now_s)
        self._leave(put.key, _sender(put))
        if overtaken is not None:
            self._leave(put.key, overtaken)

    def note_free(self, key: str, now_s: float) -> None:
        """Start the time to return. It runs for all at once, so absent clients do not add up."""
        for place in self._places.get(key, {}).values():
            if place.due_s is None:
                next_poll_s = place.refused_s + POLLER_S if place.may_poll else now_s
                place.due_s = max(now_s + WATCHER_S, next_poll_s)

    def is_any_ahead(self, key: str, ticket: int | None, now_s: float) -> bool:
        """Tell whether a client may still return that is ahead of a ticket, or of a newcomer."""
        self._forget_oldest(now_s)
        return self._first_expected(key, ticket, now_s) is not None

    def expected_count(self, key: str, now_s: float) -> int:
        """Return how many clients may still return for a lock."""
        self._forget_oldest(now_s)
        return sum(place.is_expected(now_s) for place in self._places.get(key, {}).values())

    def _first_expected(self, key: str, ticket: int | None, now_s: float) -> int | None:
        for sender, place in self._places.get(key, {}).items():
            if place.is_expected(now_s) and (ticket is None or place.ticket < ticket):
                return sender
        return None

    def _forget_oldest(self, now_s: float) -> None:
        while self._by_refusal:
            (key, sender), place = next(iter(self._by_refusal.items()))
            if len(self._by_refusal) < PLACES_MAX and now_s < place.refused_s + KEPT_S:
                return
            self._leave(key, sender)

    def _leave(self, key: str, sender: int) -> None:
        if self._by_refusal.pop((key, sender), None):
            del self._places[key][sender]
            if not self._places[key]:
                del self._places[key]


def _sender(put: Command) -> int:
    """Without a session, only the holder's name tells clients apart."""
    return put.session or hash(put.value)
