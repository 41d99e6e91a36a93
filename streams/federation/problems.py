"""The problems of members: regions and addresses that the file does not list. Pure.

Another region may have chosen a name, so a suggested command holds only one that `is_region`.
"""

from collections.abc import Iterator, Mapping
from collections.abc import Set as AbstractSet

from schemas.addresses import DIALS_IN
from schemas.ids import is_region
from streams.federation.directory import Directory
from streams.federation.peers import Peers
from streams.federation.standings import Standing
from streams.monitoring.problems import Problem, ProblemKind, Severity, link_with


def cut_off(region: str, directory: Directory, standings: Mapping[str, Standing]) -> set[str]:
    """Return the regions that have sent their entry and dial ours, but that nobody leads to."""
    entries = directory.entries
    left = {name for entry in entries.values() for name in entry.left}
    unreached = {name for name in entries if standings.get(name) is Standing.LEFT} - left
    return {name for name in unreached if region in entries[name].neighbours and is_region(name)}


def member_problems(
    peers: Peers,
    directory: Directory,
    relays: Mapping[str, str],
    *,
    refused: AbstractSet[str],
    once_admitted: AbstractSet[str],
) -> Iterator[Problem]:
    """Yield the problems.

    Args:
        peers: The table of members.
        directory: Names the peers of each region.
        relays: For each origin whose changes are forwarded, the neighbour that does it.
        refused: The regions that keep calling in vain.
        once_admitted: Those that 0.8.0 let in, although they were no peers.
    """
    yield from _overrides(peers)
    yield from _both_waiting(peers, directory)
    listed = {name for entry in directory.entries.values() for name in entry.neighbours}
    for region in sorted({*once_admitted, *refused, *relays} - peers.known.keys()):
        relay = relays.get(region, "")
        if region in once_admitted:
            yield _cut_off(region)
        elif region in refused:
            yield _refused(region, relay, peers.region)
        elif region not in listed and relay in directory.entries:  # 0.8.0 admits such a region
            yield _warning(
                ProblemKind.REGION_UNLISTED,
                f"no region lists {region}; its changes still arrive through {relay}",
                "add it to `peers` in the regions that it links with, or upgrade those; "
                "`dwcp federation leave REGION` stops them here",
            )


def _both_waiting(peers: Peers, directory: Directory) -> Iterator[Problem]:
    for region in sorted(peers.dialling_in & directory.entries.keys()):
        if peers.region in directory.entries[region].dialling_in:
            yield Problem(
                "links",
                ProblemKind.BOTH_WAIT,
                Severity.DEGRADED,
                f"{peers.region} and {region} have marked each other {DIALS_IN}, so both wait",
                "in the one that can dial, give the other's address: `dwcp federation join REGION "
                "HOST:PORT`. If neither can, `leave` each other, and let gossip connect them",
                breaks=(link_with(region),),
            )


def _cut_off(region: str) -> Problem:
    return Problem(
        "links",
        ProblemKind.REGION_CUT_OFF,
        Severity.DEGRADED,
        f"{region} has linked here without being in `peers`, and is refused now",
        f"{_how_to_admit(region)}; if it does not, run `dwcp federation leave {region}`",
        breaks=(link_with(region),),
    )


def _refused(region: str, relay: str, ours: str) -> Problem:
    cause = f"{region} is not in `peers`, so its link is refused"
    remedy = f"{_how_to_admit(region)}; otherwise remove {ours} from its `peers`"
    if relay:
        cause += f"; its changes still arrive through {relay}"
        remedy += f", or stop them with `dwcp federation leave {region}`"
    return _warning(ProblemKind.REGION_UNLISTED, cause, remedy)


def _how_to_admit(region: str) -> str:
    return (
        f"if it belongs here, run `dwcp federation join {region} HOST:PORT`, with {DIALS_IN} for "
        "the address if it cannot be dialled"
    )


def _overrides(peers: Peers) -> Iterator[Problem]:
    for region, peer in peers.linked.items():
        configured = peers.configured.get(region)
        if configured and peer.addresses and set(peer.addresses) != set(configured):
            way = "dials in" if peer.dials_in else f"is dialled at {', '.join(peer.addresses)}"
            yield _warning(
                ProblemKind.ADDRESS_OVERRIDDEN,
                f"{region} {way}, which a `join` stored, but the file has {', '.join(configured)}",
                "correct `peers`, or return to it with `dwcp federation join REGION --from-file`",
            )


def _warning(kind: ProblemKind, cause: str, remedy: str) -> Problem:
    return Problem("links", kind, Severity.WARNING, cause, remedy)
