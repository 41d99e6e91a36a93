"""How service logs reach other regions."""

from collections.abc import Callable, Collection
from typing import Any, Final, NamedTuple, Protocol

from streams.links.tunnel import Tunnel
from streams.mirror.model.departure import Departures

# One kind serves all releases: an older node ignores the keys that it does not know.
QUERY: Final = "service-log"
WATCH: Final = "service-log-watch"
TRANSFER: Final = "service-log-transfer"


class Directory(NamedTuple):
    """Lists the other regions. A distant one may be in neither list while it is cut off.

    Attributes:
        behind: Given two regions, those that the first reaches only through the second.
        departures: Only for the status. A region stays a member of its logs until it is evicted.
        unanswered: Peers that have never answered. A tentative one is not among `others`, and
            becomes a target only if an append names it.
    """

    others: Callable[[], Collection[str]] = list
    evicted: Callable[[], Collection[str]] = list
    behind: Callable[[str, str], Collection[str]] = lambda _region, _via: ()
    departures: Callable[[], Departures] = dict
    unanswered: Callable[[], Collection[str]] = list


class Tunnels(Protocol):
    """Opens tunnels, and answers those of other regions from `services`."""

    services: dict[str, Any]

    def open(self, region: str, service: str) -> Tunnel:
        """Open a tunnel; raises LinkClosedError if there is no route."""
