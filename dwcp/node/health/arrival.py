"""Whether state arrives, here and at the peers, whatever the links say about themselves."""

import math
import time
from collections import defaultdict
from collections.abc import Callable, Iterable, Iterator, Mapping
from typing import NamedTuple

from dwcp.node.health.lateness import as_first_copy
from streams.federation.standings import Standing
from streams.links.status import SenderStatus
from streams.monitoring.ages import GRACE_S, AgeLimit, Backlogs, Durations, FirstCopies, Positions
from streams.monitoring.problems import (
    OWN_KAFKA,
    Problem,
    ProblemKind,
    Severity,
    kafka_of,
    name_partitions,
    state_of,
)
from streams.state.crdt.store import Digest
from streams.state.gossip.exchange import Exchange
from streams.state.gossip.status import writes_marks


class _Flow(NamedTuple):
    """One partition on its way from or to a region."""

    region: str
    partition: int


class _Delay(NamedTuple):
    region: str
    partitions: str
    age_s: float


class StateArrival:
    """Watches the age of each partition that this node holds, in both directions.

    Regions write a time mark to each partition every second or two. So an idle region is as fresh
    as a busy one, and so is one that withholds all its entities.

    Args:
        digests: What peers last said that they hold; changed in place.
        links: Returns the outgoing links.
    """

    def __init__(
        self,
        exchange: Exchange,
        digests: Mapping[str, Digest],
        links: Callable[[], Iterable[SenderStatus]],
    ) -> None:
        self._exchange = exchange
        self._digests = digests
        self._links = links
        self._letters = exchange.partitions.context.recent_letters
        self._expected = Durations[_Flow]()
        self._unapplied = Backlogs[_Flow]()
        self._unconfirmed = Backlogs[_Flow]()
        self._incoming_limit = AgeLimit[_Flow]()
        self._outgoing_limit = AgeLimit[_Flow]()
        self._first_incoming = FirstCopies[str]()  # by region: partitions take turns on a link
        self._first_outgoing = FirstCopies[str]()

    def problems(self) -> list[Problem]:
        """Return what is too old. Call it every few seconds, because it also measures."""
        now_s = time.monotonic()
        return [*self._incoming_problems(now_s), *self._outgoing_problems(now_s)]

    def _incoming_problems(self, now_s: float) -> Iterator[Problem]:
        too_old = self._incoming_limit.too_old(self._incoming_ages_s(now_s), now_s)
        gaining = self._first_incoming.gaining(self._incoming_totals(), now_s)
        for origin, partitions, age_s in _by_region(too_old):
            cause = f"the state of {origin} is {age_s:,.0f} s old here in {partitions}"
            remedy = (
                f"see `dwcp status` in {origin}, and check the link's capacity, this node's CPU "
                "and the brokers' clocks"
            )
            if origin == self._exchange.region:
                remedy = "check this region's Kafka and this node's CPU"
            kind, needs = ProblemKind.STATE_TOO_OLD, (OWN_KAFKA, state_of(origin), kafka_of(origin))
            late = Problem("state", kind, Severity.DEGRADED, cause, remedy, needs=needs)
            late = self._letters.explained(late, origin)
            yield as_first_copy(late) if origin in gaining else late

    def _incoming_totals(self) -> dict[str, Positions]:
        """Return how far the log of each neighbour is applied."""
        exchange = self._exchange
        return _totals(
            {
                _Flow(origin, partition): Positions(
                    self._held_by(origin, origin, partition), owned.state.vector.get(origin, 0)
                )
                for origin in exchange.view.regions & self._digests.keys()
                for partition, owned in exchange.partitions.active.items()
            }
        )

    def _incoming_ages_s(self, now_s: float) -> dict[_Flow, float]:
        exchange, view = self._exchange, self._exchange.view
        held = exchange.partitions.active
        # A clock that is ahead makes the age unknown, and is a problem of its own.
        origins = view.regions - view.staleness.regions_ahead_ms(held, view.regions).keys()
        flows = [_Flow(origin, partition) for origin in origins for partition in held]
        ages_s, unmarked = {}, {}
        for flow, expected_s in self._expected.of(flows, now_s).items():
            origin, partition = flow
            if not writes_marks(exchange, origin):
                end = self._held_by(origin, origin, partition)
                unmarked[flow] = Positions(end, held[partition].state.vector.get(origin, 0))
            elif expected_s >= GRACE_S:
                age_s = view.staleness.age_s(partition, origin)
                ages_s[flow] = expected_s if math.isinf(age_s) else age_s
        return ages_s | self._unapplied.ages_s(unmarked, now_s)

    def _outgoing_problems(self, now_s: float) -> Iterator[Problem]:
        positions = self._outgoing_positions()
        ages_s = self._unconfirmed.ages_s(positions, now_s)
        working = [link for link in self._links() if link.state == "up"]
        reached = {link.peer for link in working}
        totals = {peer: at if peer in reached else None for peer, at in _totals(positions).items()}
        gaining = self._first_outgoing.gaining(totals, now_s)
        # A session's trouble may be left from before another route or a transfer took over.
        stopped = defaultdict[tuple[str, str], set[int]](set)
        for link in working:
            for partition, trouble in link.troubles.items():
                if ages_s.get(_Flow(link.peer, partition), 0.0) >= GRACE_S:
                    stopped[link.peer, trouble].add(partition)
        for (peer, trouble), numbers in stopped.items():
            cause = f"{peer} gets nothing of {name_partitions(numbers)}: {trouble}"
            yield Problem("links", ProblemKind.PARTITIONS_UNSENT, Severity.DEGRADED, cause)
        for peer, partitions, age_s in _by_region(self._outgoing_limit.too_old(ages_s, now_s)):
            if peer in reached:  # else the link is the problem
                late = Problem(
                    "state",
                    ProblemKind.PEER_BEHIND,
                    Severity.DEGRADED,
                    f"{peer} is at least {age_s:,.0f} s behind this region in {partitions}",
                    f"see `dwcp status` in {peer}, and check the link's capacity and its limit "
                    "(`dwcp link shape`)",
                    needs=(OWN_KAFKA, kafka_of(peer)),
                )
                late = self._letters.explained(late, self._exchange.region)
                yield as_first_copy(late) if peer in gaining else late

    def _outgoing_positions(self) -> dict[_Flow, Positions]:
        exchange, region = self._exchange, self._exchange.region
        if not exchange.membership.is_replicated:
            return {}
        acks = defaultdict[str, list[Mapping[int, int]]](list)
        for link in self._links():
            acks[link.peer].append(link.acked)
        positions = {}
        for peer, acked in acks.items():
            # A region that replicates no state of its own may hold none at all.
            if exchange.membership.standings.get(peer) is Standing.ACTIVE or any(acked):
                for partition, owned in exchange.partitions.active.items():
                    offsets = [by_partition.get(partition, 0) for by_partition in acked]
                    confirmed = max(self._held_by(peer, region, partition), *offsets)
                    end = owned.state.vector.get(region, 0)
                    positions[_Flow(peer, partition)] = Positions(end, confirmed)
        return positions

    def _held_by(self, peer: str, origin: str, partition: int) -> int:
        """Return how far a peer has an origin's log, by whichever route."""
        digest = self._digests.get(peer, Digest({})).partitions.get(partition)
        return 0 if digest is None else digest.vector.get(origin, 0)


def _totals(positions: Mapping[_Flow, Positions]) -> dict[str, Positions]:
    totals: dict[str, Positions] = {}
    for flow, (end, confirmed) in positions.items():
        total = totals.get(flow.region, Positions(0, 0))
        totals[flow.region] = Positions(total.end + end, total.confirmed + confirmed)
    return totals


def _by_region(ages_s: Mapping[_Flow, float]) -> Iterator[_Delay]:
    for region in sorted({flow.region for flow in ages_s}):
        own_s = {flow.partition: age_s for flow, age_s in ages_s.items() if flow.region == region}
        yield _Delay(region, name_partitions(own_s), max(own_s.values()))
