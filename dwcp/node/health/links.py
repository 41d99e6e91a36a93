"""The problems of links, and of the routes that depend on them. Pure."""

from collections.abc import Container, Iterable, Iterator, Sequence
from typing import Final

from streams.links.status import ReceiverStatus, SenderStatus
from streams.monitoring.problems import Problem, ProblemKind, Severity, name_partitions
from streams.state.gossip.status import OriginRoute

REFUSED_SHARE: Final = 0.05  # of units


def link_severity(outgoing: Iterable[SenderStatus]) -> Severity:
    """Return how much a missing link or route matters: without any link, the module has failed."""
    return Severity.DEGRADED if _reached(outgoing) else Severity.FAILED


def link_problems(
    outgoing: Sequence[SenderStatus],
    incoming: Iterable[ReceiverStatus],
    routes: Sequence[OriginRoute],
) -> Iterator[Problem]:
    """Name the peers that no address reaches, and the partitions that have no route to us."""
    reached, severity = _reached(outgoing), link_severity(outgoing)
    listed = [link for link in outgoing if not link.is_learned]  # a learned node may be long gone
    down: dict[str, SenderStatus | ReceiverStatus]
    down = {link.peer: link for link in listed if link.peer not in reached}
    for caller in incoming:  # a peer that is too old just hangs up on us, but its own HELLO tells
        if caller.state == "refused" and caller.peer in down:
            down[caller.peer] = caller
    for peer, status in down.items():
        kind = ProblemKind.LINK_REFUSED if status.state == "refused" else ProblemKind.LINK_DOWN
        yield Problem("links", kind, severity, f"{peer}: {status.error or status.state}")
    for route in routes:
        if route.reason is None:
            continue
        # A link that is down explains a missing route, but its return would mend no fork.
        if route.origin not in down or route.reason.kind is ProblemKind.LOG_FORKED:
            where = name_partitions(route.partitions)
            cause = f"changes of {route.origin} do not arrive in {where}: {route.reason.cause}"
            yield Problem("links", route.reason.kind, severity, cause, route.reason.remedy)
    for link in outgoing:
        if link.state == "up" and link.error:
            cause = f"{link.peer}: {link.error}"
            yield Problem("links", ProblemKind.LINK_STALLED, Severity.DEGRADED, cause)
        if link.rewinds > REFUSED_SHARE * max(link.units, 100):
            cause = f"{link.peer} could not decode {link.rewinds:,} of {link.units:,} units"
            yield Problem("encoding", ProblemKind.UNITS_REFUSED, Severity.DEGRADED, cause)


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
