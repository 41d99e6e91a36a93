"""One sender for each listed address and each further node of a peer, while they come and go."""

import asyncio
import contextlib
import time
from collections.abc import Callable, Iterator
from functools import partial
from typing import Final

import structlog

from connectors.retries import Retries
from connectors.timing import wait_for_event
from schemas.errors import LogError
from streams.federation.io.known_nodes import KnownNodes
from streams.federation.peers import Peer, Peers
from streams.links.io.dialler import run_sender
from streams.links.io.learned import GRACE_S, LearnedSenders
from streams.links.io.outbound_settings import OutboundSettings, PeerLinks
from streams.links.reach import Unreached
from streams.links.shaping import Shape
from streams.links.status import FormerLinks
from streams.settings_keys import SettingPrefix
from streams.settings_topic import SettingsView, save_setting

log = structlog.get_logger(__name__)

PREFIX: Final = SettingPrefix.PEER
READ_BACK_S = 5.0


class PeerSenders:
    """The senders of one node.

    Args:
        peers: Whom to reach.
        view: The region's settings, which say who came and went.
        shape: What the links to each peer keep to at first.
        make: Makes the sender to an address of a peer.
        on_change: Told when peers came or went.
        links: An empty table that others read; it becomes the attribute.
        on_gone: Told of each sender that is dropped.

    Attributes:
        senders: All of them; changed in place.
        links: By peer; changed in place.
        former: What senders that are gone have counted.
    """

    def __init__(  # noqa: PLR0913 - nothing is assigned later
        self,
        peers: Peers,
        view: SettingsView,
        shape: Shape,
        make: Callable[[str, str, PeerLinks], OutboundSettings],
        on_change: Callable[[], None],
        *,
        links: dict[str, PeerLinks] | None = None,
        on_gone: Callable[[OutboundSettings], None] = lambda _: None,
    ) -> None:
        self.peers = peers
        self.senders: list[OutboundSettings] = []
        self.links = {} if links is None else links
        self.former = FormerLinks()
        self._on_gone = on_gone
        self._listed: dict[str, list[OutboundSettings]] = {}
        self._learned: dict[str, LearnedSenders] = {}
        self._known_nodes = KnownNodes(view)
        self._view = view
        self._shape = shape
        self._former_shapes: dict[str, Shape] = {}
        self._make = make
        self._on_change = on_change
        self._known: dict[str, Peer] | None = None
        self._changed = asyncio.Event()
        view.subscribe(PREFIX, peers.learn)

    async def load(self) -> None:
        """Learn what commands said before the node started.

        Raises:
            LogError: Kafka is away.
        """
        await self._view.catch_up()
        await self._known_nodes.load()
        self._view.listeners.append(self._update)  # not earlier: it needs the known nodes
        self._update()

    async def change(self, region: str, peer: Peer) -> None:
        """Say to all nodes of our region what becomes of another one.

        Raises:
            LogError: Kafka did not take it.
        """
        await save_setting(self._view.log, PREFIX + region, peer.to_json())
        # The caller's next request must find it. It is stored, so a failed read is no refusal.
        with contextlib.suppress(LogError):
            await self._view.catch_up(READ_BACK_S)

    def unreached(self, held: frozenset[int]) -> Iterator[Unreached]:
        """Yield what no session reaches, of peers' nodes and the partitions that we hold."""
        for name, listed in sorted(self._listed.items()):
            yield from self._learned[name].unreached(name, held, listed)

    async def run(self) -> None:
        """Reach all peers and follow what commands say, until cancelled."""
        running: dict[OutboundSettings, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._view.follow())
            tasks.create_task(self._known_nodes.run())
            while True:
                self._changed.clear()
                self._follow_nodes()
                for sender in running.keys() - set(self.senders):
                    running.pop(sender).cancel()
                for sender in set(self.senders) - running.keys():
                    running[sender] = tasks.create_task(_keep_sending(sender))
                is_waiting = any(learned.is_waiting for learned in self._learned.values())
                await wait_for_event(self._changed, GRACE_S / 4 if is_waiting else None)

    def _update(self) -> None:
        """Make senders for those who came, and forget those who went."""
        if self.peers.known == self._known:
            return
        self._known = dict(self.peers.known)
        linked = self.peers.linked
        dialled = {name: peer.addresses for name, peer in linked.items() if peer.addresses}
        for name in self.links.keys() - dialled.keys():
            self._former_shapes[name] = self.links.pop(name).shape
            del self._listed[name], self._learned[name]
        for name, addresses in dialled.items():
            self._list(name, tuple(sorted(set(addresses))))
        self._follow_nodes()
        log.info("peers", linked=sorted(linked))
        self._changed.set()
        self._on_change()

    def _list(self, name: str, addresses: tuple[str, ...]) -> None:
        """Give a peer these addresses. What was learned through a former one is forgotten."""
        links = self.links.setdefault(name, PeerLinks(self._former_shapes.get(name, self._shape)))
        links.on_change = self._changed.set
        make = partial(self._make_to, name, links)
        if name not in self._learned or not set(links.listed) <= set(addresses):
            self._learned[name] = LearnedSenders(links, make)
            links.nodes = self._known_nodes.get(name, addresses)
            for session in links.sessions:
                if session.status.is_learned or session.status.address not in addresses:
                    session.nodes = ()
        links.listed = addresses
        links.gather_nodes()
        kept = {sender.status.address: sender for sender in self._listed.get(name, ())}
        self._listed[name] = [kept.get(address) or make(address) for address in addresses]

    def _make_to(self, name: str, links: PeerLinks, address: str) -> OutboundSettings:
        return self._make(name, address, links)

    def _follow_nodes(self) -> None:
        """Bring `senders` up to date with the listed addresses and the nodes that peers name."""
        senders = []
        for name, listed in sorted(self._listed.items()):
            links, learned = self.links[name], self._learned[name]
            learned.update(listed, time.monotonic())
            senders += [*listed, *learned.senders.values()]
            if links.sessions:
                is_needed = len(links.nodes) > len(listed) or bool(learned.senders)
                self._known_nodes.note(name, links.listed, links.nodes if is_needed else ())
        for sender in self.senders:
            if sender not in senders:
                self.former.add(sender.status)
                self._on_gone(sender)
        self.senders[:] = senders


async def _keep_sending(sender: OutboundSettings) -> None:
    """Restart a sender after an unexpected error, which must not end the node's other work.

    That is safe because every session begins at the offsets that the peer has stored.
    """
    status = sender.status

    async def send() -> None:
        try:
            await run_sender(sender)
        except Exception as error:
            status.note_failure("down", f"Unexpected: {type(error).__name__}; see this node's log")
            raise

    retries = Retries("link.failed", on=Exception, peer=status.peer, address=status.address)
    await retries.keep_running(send)
