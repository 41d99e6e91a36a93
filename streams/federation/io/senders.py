"""One sender for each address of each peer, while peers come and go."""

import asyncio
from collections.abc import Callable

import structlog

from connectors.log import Log
from connectors.retries import Retries
from streams.federation.peers import Peer, Peers
from streams.links.io.dialler import run_sender
from streams.links.io.outbound_settings import OutboundSettings, PeerLinks
from streams.links.shaping import Shape
from streams.links.status import FormerLinks
from streams.settings_topic import follow_settings, load_settings, save_setting

log = structlog.get_logger(__name__)

PREFIX = "peer/"


class PeerSenders:
    """The senders of one node.

    Args:
        peers: Whom to reach.
        log_: The region's log; its topic `dwcp.settings` says who came and went.
        shape: What the links to each peer keep to at first.
        make: Makes the sender to an address of a peer.
        on_change: Told when peers came or went.

    Attributes:
        senders: All of them; changed in place.
        links: By peer; changed in place.
        former: What senders that are gone have counted.
    """

    def __init__(
        self,
        peers: Peers,
        log_: Log,
        shape: Shape,
        make: Callable[[str, str, PeerLinks], OutboundSettings],
        on_change: Callable[[], None],
    ) -> None:
        self.peers = peers
        self.senders: list[OutboundSettings] = []
        self.links: dict[str, PeerLinks] = {}
        self.former = FormerLinks()
        self._log = log_
        self._shape = shape
        self._former_shapes: dict[str, Shape] = {}
        self._make = make
        self._on_change = on_change
        self._known: dict[str, Peer] | None = None
        self._changed = asyncio.Event()

    async def load(self) -> None:
        """Learn what commands said before the node started.

        Raises:
            LogError: Kafka is away.
        """
        await load_settings(self._log, PREFIX, self.peers.learn)
        self._update()

    async def change(self, region: str, peer: Peer) -> None:
        """Say to all nodes of our region what becomes of another one.

        Raises:
            LogError: Kafka did not take it.
        """
        await save_setting(self._log, PREFIX + region, self.peers.setting(region, peer))

    async def run(self) -> None:
        """Reach all peers and follow what commands say, until cancelled."""
        running: dict[OutboundSettings, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            following = follow_settings(self._log, PREFIX, self.peers.learn, self._update)
            tasks.create_task(following)
            while True:
                self._changed.clear()
                for sender in running.keys() - set(self.senders):
                    running.pop(sender).cancel()
                for sender in set(self.senders) - running.keys():
                    running[sender] = tasks.create_task(_keep_sending(sender))
                await self._changed.wait()

    def _update(self) -> None:
        """Make senders for those who came, and forget those who went."""
        if self.peers.known == self._known:
            return
        self._known = dict(self.peers.known)
        linked = self.peers.linked
        there = {(one.status.peer, one.status.address): one for one in self.senders}
        wanted = {(name, address) for name, peer in linked.items() for address in peer.addresses}
        for name in self.links.keys() - linked.keys():
            self._former_shapes[name] = self.links.pop(name).shape
        for place in there.keys() - wanted:
            self.former.add(there[place].status)
        for name, address in wanted - there.keys():
            shape = self._former_shapes.get(name, self._shape)
            links = self.links.setdefault(name, PeerLinks(shape))
            there[name, address] = self._make(name, address, links)
        self.senders[:] = [there[place] for place in sorted(wanted)]
        log.info("peers", linked=sorted(linked))
        self._changed.set()
        self._on_change()


async def _keep_sending(sender: OutboundSettings) -> None:
    """Restart a sender after an unexpected error, which must not end the node's other work.

    That is safe because every session begins at the offsets that the peer has stored.
    """
    status = sender.status

    async def send() -> None:
        try:
            await run_sender(sender)
        except Exception as error:
            status.cuts += status.state == "up"
            status.state = "down"
            status.error = f"Unexpected: {error!r}; see this node's log"
            raise

    retries = Retries("link.failed", on=Exception, peer=status.peer, address=status.address)
    await retries.keep_running(send)
