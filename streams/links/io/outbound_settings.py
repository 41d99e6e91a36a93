"""What a sender needs, and what the senders of one peer's addresses share."""

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from dataclasses import dataclass, field
from typing import Any, Protocol

from streams.links.channel import OutboundFactory
from streams.links.shaping import Shape
from streams.links.status import SenderStatus
from streams.ownership.io.rebalance_signal import RebalanceSignal
from streams.security.residency import Residency
from transport.aio.stream_pool import StreamPool, StreamSettings
from transport.aio.tls import LinkTls
from transport.session.events import Identity, LinkSettings


class LinkSession(Protocol):
    """One session of a sender, for whoever steers it.

    Attributes:
        keeper: Its data streams; `keeper.streams` has their sockets, counters and queues.
        status: Peer, address, and what comes of it.
        ended: Set when the session is over.
    """

    keeper: StreamPool
    status: SenderStatus
    ended: asyncio.Event

    @property
    def takes_probes(self) -> bool:
        """Whether the peer's release does."""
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
        sessions: Those that are open.
        opening: Held while a session is opened: two addresses may lead to the same node, and a
            second session with it would end the first.
        opened_count: Sessions opened so far.
        baseline: Name and record of one that the peer should get; None: it has the newest.
        taken: Name of the newest baseline that the peer has; 0: none.
    """

    def __init__(self, shape: Shape | None = None) -> None:
        self.shape = shape or Shape()
        self.opening = asyncio.Lock()
        self.opened_count = 0
        self.baseline: tuple[int, bytes] | None = None
        self.taken = 0
        self.sessions: list[LinkSession] = []

    def add(self, shipping: LinkSession) -> None:
        """Note a session that is open."""
        self.sessions.append(shipping)
        self.opened_count += 1
        self.keep_to(self.shape)

    def remove(self, shipping: LinkSession) -> None:
        """Forget a session."""
        if shipping in self.sessions:
            self.sessions.remove(shipping)
            self.keep_to(self.shape)

    def keep_to(self, shape: Shape) -> None:
        """Give each session an equal part of the rate, and its classes their shares."""
        if shape.bytes_per_s != self.shape.bytes_per_s:
            for session in self.sessions:
                session.status.control.forget_limit()
        self.shape = shape
        rate = shape.bytes_per_s
        for shipping in self.sessions:
            streams = shipping.keeper.streams
            streams.set_pacing(rate and rate / len(self.sessions))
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

    async def join(self, path: str) -> LinkSession | None:
        """Make an address one more path of a session; None when it leads to another node.

        Raises:
            LinkError: Nobody answers there.
        """
        for shipping in list(self.sessions):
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
        residency: What a baseline must not contain.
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
    residency: Residency = field(default_factory=Residency)
