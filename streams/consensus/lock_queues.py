"""The order in which waiters get each lock. Pure: the time is handed in.

Only a group's leader keeps queues, and none is in the log: a waiter whose turn has come takes the
lock with an ordinary put. So a queue never decides who holds a
lock, only who may try. Waiters repeat their tickets, from which the next leader rebuilds the order.
"""

import bisect
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Final

WAITERS_MAX: Final = 10_000
_SWEEP_S: Final = 1.0


@dataclass(order=True, slots=True)
class Waiter:
    """A place in a queue.

    Attributes:
        ticket: When it first arrived, in Unix microseconds.
        name: Chosen by its client.
        kept_until_s: When it loses the place, unless it has asked again.
        holder: The start of the value that it would write, for operators.
    """

    ticket: int
    name: str
    kept_until_s: float = field(compare=False)
    holder: str = field(default="", compare=False)


class LockQueues:
    """The waiters of all locks, by key."""

    def __init__(self) -> None:
        self._queues: dict[str, list[Waiter]] = {}
        self._waiters: dict[tuple[str, str], Waiter] = {}
        self._swept_s = 0.0

    @property
    def is_full(self) -> bool:
        """Whether a further waiter would get no place."""
        return len(self._waiters) >= WAITERS_MAX

    def waiting(self, now_s: float) -> Iterator[tuple[str, Waiter]]:
        """Yield the key and place of each waiter that still asks, in the order of their turns."""
        for key, queue in self._queues.items():
            yield from ((key, waiter) for waiter in queue if waiter.kept_until_s > now_s)

    def join(self, key: str, name: str, ticket: int | None, now_us: int) -> Waiter | None:
        """Return a waiter's place: the one that it has, its ticket's, or the last; None if full."""
        if (waiter := self._waiters.get((key, name))) is not None:
            return waiter
        if self.is_full:
            return None
        queue = self._queues.setdefault(key, [])
        if ticket is None:
            ticket = self._next_ticket(key, now_us)
        waiter = self._waiters[key, name] = Waiter(ticket, name, kept_until_s=0.0)
        bisect.insort(queue, waiter)
        return waiter

    def _next_ticket(self, key: str, now_us: int) -> int:
        """Return a ticket behind all others, even if the former leader's clock was ahead."""
        queue = self._queues.get(key)
        return max(now_us, queue[-1].ticket + 1) if queue else now_us

    def leave(self, key: str, name: str) -> None:
        """Give up a place, if there is one."""
        if (waiter := self._waiters.pop((key, name), None)) is None:
            return
        del self._queues[key][self.count_ahead(key, waiter)]
        if not self._queues[key]:
            del self._queues[key]

    def first(self, key: str, now_s: float) -> Waiter | None:
        """Return whose turn is next."""
        while queue := self._queues.get(key):
            if queue[0].kept_until_s > now_s:
                return queue[0]
            self.leave(key, queue[0].name)
        return None

    def count_ahead(self, key: str, waiter: Waiter) -> int:
        """Return how many places are before a waiter's."""
        return bisect.bisect_left(self._queues.get(key, ()), waiter)

    def sweep(self, now_s: float) -> None:
        """Drop all waiters that have stopped asking; frequent calls cost nothing."""
        if now_s - self._swept_s < _SWEEP_S:
            return
        self._swept_s = now_s
        for (key, name), waiter in list(self._waiters.items()):
            if waiter.kept_until_s <= now_s:
                self.leave(key, name)
