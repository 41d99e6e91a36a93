"""What a sender needs, and what the senders of one peer's addresses share."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

from schemas.addresses import DIALS_IN
from streams.links.addresses import own_addresses
from streams.links.channel import OutboundFactory
from streams.links.io.callers import CallerFinder, Callers
from streams.links.reach import Reached
from streams.links.shaping import Shape
from streams.links.status import SenderStatus
from streams.ownership.io.rebalance_signal import RebalanceSignal
from transport.aio.node_finder import NodeFinder, PeerAddress
from transport.aio.shared_pacer import SharedPacer
from transport.aio.stream_pool import StreamPool, StreamSettings
from transport.aio.tls import LinkTls
from transport.aio.wire import Wire
from transport.session.events import Identity, LinkSettings
from transport.session.nodes import NODES_MAX, NamedNode


class LinkSession(Protocol):
    """One session of a sender, for whoever steers it.

    Attributes:
        keeper: Its data streams; `keeper.streams` has their sockets, counters and queues.
        status: Peer, address, and what comes of it.
        ended: Set when the session is over.
        reached: The peer's node, and the partitions that we share with it.
        nodes: Of the peer's region, as that node last named them.
    """

    keeper: StreamPool
    status: SenderStatus
    ended: asyncio.Event
    reached: Reached
    nodes: tuple[NamedNode, ...]

    @property
    def is_needed(self) -> bool:
        """Whether a reconnect could fail some work."""
        ...

    def stop(self, text: str) -> bool:
        """End in order, and tell the peer why; False if it was never open."""
        ...

    def offer_baseline(self) -> None:
        """Ship `PeerLinks.baseline`, unless this session does so."""
        ...


class PeerLinks:
    """All sessions with the nodes of one peer.

    Args:
        shape: What they keep to, all together.

    Attributes:
        shape: As it is now.
        pacer: Holds all sessions together to its rate.
        sessions: Those that are open.
        opening: Held while a session is opened: two addresses may lead to the same node, and a
            second session with it would end the first.
        opened_count: Sessions opened so far.
        baseline: Name and record of one that the peer should get; None: it has the newest.
        taken: Name of the newest baseline that the peer has; 0: none.
        listed: The addresses that the operator gave.
        nodes: All that the open sessions name; without any, those that were named last.
        finders: By address.
        on_change: Told when sessions or nodes have changed.
    """

    def __init__(self, shape: Shape | None = None) -> None:
        self.shape = shape or Shape()
        self.pacer = SharedPacer()
        self.opening = asyncio.Lock()
        self.opened_count = 0
        self.baseline: tuple[int, bytes] | None = None
        self.taken = 0
        self.sessions: list[LinkSession] = []
        self.listed: tuple[str, ...] = ()
        self.nodes: tuple[NamedNode, ...] = ()
        self.finders: dict[str, PeerAddress] = {}
        self.on_change: Callable[[], None] = lambda: None

    @property
    def dials_in(self) -> bool:
        """Whether the peer opens all connections. Then no address that it names is dialled."""
        return DIALS_IN in self.listed

    @property
    def balanced(self) -> list[str]:
        """The listed addresses that have led to more than one node."""
        finders = filter(None, map(self.finders.get, self.listed))
        return [finder.address for finder in finders if finder.is_balanced]

    def sessions_with(self, node_id: str) -> list[LinkSession]:
        """Return the sessions with a node."""
        return [session for session in self.sessions if session.reached.node_id == node_id]

    def addresses_of(self, node_id: str) -> list[str]:
        """Return where a named node may be, the most likely first."""
        if self.dials_in:
            return [DIALS_IN]
        own = (
            address
            for node in self.nodes
            if node.node_id == node_id
            for address in own_addresses(node, self.nodes, self.listed)
        )
        return list(dict.fromkeys((*self.balanced, *own, *self.listed)))

    def gather_nodes(self) -> None:
        """Follow what the sessions name. A node that its group has dropped may not know it yet."""
        named = {
            (node.name, node.node_id): node for session in self.sessions for node in session.nodes
        }
        nodes = tuple(named[key] for key in sorted(named)[:NODES_MAX])
        if nodes and nodes != self.nodes:
            self.nodes = nodes
            for address in self.finders.keys() - set(self.listed):
                del self.finders[address]
        self.on_change()

    def add(self, shipping: LinkSession) -> None:
        """Note a session that is open."""
        self.sessions.append(shipping)
        self.opened_count += 1
        self.keep_to(self.shape)
        self.gather_nodes()

    def remove(self, shipping: LinkSession) -> None:
        """Forget a session."""
        if shipping in self.sessions:
            self.sessions.remove(shipping)
            self.gather_nodes()

    def keep_to(self, shape: Shape) -> None:
        """Hold the sessions together to the rate, and give their classes their shares."""
        if shape.bytes_per_s != self.shape.bytes_per_s:
            for session in self.sessions:
                session.status.control.forget_limit()
        self.shape = shape
        for shipping in self.sessions:
            streams = shipping.keeper.streams
            streams.set_pacing(shape.bytes_per_s)
            shipping.status.control.limit_bytes_s = streams.bytes_per_s
            streams.set_shares(shape.shares)

    def offer_baseline(self, name: int, record: bytes) -> None:
        """Let the peer have a baseline, now or when a session opens."""
        self.baseline = name, record
        for shipping in self.sessions:
            shipping.offer_baseline()

    def note_taken(self, name: int) -> None:
        """The peer has a baseline."""
        self.taken = name
        if self.baseline is not None and self.baseline[0] == name:
            self.baseline = None

    async def join(self, path: str, node_id: str) -> LinkSession | None:
        """Make an address one more path of a session; None when it leads to another node.

        Raises:
            LinkError: Nobody answers there.
        """
        for shipping in self.sessions_with(node_id):
            if not shipping.ended.is_set() and await shipping.keeper.join(path):
                return shipping
        return None


@dataclass(frozen=True, slots=True, eq=False)
class OutboundSettings:
    """What a sender needs.

    Attributes:
        identity: Who we are at the moment: a new session may hold other partitions.
        settings: Limits and timers.
        channels: Make the features' channels for each session.
        status: Peer, address, and what comes of it.
        tls: How to encrypt; None: plain.
        streams: What the data streams should be.
        links: Sessions with this peer's nodes; shared by the senders of all its addresses.
        moves: Moves of our partitions: each ends the session, the next one names what we hold.
        steer: Run beside every session, to steer its data streams.
        baseline: What the peer holds by name, to begin a flow with.
        callers: Give us the connections to a peer that dials in.
        adopt: Serves a connection that we have dialled because the peer cannot dial us.
    """

    identity: Callable[[], Identity]
    settings: LinkSettings
    channels: Sequence[OutboundFactory]
    status: SenderStatus
    tls: LinkTls | None = None
    streams: StreamSettings = field(default_factory=StreamSettings)
    links: PeerLinks = field(default_factory=PeerLinks)
    moves: RebalanceSignal = field(default_factory=RebalanceSignal)
    steer: Callable[[LinkSession], Coroutine[Any, Any, None]] | None = None
    baseline: Callable[["OutboundSettings"], bytes] = lambda _: b""
    callers: Callers | None = None
    adopt: Callable[[Wire], None] = Wire.close

    def finder(self, address: str) -> PeerAddress:
        """Return what finds the peer's nodes at an address, for all of its senders."""
        peer, timeout_s = self.status.peer, self.streams.connect_ms / 1_000
        finder: PeerAddress
        if address == DIALS_IN:
            assert self.callers is not None, "only a listener has callers"
            finder = CallerFinder(self.callers, peer, timeout_s)
        else:
            finder = NodeFinder(address, peer, self.tls, timeout_s)
        return self.links.finders.setdefault(address, finder)
