"""The module that links a node with other regions, and exchanges state with them.

================  =====================================================================
part              job
================  =====================================================================
`LinkIdentity`    says in each handshake who the node is, and which Kafka it uses
`LinkEnds`        listens, and dials each peer
`Exchange`        holds what all sessions of state share
`Fallbacks`       reads a peer's Kafka directly while its link is down
`FirstLink`       keeps the node unready while a peer knows its region by another Kafka
`LinkReport`      describes them for status and health
================  =====================================================================
"""

from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack
from dataclasses import replace
from functools import partial

from connectors.supervisor import in_module, supervised
from dwcp.node.baselines import add_baselines
from dwcp.node.fallbacks import Fallbacks
from dwcp.node.first_link import FirstLink
from dwcp.node.health.outages import Silence
from dwcp.node.link_ends import LinkEnds, LinkPlan
from dwcp.node.link_report import LinkReport
from dwcp.node.links import exchange_settings, link_channels, obstacle, rule_problems
from dwcp.node.module import Json, Module, Node, Server
from dwcp.node.modules.state import StateModule
from streams import topics
from streams.links.addresses import named_node
from streams.mirror.mirror import Mirror
from streams.monitoring.outages import Standby
from streams.monitoring.problems import Problem
from streams.move.mover import Mover
from streams.ownership.assignment import MERGE_RULES_2, Assignment, Member
from streams.state.admin.verifying import compare_all
from streams.state.gossip.exchange import Exchange
from streams.state.gossip.peer_kafkas import PeerKafkas
from streams.state.gossip.remote import RemoteState
from streams.state.gossip.status import origin_routes, transfer_warnings
from streams.state.reads.synchronising import EntitySync
from streams.web import federation, shaping
from streams.web.console import Sources
from streams.web.state.regions import add_region_routes
from streams.worker.app import follow_assignment, members
from transport.session.nodes import NamedNode


