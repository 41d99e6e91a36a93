"""Regions that an operator has taken out, as the mirror and service logs see them. Pure."""

from collections.abc import Mapping
from enum import Enum, auto
from typing import Final

from streams.federation.peers import Peers
from streams.federation.standings import Standing

# Only for a region that an operator took out: one that is merely silent may be alive.
_IF_GONE: Final = "if it is gone for good, read `dwcp federation evict --help`"


class Departure(Enum):
    """Why there is no link with a known region, other than an outage."""

    EVICTED = auto()
    LEFT = auto()  # by a command in this region
    REMOVED = auto()  # it is no peer, and no configured link leads to it
    DISTANT = auto()  # it is no peer, but neighbours lead to it

    @property
    def is_removal(self) -> bool:
        """Whether the region is meant to get no more of the applications' topics."""
        return self is not Departure.LEFT

    def describe(self, region: str) -> str:
        """Say what has happened to a region, and how to undo that."""
        if self is Departure.EVICTED:
            return f"{region} was evicted"
        if self is Departure.LEFT:
            undo = f"`dwcp federation join {region}` takes it back"
            return f"{region} was taken out by `dwcp federation leave`: {undo}; {_IF_GONE}"
        text = f"{region} is not a peer: listing it in `peers` takes it back"
        return text if self is Departure.DISTANT else f"{text}; {_IF_GONE}"


Departures = Mapping[str, Departure]
"""By region."""


def departures(peers: Peers, standings: Mapping[str, Standing]) -> Departures:
    """Return the regions that a command or the configuration keeps from linking with ours."""
    absent = {}
    for region, standing in standings.items():
        if standing is Standing.EVICTED:
            absent[region] = Departure.EVICTED
        elif region in peers.left:
            absent[region] = Departure.LEFT
        elif region not in peers.known:
            absent[region] = Departure.REMOVED if standing is Standing.LEFT else Departure.DISTANT
    return absent
