"""Whose changes staleness bounds and tombstones wait for. Pure."""

import enum
from collections.abc import Set as AbstractSet
from typing import Final, NamedTuple

from streams.federation.directory import Directory
from streams.federation.peers import Peers


class Standing(enum.StrEnum):
    """What we expect of another region."""

    ACTIVE = "active"  # bounded reads and tombstones wait for its changes
    NOT_REPLICATED = "not_replicated"  # it is there, but keeps its state to itself
    LEFT = "left"  # it may come back: only tombstones wait
    EVICTED = "evicted"  # nothing waits


PRESENT: Final = (Standing.ACTIVE, Standing.NOT_REPLICATED)


class Evidence(NamedTuple):
    """What sessions show. It outweighs the directory.

    Attributes:
        live: Origins that a neighbour receives now, or has more of than we do.
        seen: Origins that were live at some time since this node started.
        met: Regions that this node has had a session with, in either direction.
    """

    live: AbstractSet[str] = frozenset()
    seen: AbstractSet[str] = frozenset()
    met: AbstractSet[str] = frozenset()


def unanswered(peers: Peers, directory: Directory, evidence: Evidence) -> frozenset[str]:
    """Return the peers that have never answered.

    A first session brings a region's entry. That is stored, so all our nodes know it for ever.
    """
    return peers.members - directory.entries.keys() - evidence.seen - evidence.met


def uncounted(region: str, peers: Peers, directory: Directory, evidence: Evidence) -> set[str]:
    """Return the tentative peers that have never answered, and that no other region links with."""
    others = (entry for name, entry in directory.entries.items() if name != region)
    linked_elsewhere = {name for entry in others for name in entry.neighbours}
    return {*peers.tentative & unanswered(peers, directory, evidence)} - linked_elsewhere


def standings(
    region: str, peers: Peers, directory: Directory, evidence: Evidence
) -> dict[str, Standing]:
    """Return the standing of every other region that is known, except the `uncounted`.

    Our own `leave` and `evict` always hold. Otherwise a region counts as long as configured links
    lead to it, up or down, so it is enough that its neighbours evict it.
    """
    entries = directory.entries
    connected = directory.paths_from(region, peers.left).keys() | peers.linked.keys()
    left = {name for entry in entries.values() for name in entry.left}
    evicted = {name for entry in entries.values() for name in entry.evicted}
    present = connected | evidence.live
    if connected - entries.keys():  # some region's links are unknown
        present |= evidence.seen - left - evicted

    def standing(name: str) -> Standing:
        if name in peers.left:
            return Standing(peers.known[name].state)
        if name not in present:
            return Standing.EVICTED if name in evicted - left else Standing.LEFT
        if name in entries and not entries[name].is_replicated:
            return Standing.NOT_REPLICATED
        return Standing.ACTIVE

    known = present | entries.keys() | peers.known.keys()
    known -= {region, *uncounted(region, peers, directory, evidence)}
    return {name: standing(name) for name in sorted(known)}