class LinksModule(Module):
    """Builds a node's links and its exchange of state, starts them, and serves their routes.

    A session's handshake settles who the node is, which partitions it holds and what its peer may
    have. So when one of these changes, the module ends the sessions, and they begin anew. For
    example, an operator restricts `patients`: the node publishes the rule and ends its sessions,
    and the next ones withhold that key-space.

    The port opens before the Faust app starts and closes after it stops, so no peer is refused
    while the node joins or leaves its group.

    Args:
        node: What all modules share.
        state: Holds the partitions whose logs are exchanged.
        plan: Who the node is on its links, and how they steer.
        mover: Sends and takes disk images and guests on the same sessions.
        mirror: Sends and takes topics on them; None if it is off.

    Attributes:
        regions: Those that are linked, ours first; changed in place.
        exchange: What all sessions of state share.
        ends: The listener and the senders.
        reporter: Describes all of them for status and health.
    """

    health_name = "links"
    topics = (topics.LINKS, topics.BASELINES)

    def __init__(
        self, node: Node, state: StateModule, plan: LinkPlan, mover: Mover, mirror: Mirror | None
    ) -> None:
        config = node.config
        self._node = node
        self._state = state
        self._identity = plan.identity
        self._group: Callable[[], tuple[Member, ...]] = tuple  # empty until there is a Faust app
        self.regions = [config.region]
        self.capacities = plan.outgoing.capacities

        # State, and the sessions that carry it beside the other features
        self.exchange = exchange = Exchange(
            exchange_settings(config),
            node.membership,
            state.partitions,
            node.log,
            state.peer_digests,
            self._end_inbound,
        )
        self._remote = RemoteState(exchange, exchange.verifier)
        self._kafkas = kafkas = PeerKafkas(exchange, node.settings)
        channels = link_channels(exchange, kafkas, mover, mirror)
        self.ends = ends = LinkEnds(node, plan, channels, self._own_nodes, self._on_peers)
        self.senders = ends.senders
        self._fallbacks = Fallbacks(config, exchange, mirror)
        self.reporter = LinkReport(config, self.regions, ends, exchange, self._fallbacks, kafkas)

        # What keeps a new region from being ready until its peers have had their say
        self._first_link = FirstLink(
            exchange,
            node.settings,
            ends.senders,
            self._members,
            ends.incoming,
            has_state=config.state.enabled,
        )

        # Sessions begin anew when partitions move, and a read that waits too long is told why
        state.followers.append(partial(exchange.restart, "partitions moved"))
        state.view.progress.explain_with(partial(obstacle, exchange, state.transactions))

    # The node's life, in order

    async def load(self) -> None:
        """Learn who the peers are, and the directory of regions."""
        config = self._node.config
        await self.senders.load()
        self.reporter.note_start()
        await self.exchange.load()
        if config.is_linked:
            await self._first_link.load()
        self._node.membership.residency.listeners.append(self._on_restrictions)
        await self._identity.load()

    async def start(self, stack: AsyncExitStack) -> None:
        """Listen, and start the fallbacks to the peers' Kafka, which also run the exchange."""
        await self.ends.listen(stack)
        await stack.enter_async_context(self._fallbacks.running())

    def routes(self, server: Server) -> None:
        """Add the HTTP operations that span regions, and the tasks that dial the peers."""
        self._group = partial(members, server.app)
        self._add_tasks(server)
        self._add_operations(server)

    def add_sources(self, sources: Sources) -> Sources:
        """See `Module`."""
        return replace(sources, digests=self.exchange.digests.peers, steerings=self.ends.steerings)

    def announce(self, member: Member) -> Member:
        """See `Module`."""
        return self._identity.with_link_role(member)

    @property
    def is_ready(self) -> bool:
        """Whether no peer doubts our Kafka."""
        return self._first_link.is_ready

    # Status and health

    def status(self) -> Json:
        """See `Module`."""
        return {
            **self.reporter.status(),
            "lag": self._state.transactions.with_hidden(self.exchange.digests.lag()),
        }

    def problems(self) -> Iterator[Problem]:
        """See `Module`."""
        node, routes = self._node, origin_routes(self.exchange)
        yield from self.reporter.link_problems(routes)
        yield from self.reporter.differences()
        yield from self._first_link.problems(node.client["bootstrap_servers"])
        yield from rule_problems(node.config, node.membership)
        yield from transfer_warnings(self.exchange, routes)
        yield from self.reporter.lasting_problems()

    def silences(self) -> list[Silence]:
        """See `Module`."""
        return self.reporter.silences()

    def standby_for(self, region: str) -> Standby:
        """See `Module`."""
        return self.reporter.standby_for(region)

    # Changes that end sessions

    def rename(self, name: str) -> None:
        """See `Module`. All sessions begin anew under that name."""
        self.ends.rename(name)
        self._end_sessions("the node goes by another name")

    def _on_kafka_recreated(self) -> None:
        """Sessions under the old id would keep the region's other nodes out."""
        self._end_sessions(f"{topics.STATE} was recreated")

    def _on_restrictions(self) -> None:
        self.exchange.follow_restrictions()  # it publishes them, and ends the inbound sessions
        self._end_outbound()

    def _on_peers(self) -> None:
        """`LinkEnds` has ended the sessions of the regions that came or went."""
        self.regions[1:] = sorted(self._node.peers.linked)
        self.exchange.wake()

    def _end_sessions(self, reason: str) -> None:
        self._end_outbound()
        self.exchange.restart(reason)

    def _end_outbound(self) -> None:
        """Every sender dials anew at this signal. It is local, and starts no rebalance."""
        self._node.rebalances.happened()

    def _end_inbound(self, reason: str) -> None:
        self.ends.listener.end_all(reason)

    # Wiring

    def _add_tasks(self, server: Server) -> None:
        app = server.app
        app.task(supervised(self.senders.run))
        app.task(supervised(self.reporter.keep_measuring))
        app.task(supervised(partial(self._identity.follow, self._on_kafka_recreated)))
        app.task(supervised(self._first_link.run))
        follow_assignment(app, self._declare_merge_rules)
        with in_module("encoding"):
            add_baselines(self._node, server, self.ends.baselines)

    def _add_operations(self, server: Server) -> None:
        node, exchange, web = self._node, self.exchange, server.web
        shaping.add_routes(web, self.senders.links, self.ends.steerings, self.capacities)
        view, status = exchange.view, server.status
        sync = EntitySync(view, node.log, exchange.digests, node.peers, self._remote, status)
        compare = partial(compare_all, exchange.verifier, self._remote)
        add_region_routes(web, view, server.forwarder, sync, compare, status)
        checks = federation.JoinChecks(
            node.levels, self._kafkas, node.config.is_linked, is_encrypted=self.ends.tls is not None
        )
        federation.add_routes(web, self.senders, exchange, checks)

    def _declare_merge_rules(self, assignment: Assignment) -> None:
        """Say what a sibling of 0.8.0 says, or each would write the region's entry without end."""
        if assignment != Assignment(frozenset()):  # the group has formed
            merge_rules = 2 if MERGE_RULES_2 in assignment.capabilities else 1
            self._node.membership.declare_merge_rules(merge_rules)

    def _members(self) -> tuple[Member, ...]:
        return self._group()

    def _own_nodes(self) -> tuple[NamedNode, ...]:
        return tuple(named_node(self._node.config.region, member) for member in self._members())
