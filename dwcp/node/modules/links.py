"""The module that links a node with other regions, and exchanges state with them."""

import time
from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack
from functools import partial
from typing import Final

import structlog

from connectors.retries import Retries
from connectors.supervisor import in_module, supervised
from connectors.timing import wall_ms
from dwcp.node.baselines import add_baselines, make_baselines
from dwcp.node.fallbacks import Fallbacks
from dwcp.node.first_link import FirstLink
from dwcp.node.health.arrival import StateArrival
from dwcp.node.health.certificates import link_certificate_problems
from dwcp.node.health.links import link_problems, link_severity, problems_without_links
from dwcp.node.health.outages import Silence, Silences, ago
from dwcp.node.health.reach import ReachHealth
from dwcp.node.link_settings import (
    link_shape,
    link_tls,
    session_settings,
    stream_limits,
    stream_settings,
)
from dwcp.node.links import departures, exchange_settings, link_channels, obstacle, rule_problems
from dwcp.node.module import Json, Module, Node, Server
from dwcp.node.modules.state import StateModule
from schemas.errors import ConfigError
from schemas.registry import Record
from streams import topics
from streams.erasure.io.ledger import Ledger
from streams.federation.io.senders import PeerSenders
from streams.federation.problems import member_problems
from streams.links.addresses import announced_address, named_node
from streams.links.io.capacities import LinkCapacities, ProbeLimits
from streams.links.io.inbound_settings import InboundSettings
from streams.links.io.listener import LinkListener
from streams.links.io.outbound_settings import OutboundSettings, PeerLinks
from streams.links.io.stream_count import LinkSteering, Steered
from streams.links.reach import Unreached
from streams.links.status import ReceiverStatus, SenderStatus
from streams.mirror.mirror import Mirror
from streams.monitoring.ages import MEASURE_S
from streams.monitoring.outages import Standby
from streams.monitoring.problems import Problem, ProblemKind, Severity
from streams.move.mover import Mover
from streams.ownership.assignment import LINK, Member
from streams.state.admin.verifying import compare_all
from streams.state.crdt.coverage import Vector
from streams.state.gossip.exchange import Exchange
from streams.state.gossip.peer_kafkas import PeerKafkas
from streams.state.gossip.remote import RemoteState
from streams.state.gossip.rules_switch import RulesSwitch
from streams.state.gossip.status import (
    directory_json,
    origin_routes,
    origins_json,
    transfer_warnings,
)
from streams.state.reads.synchronising import EntitySync
from streams.state.repair.digests import Gossip
from streams.state.repair.verifier import Verifier
from streams.web import federation, shaping
from streams.web.api.state_writes import WRITE_ENTITIES
from streams.web.server.dispatcher import dispatcher_of
from streams.web.state.regions import add_region_routes
from streams.worker.app import follow_assignment, members
from transport.aio.listening import listening_remedy
from transport.amst.capacity import Capacity
from transport.session.events import Identity
from transport.session.handshake import OUTDATED
from transport.session.nodes import NamedNode

log = structlog.get_logger(__name__)

KAFKA_ID_S: Final = 30.0  # between questions whether `dwcp.state` was recreated


