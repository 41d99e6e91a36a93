"""Connections that have not said yet who they are: few, and the oldest of the busiest goes."""

from collections.abc import Callable, Hashable
from typing import Generic, TypeVar

C = TypeVar("C", bound=Hashable)


class AcceptQueue(Generic[C]):
    """A bounded set; one more pushes out the oldest of the address that has most.

    So silent strangers never keep anybody out, and one at another address is never pushed out for
    them.

    Args:
        count_max: How many there may be.
    """

    def __init__(self, count_max: int) -> None:
        self._count_max = count_max
        self._waiting: dict[C, str] = {}  # with its host
        self._by_host: dict[str, dict[C, Callable[[], None]]] = {}  # the oldest first

    def __len__(self) -> int:
        return len(self._waiting)

    def __contains__(self, one: object) -> bool:
        return one in self._waiting

    def add(self, one: C, host: str, push_out: Callable[[], None]) -> None:
        """Take one in; `push_out` ends it when there is no more room."""
        if len(self._waiting) >= self._count_max:
            busiest = max(self._by_host.values(), key=len)
            oldest, push_out_oldest = next(iter(busiest.items()))
            self.discard(oldest)
            push_out_oldest()
        self._waiting[one] = host
        self._by_host.setdefault(host, {})[one] = push_out

    def discard(self, one: C) -> None:
        """Let one go: it has said who it is, or has left; nothing happens when it is not there."""
        if (host := self._waiting.pop(one, None)) is not None:
            del self._by_host[host][one]
            if not self._by_host[host]:
                del self._by_host[host]
