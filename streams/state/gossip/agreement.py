"""Who keeps a region from switching to merge rules 2. Pure.

Each region announces in the directory the rules that all its state nodes ask for. A region switches
when it and all regions that are not evicted announce 2. Unknown is not yes.

A new log has no results to preserve. It begins under rules 2 unless a peer is known to be on 1.
"""

from collections.abc import Iterator, Mapping
from collections.abc import Set as AbstractSet
from typing import Final, NamedTuple

from streams.federation.directory import RegionEntry
from streams.federation.standings import Standing
from streams.ownership.assignment import MERGE_RULES, Assignment

_REASONS: Final = {
    0: "runs an earlier release: upgrade it, and set `state.merge_rules: 2`",
    1: "has `state.merge_rules: 1`: set it to 2",
}


class Awaited(NamedTuple):
    """A region, or one of our own nodes, that is not ready; `node` is None for a whole region."""

    region: str
    node: str | None
    reason: str

    def __str__(self) -> str:
        who = f"node {self.node}" if self.node else f"region {self.region}"
        return f"{who} {self.reason}"


def agreed_rules(assignment: Assignment) -> int:
    """Return the rules that all state nodes of a region ask for; 0 if none has said."""
    known = (rules for rules, name in MERGE_RULES.items() if name in assignment.capabilities)
    return max(known, default=0)


def rules_of_peer(region: str, entry: RegionEntry | None, *, is_outdated: bool) -> int | None:
    """Return the rules that a peer is on, or will be once `region` is; None if that is unknown."""
    if is_outdated:
        return 1
    if entry is None or not entry.merge_rules:  # also 0 until a new region's group has formed
        return None
    return 1 if set(entry.rules_awaited) - {region} else entry.merge_rules


def awaited_nodes(region: str, assignment: Assignment | None) -> Iterator[Awaited]:
    """Yield the nodes of our region that are not ready."""
    if assignment is None:
        yield Awaited(region, None, "has not formed its consumer group yet")
    elif assignment.unready:
        yield from (Awaited(region, node, _REASONS[rules]) for node, rules in assignment.unready)
    elif agreed_rules(assignment) < max(MERGE_RULES):  # it is empty beside an outdated member
        yield Awaited(region, None, f"has a node that {_REASONS[0]}")


def awaited_regions(
    standings: Mapping[str, Standing],
    entries: Mapping[str, RegionEntry],
    outdated: AbstractSet[str],
    unheard: AbstractSet[str],
) -> Iterator[Awaited]:
    """Yield the other regions that are not ready.

    Args:
        standings: Of all other regions.
        entries: The directory.
        outdated: Peers whose links are refused for their release. That outweighs an entry, which
            a rollback leaves as it was.
        unheard: Peers whose first session may still be refused for that.
    """
    for name, standing in standings.items():
        entry = entries.get(name)
        if standing is Standing.EVICTED:
            continue
        if name in outdated:
            reason = f"has a node that {_REASONS[0]}"
        elif entry is None:
            reason = "has not announced its rules: start it, upgrade it, or check its links"
        elif entry.merge_rules in _REASONS:
            reason = f"has a node that {_REASONS[entry.merge_rules]}"
        elif name in unheard:
            reason = "has not linked with this node yet"
        else:
            continue
        if standing is Standing.LEFT:
            reason += "; it has left, but counts until it is evicted, because it may return"
        yield Awaited(name, None, reason)
