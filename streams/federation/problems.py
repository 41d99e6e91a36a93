"""Warnings about members: who takes part although the file does not say so. Pure.

A suggested command never holds a name, because another region may have chosen it.
"""

import json
from collections.abc import Collection, Iterator, Mapping

from streams.federation.peers import Peers
from streams.monitoring.problems import Problem, ProblemKind, Severity


def member_problems(
    peers: Peers,
    connected: Collection[str],
    relays: Mapping[str, str],
    neighbours: Mapping[str, Collection[str]],
) -> Iterator[Problem]:
    """Yield the warnings.

    Args:
        peers: The table of members.
        connected: The regions that have a session to this node.
        relays: For each origin whose changes are forwarded, the neighbour that does it.
        neighbours: The peers of each region, as far as the directory knows them.
    """
    yield from _overrides(peers)
    for region in sorted(set(connected) - peers.known.keys()):
        yield _warning(
            ProblemKind.REGION_UNLISTED,
            f"{region} is not in `peers`, but has a link and may change state here",
            "add `link: {members_only: true}` to refuse it, "
            f'or `peers: {{{json.dumps(region)}: "HOST:PORT"}}` to keep it',
        )
    for origin in sorted(relays.keys() - peers.known.keys() - set(connected)):
        yield from _forwarded(peers, origin, relays[origin], neighbours)


def _overrides(peers: Peers) -> Iterator[Problem]:
    for region, peer in peers.linked.items():
        configured = peers.configured.get(region)
        if configured and peer.addresses and set(peer.addresses) != set(configured):
            yield _warning(
                ProblemKind.ADDRESS_OVERRIDDEN,
                f"{region} is dialled at {', '.join(peer.addresses)}, which a `join` stored, "
                f"and not at the file's {', '.join(configured)}",
                "correct `peers`, or return to it with `dwcp federation join REGION --from-file`",
            )


def _forwarded(
    peers: Peers, origin: str, relay: str, neighbours: Mapping[str, Collection[str]]
) -> Iterator[Problem]:
    """Warn of a removal that is half done. An ordinary chain of regions is none."""
    if relay not in neighbours:  # its release has no directory
        return
    listing = sorted(region for region, listed in neighbours.items() if origin in listed)
    if not listing:
        cause = f"no region lists {origin}"
        remedy = "add `link: {members_only: true}` in the regions that it links with"
    elif peers.region in neighbours.get(origin, ()):
        cause = f"{origin} lists this region, but is not in `peers`"
        remedy = f"add it, or remove it in {', '.join(listing)} as well"
    else:
        return
    yield _warning(
        ProblemKind.REGION_UNLISTED,
        f"{cause}; its changes still arrive through {relay}",
        f"{remedy}; `dwcp federation leave REGION` stops them here",
    )


def _warning(kind: ProblemKind, cause: str, remedy: str) -> Problem:
    return Problem("links", kind, Severity.WARNING, cause, remedy)
