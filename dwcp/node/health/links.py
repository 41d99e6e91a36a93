"""The problems of links, and of the routes that depend on them. Pure."""

from collections.abc import Collection, Container, Iterable, Iterator, Mapping, Sequence
from types import MappingProxyType
from typing import Final

from schemas.addresses import DIALS_IN
from streams.links.status import ReceiverStatus, SenderStatus
from streams.monitoring.problems import (
    OWN_KAFKA,
    Problem,
    ProblemKind,
    Severity,
    kafka_of,
    link_with,
    name_partitions,
    state_of,
)
from streams.state.gossip.status import OriginRoute, Reason
from transport.session.handshake import UNLISTED

REFUSED_SHARE: Final = 0.05  # of units
_JOIN_THERE: Final = (
    "if this region belongs there, run that command in the peer, with the address of this "
    f"region's links, or {DIALS_IN} if it cannot be dialled; otherwise remove the peer from `peers`"
)


def link_severity(outgoing: Iterable[SenderStatus]) -> Severity:
    """Return how much a missing link or route matters: without any link, the module has failed."""
    return Severity.DEGRADED if _reached(outgoing) else Severity.FAILED


def link_problems(
    outgoing: Sequence[SenderStatus],
    incoming: Collection[ReceiverStatus],
    routes: Sequence[OriginRoute],
    first_hops: Mapping[str, str] = MappingProxyType({}),
) -> Iterator[Problem]:
    """Name the peers that no address reaches, and the partitions that have no route to us.

    `first_hops` has the neighbour through which each region is reached when all is well.
    """
    callers = {caller.peer for caller in incoming if caller.state == "up"}
    reached, severity = _reached(outgoing), link_severity(outgoing)
    listed = [link for link in outgoing if not link.is_learned]  # a learned node may be long gone
    down: dict[str, SenderStatus | ReceiverStatus]
    down = {link.peer: link for link in listed if link.peer not in reached}
    for caller in incoming:  # a peer that is too old just hangs up on us, but its own HELLO tells
        if caller.state == "refused" and caller.peer in down:
            down[caller.peer] = caller
    for peer, status in down.items():
        kind = ProblemKind.LINK_REFUSED if status.state == "refused" else ProblemKind.LINK_DOWN
        breaks = (link_with(peer),) if peer in callers else (link_with(peer), state_of(peer))
        cause = f"{peer}: {status.error or status.state}"
        remedy = _remedy(status, is_calling=peer in callers)
        yield Problem("links", kind, severity, cause, remedy, breaks=breaks)
    for route in routes:
        if route.reason is None:
            continue
        # A link that is down explains a missing route, but its return would mend no fork.
        if route.origin not in down or route.reason.kind is ProblemKind.LOG_FORKED:
            first_hop = first_hops.get(route.origin, route.origin)
            yield _no_route(route, route.reason, severity, first_hop, callers)
    for link in outgoing:
        if link.state == "up" and link.error:
            cause = f"{link.peer}: {link.error}"
            yield Problem("links", ProblemKind.LINK_STALLED, Severity.DEGRADED, cause)
        if link.rewinds > REFUSED_SHARE * max(link.units, 100):
            cause = f"{link.peer} could not decode {link.rewinds:,} of {link.units:,} units"
            yield Problem("encoding", ProblemKind.UNITS_REFUSED, Severity.DEGRADED, cause)


def _remedy(status: SenderStatus | ReceiverStatus, *, is_calling: bool) -> str:
    """Return what to do about a link that is not up; empty for the usual remedy."""
    if status.state == "refused":
        return _JOIN_THERE if status.refusal == UNLISTED else ""
    if isinstance(status, SenderStatus) and status.address == DIALS_IN:
        return (
            f"see `dwcp status` in {status.peer}. Its `peers` must have this region's address: if "
            f"it has {DIALS_IN} too, both wait for each other"
        )
    if is_calling:
        return (
            "it reaches this region, so check its address in `peers`, and the firewall. If it can "
            f"only dial out, write {DIALS_IN} in place of its address"
        )
    return ""


def _no_route(
    route: OriginRoute, reason: Reason, severity: Severity, first_hop: str, callers: Container[str]
) -> Problem:
    origin, where = route.origin, name_partitions(route.partitions)
    cause = f"changes of {origin} do not arrive in {where}: {reason.cause}"
    breaks = [state_of(origin)] if origin in callers else [state_of(origin), link_with(origin)]
    needs = [OWN_KAFKA, kafka_of(origin)] if reason.kind is ProblemKind.NO_ROUTE else []
    if needs and first_hop != origin:
        needs.append(link_with(first_hop))
    return Problem(
        "links", reason.kind, severity, cause, reason.remedy, breaks=(*breaks,), needs=(*needs,)
    )


def problems_without_links(
    routes: Iterable[OriginRoute], with_fallback: Container[str]
) -> Iterator[Problem]:
    """Name what does not arrive while links are off. Without a fallback, that may be intended."""
    for route in routes:
        if route.reason is not None:
            where = name_partitions(route.partitions)
            cause = f"changes of {route.origin} do not arrive in {where}, and links are off"
            severity, remedy = Severity.WARNING, "set `link.enabled: true`"
            if route.origin in with_fallback:
                severity = Severity.DEGRADED
                remedy += ", or see `fallbacks` and `origins` in `dwcp status --json`"
            yield Problem("state", ProblemKind.NO_ROUTE, severity, cause, remedy)


def _reached(outgoing: Iterable[SenderStatus]) -> set[str]:
    return {link.peer for link in outgoing if link.state in ("up", "path")}
