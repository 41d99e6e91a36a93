"""The partitions, nodes and addresses of a linked peer that stay without a session. Pure."""

from collections.abc import Collection, Iterable, Iterator, Sequence

from streams.links.reach import Direction, Gap, Unreached
from streams.links.status import SenderStatus
from streams.monitoring.ages import GRACE_S, Durations
from streams.monitoring.problems import Problem, ProblemKind, Severity, kafka_of, name_partitions


class ReachHealth:
    """Ignores the short gaps of each rebalance. Call its methods every few seconds."""

    def __init__(self, region: str) -> None:
        self._region = region
        self._gaps = Durations[tuple[str, Direction]]()
        self._down_addresses = Durations[tuple[str, str]]()

    def gap_problems(
        self, unreached: Iterable[Unreached], replicating: Collection[str], now_s: float
    ) -> Iterator[Problem]:
        """Name lasting gaps. One is only a warning unless it holds up a `replicating` region."""
        # Without any session, the link or the route is the problem.
        gaps = [gap for gap in unreached if gap.gap is not Gap.NO_SESSION]
        lasted_s = self._gaps.of(((gap.peer, gap.direction) for gap in gaps), now_s)
        for gap in gaps:
            if lasted_s[gap.peer, gap.direction] >= GRACE_S:
                sender = self._region if gap.direction is Direction.OUT else gap.peer
                holds_up_state = gap.partitions and sender in replicating
                severity = Severity.DEGRADED if holds_up_state else Severity.WARNING
                kind = ProblemKind.PARTITIONS_UNREACHED
                needs = (kafka_of(gap.peer),)  # without it, its nodes give up their partitions
                yield Problem("links", kind, severity, *_explain(gap), needs=needs)

    def address_problems(self, outgoing: Sequence[SenderStatus], now_s: float) -> Iterator[Problem]:
        """Warn of listed addresses that do not work, although their peer is reached."""
        reached = {link.peer for link in outgoing if link.state == "up"}
        errors = {
            (link.peer, link.address): link.error or link.state
            for link in outgoing
            if link.peer in reached and link.state not in ("up", "path") and not link.is_learned
        }
        for (peer, address), down_s in self._down_addresses.of(errors, now_s).items():
            if down_s >= GRACE_S:
                cause = f"{peer} is reached, but not at {address}: {errors[peer, address]}"
                yield Problem("links", ProblemKind.ADDRESS_DOWN, Severity.WARNING, cause)


def _explain(gap: Unreached) -> tuple[str, str]:
    """Return the cause and the remedy."""
    peer = gap.peer
    which = f" for {name_partitions(gap.partitions)}" if gap.partitions else ""
    if gap.direction is Direction.IN:
        remedy = f"see `dwcp status` in {peer}, whose nodes must all reach this one"
        return f"no link from {peer}{which}", remedy
    cause = f"no link to {peer}{which}"
    if gap.gap in (Gap.NODE_UNREACHED, Gap.NODE_AWAITED):
        cause += f": its node {gap.node} is not reached ({gap.error or 'no answer yet'})"
        if gap.gap is Gap.NODE_AWAITED:
            return cause, f"see `dwcp status` in {peer}, whose nodes must all reach this one"
        return cause, "open its link port, put it behind the listed balancer, or list it in `peers`"
    if gap.gap is Gap.NODE_UNANNOUNCED:
        cause += f": {gap.node or 'their node'} announces no address"
        return cause, f"list every node of {peer} in `peers`, or upgrade {peer}"
    return f"{cause}: none of its linked nodes holds them", f"see `dwcp status` in {peer}"
