"""Both ends of a node's links: the listener, and a sender for each address of each peer."""

from collections.abc import Callable
from contextlib import AsyncExitStack
from functools import partial
from typing import NamedTuple

import structlog

from dwcp.node.baselines import make_baselines
from dwcp.node.link_identity import LinkIdentity
from dwcp.node.link_settings import (
    link_shape,
    link_tls,
    session_settings,
    stream_limits,
    stream_settings,
)
from dwcp.node.links import LinkChannels
from dwcp.node.module import Node
from schemas.errors import ConfigError
from streams.erasure.io.ledger import Ledger
from streams.federation.io.senders import PeerSenders
from streams.links.io.capacities import LinkCapacities, ProbeLimits
from streams.links.io.inbound_settings import InboundSettings
from streams.links.io.listener import LinkListener
from streams.links.io.outbound_settings import OutboundSettings, PeerLinks
from streams.links.io.stream_count import LinkSteering, Steered
from streams.links.reach import Unreached
from streams.links.status import ReceiverStatus, SenderStatus
from transport.aio.listening import listening_remedy
from transport.amst.capacity import Capacity
from transport.session.nodes import NamedNode

log = structlog.get_logger(__name__)


class CapacityForecast(NamedTuple):
    """The forecast by which outgoing links steer.

    Attributes:
        of: Returns the forecast for a peer, if there is one.
        learn: Teaches that forecast the rate of a burst or probe, and returns it.
    """

    of: Callable[[str], Capacity | None]
    learn: Callable[[str, float], Capacity | None]


NO_FORECAST = CapacityForecast(lambda _peer: None, lambda _peer, _bytes_s: None)


class OutgoingLinks:
    """The table of a node's links to its peers, and what they can carry.

    It is built empty and early, because moves and forecasts need it, and the links need those.

    Attributes:
        by_peer: The senders of `LinkEnds` fill it, as peers come and go.
    """

    def __init__(self, node: Node, identity: LinkIdentity) -> None:
        link = node.config.link
        self.by_peer: dict[str, PeerLinks] = {}
        probes = ProbeLimits(link.probe_mib_per_day << 20, stream_limits(link).most)
        self.capacities = LinkCapacities(self.by_peer, node.settings, lambda: identity.name, probes)


class LinkPlan(NamedTuple):
    """The parts of a node's links that exist before its `LinkEnds`.

    Attributes:
        erasures: No baseline is trained on records that they may concern.
    """

    identity: LinkIdentity
    outgoing: OutgoingLinks
    forecast: CapacityForecast
    erasures: Ledger


class LinkEnds:
    """Listens for the peers' sessions, and dials theirs. It does not know what sessions carry.

    Data flows from the node that dials to the one that listens, so two regions have a session in
    each direction. A peer that dials in opens the connections of both, and nothing else differs.

    Args:
        node: What all modules share.
        plan: Who we are, and how to steer.
        channels: What each session carries.
        own_nodes: Returns the region's nodes. A caller learns of them, and dials them too.
        on_peers: Told when peers came or went, or got other addresses.

    Attributes:
        steerings: One for each sender; changed in place.
        baselines: The texts that a new session's compression begins with.
    """

    def __init__(
        self,
        node: Node,
        plan: LinkPlan,
        channels: LinkChannels,
        own_nodes: Callable[[], tuple[NamedNode, ...]],
        on_peers: Callable[[], None],
    ) -> None:
        config = node.config
        self._node = node
        self._plan = plan
        self._channels = channels
        self._on_peers = on_peers
        self._limits = session_settings(config.link, config.hde)
        self._peer_states: set[tuple[str, str]] = set()
        self.tls = link_tls(config)
        self.steerings: list[LinkSteering] = []
        self.senders = PeerSenders(
            node.peers,
            node.settings,
            link_shape(config.link),
            self._make_sender,
            self._follow_peers,
            links=plan.outgoing.by_peer,
            on_gone=self._forget_steering,
        )
        self.baselines = make_baselines(node, self.senders.senders, plan.erasures)
        self.listener = LinkListener(
            InboundSettings(
                plan.identity.current,
                self._limits,
                channels.inbound,
                self.tls,
                self.baselines.on_baseline,
                find=self.baselines.directory.find,
                nodes=own_nodes,
            )
        )

    async def listen(self, stack: AsyncExitStack) -> None:
        """Open the link's port, if the node has one; `stack` closes it. Raises `ConfigError`."""
        config = self._node.config
        if config.is_linked:
            try:
                await self.listener.start(config.link.listen)
            except OSError as error:
                remedy = listening_remedy(error)
                raise ConfigError("link.listen", config.link.listen, remedy) from error
        else:
            log.info(
                "link.closed",
                text="not listening: links are off, or neither peers nor link.listen is set",
            )
        stack.push_async_callback(self.listener.stop)

    def rename(self, name: str) -> None:
        """Go by another name in handshakes and in the links' samples."""
        self._plan.identity.rename(name)
        for steering in self.steerings:
            steering.node = name

    def outgoing(self) -> list[SenderStatus]:
        """Return the status of each sender."""
        return [sender.status for sender in self.senders.senders]

    def incoming(self) -> list[ReceiverStatus]:
        """Return the status of each node that has called, also if it is gone."""
        return list(self.listener.status.values())

    def unreached(self, held: frozenset[int]) -> list[Unreached]:
        """Return the peers' nodes and the `held` partitions that lack a session, either way."""
        rows = list(self.senders.unreached(held))
        for peer in sorted(self.senders.links):
            rows += self.listener.unreached(peer)
        return rows

    def _make_sender(self, peer: str, address: str, links: PeerLinks) -> OutboundSettings:
        node, config = self._node, self._node.config
        identity, forecast = self._plan.identity, self._plan.forecast
        limits = stream_limits(config.link)
        steered = Steered(config.region, identity.name, peer, node.log, limits, forecast.of)
        steering = LinkSteering(steered)
        self.steerings.append(steering)
        status = SenderStatus(peer, address)
        status.control.learn = partial(forecast.learn, peer)
        return OutboundSettings(
            identity.current,
            self._limits,
            self._channels.outbound,
            status,
            self.tls,
            stream_settings(config.link),
            links,
            moves=node.rebalances,
            steer=steering.run,
            baseline=self.baselines.baseline,
            callers=self.listener.callers,
            adopt=self.listener.adopt,
        )

    def _forget_steering(self, sender: OutboundSettings) -> None:
        if sender.status.is_learned:
            self.steerings[:] = [kept for kept in self.steerings if kept.run != sender.steer]

    def _follow_peers(self) -> None:
        """End the sessions from regions that came or went; a new address concerns none.

        One that came must send the directory again, since it was not believed before.
        """
        states = {(name, peer.state) for name, peer in self._node.peers.known.items()}
        for region, _ in sorted(states ^ self._peer_states):
            self.listener.end_from(region, "the region joined or left")
        self._peer_states = states
        self._on_peers()