class LinksModule(Module):
    """It listens before the Faust app starts and after it stops, so that no peer is refused.

    Attributes:
        regions: Those that are linked, ours first; changed in place.
        forecast: Returns the forecast for a peer, if there is one; set it before `load`.
        learn: Teaches that forecast the rate of a burst or probe, and returns it; likewise.
        capacities: What the links can carry.
    """

    health_name = "links"
    topics = (topics.LINKS, topics.BASELINES)

    def __init__(
        self, node: Node, state: StateModule, mover: Mover, mirror: Mirror | None, erasures: Ledger
    ) -> None:
        config, view = node.config, state.view
        self.regions = [config.region]
        self.forecast: Callable[[str], Capacity | None] = lambda _: None
        self.learn: Callable[[str, float], Capacity | None] = lambda _peer, _bytes_s: None
        self._node = node
        self._name = config.node_name
        self._state = state
        self._peer_states: set[tuple[str, str]] = set()
        self._steerings: list[LinkSteering] = []
        self._members: Callable[[], tuple[Member, ...]] = tuple
        member = self.announce(Member(config.node_name, config.web_url, frozenset()))
        self._node_id = named_node(config.region, member).node_id
        self._gossip = Gossip(view.store)
        self._limits = session_settings(config.link, config.hde)
        self._verifier = Verifier(view, config.state.verify_interval_s)
        self._tls = link_tls(config)
        self.senders = PeerSenders(
            node.peers, node.settings, link_shape(config.link), self._make_sender, self._on_peers
        )
        self.senders.on_gone = self._forget_steering
        probes = ProbeLimits(config.link.probe_mib_per_day << 20, stream_limits(config.link).most)
        self.capacities = LinkCapacities(
            self.senders.links, node.settings, lambda: self._name, probes
        )
        mover.ask_capacity = self.capacities.ask
        self.exchange = exchange = Exchange(
            exchange_settings(config, node.restrictions),
            node.peers,
            state.partitions,
            node.log,
            self._gossip.digest,
            self._hear,
        )
        self._baselines = make_baselines(node, self.senders.senders, erasures)
        view.progress.explain_with(partial(obstacle, exchange, state.transactions))
        view.neighbour_vectors = self._neighbour_vectors
        self._gossip.is_refilling = exchange.leftovers.is_refilling
        self._verifier.has_other_history = exchange.must_not_compare
        self._verifier.unrefilled = exchange.leftovers.unrefilled
        self._verifier.is_shared = lambda: exchange.settings.is_replicated
        self._verifier.lease = exchange.tunnels.lease = exchange.settings.lease
        state.on_moved = partial(exchange.restart, "partitions moved")
        if state.encryption is not None:
            state.encryption.evicted = exchange.evicted
        if mirror is not None:
            mirror.federation = exchange.residencies
            mirror.status.departures = partial(departures, exchange)
        self._switch = RulesSwitch(exchange, config.state.chosen_rules, self._outdated_peers)
        self._remote = RemoteState(exchange, self._verifier)
        self._kafka_id = ""
        kafkas = PeerKafkas(exchange, node.settings, self.senders.links)
        self._channels = link_channels(exchange, kafkas, self._verifier, mover, mirror)
        self._listener = LinkListener(
            InboundSettings(
                self._identity,
                self._limits,
                self._channels.inbound,
                self._tls,
                self._baselines.on_baseline,
                find=self._baselines.directory.find,
                nodes=self._nodes,
            )
        )
        exchange.reconnect = self._listener.end_all
        self._fallbacks = Fallbacks(config, exchange, mirror)
        self._arrival = StateArrival(exchange, self._gossip.peers, self._outgoing)
        self._reach = ReachHealth(config.region)
        self._silences = Silences()
        self._first_link = FirstLink(
            exchange,
            node.settings,
            self.senders,
            self._group,
            self._listener.status.values,
            has_state=config.state.enabled,
        )

    async def load(self) -> None:
        """Learn who the peers are, the directory of regions, and whether our log is new."""
        await self.senders.load()
        await self.exchange.load()
        if self._node.config.is_linked:
            await self._first_link.load()
        self._node.restrictions.residency.listeners.append(self._on_restrictions)
        await Retries("links.kafka_id_unknown").until_done(self._read_kafka_id)
        if self._node.config.state.enabled:
            await self._switch.load()

    async def start(self, stack: AsyncExitStack) -> None:
        """See `Module`."""
        await self._listen()
        stack.push_async_callback(self._listener.stop)
        await stack.enter_async_context(self._fallbacks.running())

    def routes(self, server: Server) -> None:
        """See `Module`."""
        node, view, forwarder = self._node, self._state.view, server.forwarder
        self._members = partial(members, server.app)
        server.app.task(supervised(self.senders.run))
        server.app.task(supervised(self._keep_measuring))
        server.app.task(supervised(self._follow_kafka_id))
        server.app.task(supervised(self._first_link.run))
        follow_assignment(server.app, self._switch.assign)
        with in_module("state"):
            server.app.task(supervised(self._switch.run))
        if self._switch.is_beginning:
            dispatcher_of(server.web).preludes[WRITE_ENTITIES] = self._hold_first_writes
        with in_module("encoding"):
            add_baselines(node, server, self._baselines)
        shaping.add_routes(server.web, self.senders.links, self._steerings, self.capacities)
        status = server.console.status
        sync = EntitySync(view, node.log, self._gossip, node.peers, self._remote, status)
        compare = partial(compare_all, self._verifier, self._remote)
        add_region_routes(server.web, view, forwarder, sync, compare, status)
        federation.add_routes(
            server.web, self.senders, self.exchange, can_link=node.config.is_linked
        )
        server.console.evicted = self.exchange.evicted
        server.console.digests = self._gossip.peers
        server.console.steerings = self._steerings

    @property
    def is_ready(self) -> bool:
        """See `Module`."""
        return self._first_link.is_ready and not self._switch.is_beginning

    def announce(self, member: Member) -> Member:
        """See `Module`."""
        config = self._node.config
        if not config.is_linked:
            return member
        address = announced_address(config.link.listen, config.web_url)
        return member._replace(roles=member.roles | {LINK + address})

    def rename(self, name: str) -> None:
        """See `Module`. All sessions begin anew under that name."""
        self._name = name
        for steering in self._steerings:
            steering.node = name
        self._node.rebalances.happened()
        self.exchange.restart("the node goes by another name")

    def status(self) -> Json:
        """See `Module`."""
        return {
            "contradictions": dict(self._gossip.contradictions),
            "repaired": self._verifier.repaired,
            "lag": self._state.transactions.with_hidden(self._gossip.lag()),
            "encryption": {
                "is_plain": self._node.config.link.plain,
                "tls": self._tls and self._tls.to_json(),
            },
            "refused_connections": dict(self._listener.refused),
            "baselines": self._baselines.to_json(),
            "taking_state": self.exchange.transfers.to_json(),
            "giving_state": [progress.to_json() for progress in self.exchange.transfers.giving()],
            "links_out": [sender.status.to_json() for sender in self.senders.senders],
            "unreached": [unreached.to_json() for unreached in self.unreached()],
            "former_links": self.senders.former.to_json(),
            "origins": origins_json(self.exchange),
            "merge_rules": self._switch.to_json(),
            "fallbacks": self._fallbacks.to_json(),
            "links_in": [link.to_json() for _, link in sorted(self._listener.status.items())],
        }

    def unreached(self) -> list[Unreached]:
        """Return the partitions and nodes that have no session now, in both directions."""
        rows = list(self.senders.unreached(frozenset(self._state.partitions.announced)))
        for peer in sorted(self.senders.links):
            rows += self._listener.unreached(peer)
        return rows

    def problems(self) -> Iterator[Problem]:
        """See `Module`."""
        exchange, outgoing = self.exchange, self._outgoing()
        routes = origin_routes(exchange)
        if not self._node.config.link.enabled:  # then the problems of `links` are not shown
            yield from problems_without_links(routes, self._node.config.fallback.kafka)
        paths = exchange.directory.paths_from(exchange.region, frozenset())
        first_hops = {origin: path[0] for origin, path in paths.items()}
        yield from link_problems(outgoing, self._listener.status.values(), routes, first_hops)
        yield from self._fallbacks.problems(link_severity(outgoing))
        neighbours = {name: entry.neighbours for name, entry in exchange.directory.entries.items()}
        yield from member_problems(exchange.peers, exchange.linked, exchange.relays(), neighbours)
        if self._tls is not None:
            yield from link_certificate_problems(self._tls)
        for peer in self._gossip.contradictions:
            cause = f"state differs from that of {peer}"
            yield Problem("state", ProblemKind.STATE_DIFFERED, Severity.DEGRADED, cause)
        if repaired := self._verifier.repaired:  # digests of busy partitions are never comparable
            cause = f"entities differed from a peer's (repaired: {repaired:,}): see the log"
            yield Problem("state", ProblemKind.STATE_DIFFERED, Severity.DEGRADED, cause)
        yield from self._switch.problems()
        yield from self._first_link.problems(self._node.client["bootstrap_servers"])
        yield from rule_problems(self._node.config, exchange)
        yield from transfer_warnings(exchange, routes)
        yield from self._lasting_problems()

    def silences(self) -> list[Silence]:
        """See `Module`. A peer that refuses us, or that we refuse, is alive."""
        links: list[SenderStatus | ReceiverStatus]
        links = [*self._outgoing(), *self._listener.status.values()]
        refusing = {link.peer for link in links if link.state == "refused"}
        return self._silences.of(self.regions[1:], self.unreachable() - refusing, wall_ms())

    def standby_for(self, region: str) -> Standby:
        """See `Module`."""
        view = self._state.view
        if region not in view.regions or not view.store.partitions:
            return Standby()
        age_s = view.staleness.by_region(view.store.partitions, [region]).get(region)
        return Standby(state_until_ms=ago(age_s, wall_ms()))

    def unreachable(self) -> set[str]:
        """Return the peers with no link in either direction, and no route through others."""
        links = (sender.status for sender in self.senders.senders)
        answering = {link.peer for link in links if link.state == "up"}
        routed = {row["region"] for row in directory_json(self.exchange) if row["has_route"]}
        return set(self.regions[1:]).difference(answering, self.exchange.linked, routed)

    async def _hold_first_writes(self) -> None:
        """A writer that does not wait for readiness must not meet rules 1 either."""
        if self._switch.is_beginning:
            await self._switch.begun()

    async def _listen(self) -> None:
        config = self._node.config
        if not config.is_linked:
            log.info(
                "link.closed",
                text="not listening: links are off, or neither peers nor link.listen is set",
            )
            return
        try:
            await self._listener.start(config.link.listen)
        except OSError as error:
            remedy = listening_remedy(error)
            raise ConfigError("link.listen", config.link.listen, remedy) from error

    async def _keep_measuring(self) -> None:
        """Keep ages and durations current, also while nobody asks for the status."""

        async def measure() -> None:
            self._lasting_problems()
            self.silences()

        await Retries("links.not_measured", on=Exception).repeat(measure, MEASURE_S)

    async def _read_kafka_id(self) -> None:
        """Ask Kafka only without partitions: their recovery learns of a recreated topic too."""
        partitions = self._state.partitions
        if partitions.active:
            self._kafka_id = partitions.log_id
            return
        kafka_id = (await self._node.log.topic_ids([topics.STATE]))[topics.STATE]
        previous, self._kafka_id = self._kafka_id, kafka_id
        if previous and previous != kafka_id:  # sessions with the old id would keep others out
            self._node.rebalances.happened()
            self.exchange.restart(f"{topics.STATE} was recreated")

    async def _follow_kafka_id(self) -> None:
        retries = Retries("links.kafka_id_unknown", is_optional=True)
        await retries.repeat(self._read_kafka_id, KAFKA_ID_S, waits_first=True)

    def _lasting_problems(self) -> list[Problem]:
        now_s, exchange = time.monotonic(), self.exchange
        replicating = exchange.view.regions
        if not exchange.settings.is_replicated:
            replicating -= {exchange.region}
        return [
            *self._reach.gap_problems(self.unreached(), replicating, now_s),
            *self._reach.address_problems(self._outgoing(), now_s),
            *self._arrival.problems(),
        ]

    def _outdated_peers(self) -> set[str]:
        links: list[SenderStatus | ReceiverStatus] = [*self._outgoing()]
        dialled = {link.peer for link in links if link.state in ("up", "path")}
        # A caller's row outlives its node, so it counts only while we cannot ask ourselves.
        links += (link for link in self._listener.status.values() if link.peer not in dialled)
        return {link.peer for link in links if link.state == "refused" and link.refusal == OUTDATED}

    def _outgoing(self) -> list[SenderStatus]:
        return [sender.status for sender in self.senders.senders]

    def _make_sender(self, peer: str, address: str, links: PeerLinks) -> OutboundSettings:
        node, config = self._node, self._node.config
        limits = stream_limits(config.link)
        steered = Steered(config.region, self._name, peer, node.log, limits, self.forecast)
        self._steerings.append(steering := LinkSteering(steered))
        status = SenderStatus(peer, address)
        status.control.learn = partial(self.learn, peer)
        return OutboundSettings(
            self._identity,
            self._limits,
            self._channels.outbound,
            status,
            self._tls,
            stream_settings(config.link),
            links,
            moves=node.rebalances,
            steer=steering.run,
            baseline=self._baselines.baseline,
        )

    def _forget_steering(self, sender: OutboundSettings) -> None:
        if sender.status.is_learned:
            self._steerings[:] = [kept for kept in self._steerings if kept.run != sender.steer]

    def _group(self) -> tuple[Member, ...]:
        return self._members()

    def _nodes(self) -> tuple[NamedNode, ...]:
        return tuple(named_node(self._node.config.region, member) for member in self._members())

    def _identity(self) -> Identity:
        config, partitions = self._node.config, self._state.partitions
        return Identity(
            config.cluster,
            config.region,
            self._name,
            config.shared_hash,
            config.state.partition_count,
            partitions=tuple(sorted(partitions.announced)),
            left=self._node.peers.left,
            listed=self._node.peers.listed,
            log_id=partitions.log_id,
            node_id=self._node_id,
            kafka_id=partitions.log_id if partitions.active else self._kafka_id,
        )

    def _on_peers(self) -> None:
        """End the sessions from regions that came or went; a new address concerns none.

        One that came must send the directory again, since it was not believed before.
        """
        peers = self._node.peers
        states = {(name, peer.state) for name, peer in peers.known.items()}
        for region, _ in sorted(states ^ self._peer_states):
            self._listener.end_from(region, "the region joined or left")
        self._peer_states = states
        self.regions[1:] = sorted(peers.linked)
        self.exchange.wake()

    def _on_restrictions(self) -> None:
        """End all sessions, because each has decided at its start what its peer may have."""
        self.exchange.follow_restrictions()
        self._node.rebalances.happened()

    def _neighbour_vectors(self, partition: int) -> list[Vector]:
        """Return each peer's version vector of a partition.

        A peer that replicates its state gets all such regions' logs, so a missing offset is 0.
        """
        members = self.exchange.view.members
        vectors: list[Vector] = []
        for name in self.exchange.peers.members:
            expected = dict.fromkeys(members if name in members else (), 0)
            vectors.append({**expected, **self._gossip.vector_of(name, partition)})
        return vectors

    def _hear(self, peer: str, record: Record) -> None:
        for contradiction in self._gossip.hear(peer, record):
            log.error("state.contradiction", **contradiction._asdict())
            self._verifier.hurry(peer)
