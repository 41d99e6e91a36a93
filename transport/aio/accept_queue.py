"""Connections that have not said yet who they are: few, and the oldest of the busiest goes."""

import ipaddress
from collections import Counter
from collections.abc import Callable, Hashable
from typing import Generic, TypeVar

C = TypeVar("C", bound=Hashable)
Network = str | bytes


class AcceptQueue(Generic[C]):
    """A bounded set; one more pushes out the oldest of the address that has most.

    So silent strangers never keep anybody out, and one at another address is never pushed out for
    them. An IPv6 machine can use any address of its /64, so the busiest such network counts first.

    Args:
        count_max: How many there may be.
    """

    def __init__(self, count_max: int) -> None:
        self._count_max = count_max
        self._waiting: dict[C, str] = {}  # with its host
        self._by_host: dict[str, dict[C, Callable[[], None]]] = {}  # the oldest first
        self._networks: dict[str, Network] = {}  # of each host
        self._network_counts: Counter[Network] = Counter()

    def __len__(self) -> int:
        return len(self._waiting)

    def __contains__(self, one: object) -> bool:
        return one in self._waiting

    def add(self, one: C, host: str, push_out: Callable[[], None]) -> None:
        """Take one in; `push_out` ends it when there is no more room."""
        if len(self._waiting) >= self._count_max:
            busiest = self._by_host[max(self._by_host, key=self._load)]
            oldest, push_out_oldest = next(iter(busiest.items()))
            self.discard(oldest)
            push_out_oldest()
        self._waiting[one] = host
        if host not in self._by_host:
            self._by_host[host], self._networks[host] = {}, _network_of(host)
        self._by_host[host][one] = push_out
        self._network_counts[self._networks[host]] += 1

    def discard(self, one: C) -> None:
        """Let one go: it has said who it is, or has left; nothing happens when it is not there."""
        if (host := self._waiting.pop(one, None)) is not None:
            del self._by_host[host][one]
            network = self._networks[host]
            self._network_counts[network] -= 1
            if not self._network_counts[network]:
                del self._network_counts[network]
            if not self._by_host[host]:
                del self._by_host[host], self._networks[host]

    def _load(self, host: str) -> tuple[int, int]:
        return self._network_counts[self._networks[host]], len(self._by_host[host])


def _network_of(host: str) -> Network:
    return ipaddress.IPv6Address(host).packed[:8] if ":" in host else host
