"""What a node's status and health say about its links, and about the state that they carry."""

import time
from collections.abc import Iterator

from connectors.retries import Retries
from connectors.timing import wall_ms
from dwcp.config.region import RegionConfig
from dwcp.node.fallbacks import Fallbacks
from dwcp.node.health.arrival import StateArrival
from dwcp.node.health.certificates import link_certificate_problems
from dwcp.node.health.links import link_problems, link_severity, problems_without_links
from dwcp.node.health.outages import Silence, Silences, ago
from dwcp.node.health.reach import ReachHealth
from dwcp.node.link_ends import LinkEnds
from dwcp.node.module import Json
from schemas.levels import UNANNOUNCED_LEVEL
from streams.federation.problems import cut_off, member_problems
from streams.links.reach import Unreached
from streams.links.status import ReceiverStatus, SenderStatus
from streams.monitoring.ages import MEASURE_S
from streams.monitoring.outages import Standby
from streams.monitoring.problems import Problem, ProblemKind, Severity
from streams.state.gossip.exchange import Exchange
from streams.state.gossip.peer_kafkas import PeerKafkas
from streams.state.gossip.status import OriginRoute, directory_json, origins_json


class LinkReport:
    """Reads the links and the exchange of state, and changes neither.

    Args:
        regions: Those that are linked, ours first. `LinksModule` changes the list in place.
    """

    def __init__(
        self,
        config: RegionConfig,
        regions: list[str],
        ends: LinkEnds,
        exchange: Exchange,
        fallbacks: Fallbacks,
        kafkas: PeerKafkas,
    ) -> None:
        self._regions = regions
        self._config = config
        self._ends = ends
        self._exchange = exchange
        self._membership = exchange.membership
        self._fallbacks = fallbacks
        self._kafkas = kafkas
        self._is_after_upgrade = False
        self._arrival = StateArrival(exchange, exchange.digests.peers, ends.outgoing)
        self._reach = ReachHealth(config.region)
        self._silences = Silences()

    def note_start(self) -> None:
        """Learn from our stored entry whether the region ran 0.8.0, before we replace it."""
        stored = self._membership.directory.entries.get(self._config.region)
        self._is_after_upgrade = stored is not None and stored.level == UNANNOUNCED_LEVEL

    def status(self) -> Json:
        """Return its keys of `/status`."""
        ends, exchange = self._ends, self._exchange
        return {
            "contradictions": dict(exchange.digests.contradictions),
            "repaired": exchange.verifier.repaired,
            "encryption": {
                "is_plain": self._config.link.plain,
                "tls": ends.tls and ends.tls.to_json(),
            },
            "refused_connections": dict(ends.listener.refused),
            "baselines": ends.baselines.to_json(),
            "taking_state": exchange.transfers.to_json(),
            "giving_state": [progress.to_json() for progress in exchange.transfers.giving()],
            "links_out": [link.to_json() for link in ends.outgoing()],
            "unreached": [unreached.to_json() for unreached in self.unreached()],
            "former_links": ends.senders.former.to_json(),
            "origins": origins_json(exchange),
            "fallbacks": self._fallbacks.to_json(),
            "links_in": [link.to_json() for _, link in sorted(ends.listener.status.items())],
        }

    def link_problems(self, routes: list[OriginRoute]) -> Iterator[Problem]:
        """Yield what is wrong with links, fallbacks, the list of peers and certificates."""
        ends, membership = self._ends, self._membership
        directory, outgoing = membership.directory, ends.outgoing()
        if not self._config.link.enabled:  # then the problems of `links` are not shown
            yield from problems_without_links(routes, self._config.fallback.kafka)
        paths = directory.paths_from(membership.region, frozenset())
        first_hops = {origin: path[0] for origin, path in paths.items()}
        yield from link_problems(outgoing, ends.incoming(), routes, first_hops)
        yield from self._fallbacks.problems(link_severity(outgoing))
        refused = ends.listener.strangers.recent(time.monotonic())
        yield from member_problems(
            membership.peers,
            directory,
            self._exchange.router.relays(),
            refused=refused,
            once_admitted=self._once_admitted(refused),
        )
        if ends.tls is not None:
            yield from link_certificate_problems(ends.tls)

    def _once_admitted(self, refused: set[str]) -> set[str]:
        """Return the regions whose links 0.8.0 admitted, although they were no peers.

        One that we have ever dialled was removed from `peers` on purpose. It counts only if it
        still calls after an upgrade, because its link then worked until now.
        """
        membership = self._membership
        regions = cut_off(membership.region, membership.directory, membership.standings)
        removed = set(filter(self._kafkas.was_dialled, regions))
        if self._is_after_upgrade:
            removed -= refused
        return regions - removed

    def differences(self) -> Iterator[Problem]:
        """Yield the signs that our state has differed from a peer's."""
        for peer in self._exchange.digests.contradictions:
            cause = f"state differs from that of {peer}"
            yield Problem("state", ProblemKind.STATE_DIFFERED, Severity.DEGRADED, cause)
        # Digests of busy partitions are never comparable, so a repair may be the only sign.
        if repaired := self._exchange.verifier.repaired:
            cause = f"entities differed from a peer's (repaired: {repaired:,}): see the log"
            yield Problem("state", ProblemKind.STATE_DIFFERED, Severity.DEGRADED, cause)

    def lasting_problems(self) -> list[Problem]:
        """Return those that count only once they have lasted. Each call measures how long."""
        now_s, replicating = time.monotonic(), self._exchange.view.regions
        if not self._membership.is_replicated:
            replicating -= {self._membership.region}
        return [
            *self._reach.gap_problems(self.unreached(), replicating, now_s),
            *self._reach.address_problems(self._ends.outgoing(), now_s),
            *self._arrival.problems(),
        ]

    async def keep_measuring(self) -> None:
        """Keep ages and durations current, also while nobody asks for the status."""

        async def measure() -> None:
            self.lasting_problems()
            self.silences()

        await Retries("links.not_measured", on=Exception).repeat(measure, MEASURE_S)

    def unreached(self) -> list[Unreached]:
        """Return the partitions and nodes that have no session now, in both directions."""
        return self._ends.unreached(frozenset(self._exchange.partitions.announced))

    def unreachable(self) -> set[str]:
        """Return the peers with no link in either direction, and no route through others."""
        answering = {link.peer for link in self._ends.outgoing() if link.state == "up"}
        routed = {row["region"] for row in directory_json(self._exchange) if row["has_route"]}
        return set(self._regions[1:]).difference(answering, self._membership.callers, routed)

    def silences(self) -> list[Silence]:
        """Return the peers that have fallen silent. One that refuses, or is refused, is alive."""
        links: list[SenderStatus | ReceiverStatus]
        links = [*self._ends.outgoing(), *self._ends.incoming()]
        refusing = {link.peer for link in links if link.state == "refused"}
        return self._silences.of(self._regions[1:], self.unreachable() - refusing, wall_ms())

    def standby_for(self, region: str) -> Standby:
        """Say up to which time we hold a silent region's state."""
        view = self._exchange.view
        if region not in view.regions or not view.store.partitions:
            return Standby()
        age_s = view.staleness.by_region(view.store.partitions, [region]).get(region)
        return Standby(state_until_ms=ago(age_s, wall_ms()))
