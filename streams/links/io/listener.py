"""The listening side of all links.

There is one session at a time for each node of a peer, and for each of its state partitions: a
newer session ends older ones that stand in its way, and begins when they have ended. Nodes that
share no partition have a session too.
"""

import asyncio
import time
from collections import deque
from collections.abc import Iterator
from typing import Final

from schemas.errors import (
    DwcpError,
    LinkClosedError,
    PeerRefusedError,
    TooManyConnectionsError,
    UnknownSessionError,
)
from streams.links.io.callers import REFUSAL_KEPT_S, Callers
from streams.links.io.inbound import InboundLink
from streams.links.io.inbound_settings import InboundSettings
from streams.links.reach import Unreached, unreached_in
from streams.links.status import ReceiverStatus
from streams.links.strangers import Strangers
from transport.aio.accept_queue import AcceptQueue
from transport.aio.listener import Listener
from transport.aio.wire import Wire
from transport.frame import FrameType
from transport.session.handshake import Greeting, this_node, unknown_session, which_node

# Fewer than the listener lets in: whoever has a session may add data streams to it.
SESSIONS_MAX: Final = 192
DATA_STREAMS_MAX: Final = 1_024  # one thread each; a session's first is never refused
# Connections that asked which node this is, and are held open while a peer looks for another.
UNDECIDED_MAX: Final = 128
UNDECIDED_S: Final = 20.0


class LinkListener:
    """Listens for peers.

    Attributes:
        status: By origin region and node.
        refused: Connections turned away since the start, by reason.
        strangers: The regions that keep calling, although they are no peers.
        callers: The nodes that we can ask to dial us.
    """

    def __init__(self, incoming: InboundSettings) -> None:
        self.incoming = incoming
        self.status: dict[tuple[str, str], ReceiverStatus] = {}
        self.strangers = Strangers(REFUSAL_KEPT_S)
        self._by_token: dict[bytes, InboundLink] = {}
        self._past_tokens: deque[bytes] = deque(maxlen=SESSIONS_MAX)
        self._takings: list[InboundLink] = []
        self._refusal_ends: dict[tuple[str, str], asyncio.TimerHandle] = {}  # as `status`
        self._undecided: AcceptQueue[Wire] = AcceptQueue(UNDECIDED_MAX)
        self._listener = Listener(
            _greet, self._serve, incoming.tls, incoming.settings.silence_ms / 1_000
        )
        self.refused = self._listener.refused
        self.callers = Callers(
            is_encrypted=incoming.tls is not None, tls_failure=self._listener.tls_failure
        )

    async def start(self, address: str) -> None:
        """Listen on `host:port`; `OSError` when that is not possible."""
        await self._listener.start(address)

    def adopt(self, wire: Wire) -> None:
        """Serve a connection that we have dialled for a peer, as if it had asked who we are."""
        greeting = Greeting()
        greeting.feed(which_node())
        self._listener.adopt(wire, greeting)

    def end_all(self, text: str) -> None:
        """End all sessions and say why; the peers dial again at once."""
        for taking in list(self._takings):
            taking.end(text)

    def end_from(self, region: str, text: str) -> None:
        """End the sessions from one region, and say why."""
        for taking in list(self._takings):
            if taking.session.peer_region == region:
                taking.end(text)

    async def stop(self) -> None:
        """Stop listening and end all sessions; what is being appended is waited for."""
        await self._listener.stop()
        for timer in self._refusal_ends.values():
            timer.cancel()

    def unreached(self, region: str) -> Iterator[Unreached]:
        """Yield what no session from a region brings, of the partitions that we hold."""
        sessions = [link.reached for link in self._takings if link.peer == region]
        return unreached_in(region, self.incoming.identity().held, sessions)

    async def _serve(self, wire: Wire, greeting: Greeting) -> None:
        if greeting.asks_which_node and (answer := this_node(self.incoming.identity())):
            self._undecided.add(wire, str(wire.peer), wire.close)
            try:
                wire.write(answer)
                async with asyncio.timeout(UNDECIDED_S):
                    greeting = await _greet(wire)
            except (LinkClosedError, TimeoutError):  # it wanted a sibling
                return
            finally:
                self._undecided.discard(wire)
        if greeting.kind is FrameType.HELLO:
            if len(self._takings) >= SESSIONS_MAX:
                raise TooManyConnectionsError(f"{SESSIONS_MAX} sessions are open")
            await InboundLink(self.incoming, self, wire, greeting).run()
            return
        taking = self._by_token.get(greeting.token)
        if taking is None:  # of another node of ours, or the session ended a moment ago
            wire.write(unknown_session())
            if greeting.token in self._past_tokens:
                raise LinkClosedError("a data connection of a session that has ended")
            raise UnknownSessionError("a data connection with a token of no session")
        is_full = sum(link.stream_count for link in self._takings) >= DATA_STREAMS_MAX
        if is_full and taking.stream_count:
            raise TooManyConnectionsError(f"{DATA_STREAMS_MAX} data streams are open")
        await taking.take(wire, greeting)

    def has_session(self, region: str) -> bool:
        """Tell whether a link from a region is open."""
        return any(one.session.peer_region == region for one in self._takings)

    async def open(self, taking: InboundLink) -> None:
        """Let a session in; older ones in its way end first."""
        session = taking.session
        # Again and again: several may have waited for the same one, and each has to be the only.
        while older := [link for link in self._takings if link.is_in_the_way_of(session)]:
            for one in older:
                one.end()
            await older[0].ended.wait()
        identity = self.incoming.identity()
        if identity.held != session.identity.held:
            raise LinkClosedError("our partitions moved during the handshake")
        if not identity.admits(session.peer_region):
            raise LinkClosedError("the region was removed during the handshake")
        self._takings.append(taking)
        self._by_token[session.token] = taking

    def forget(self, taking: InboundLink) -> None:
        """Drop a session that ended."""
        if self._by_token.pop(taking.session.token, None) is not None:
            self._past_tokens.append(taking.session.token)
        if taking in self._takings:
            self._takings.remove(taking)

    def refuse(self, error: DwcpError, region: str) -> None:
        """Count a data stream that ended for a reason, while its session goes on."""
        self._listener.refuse(error.reason, str(error), region)

    def note_refusal(self, link: InboundLink, error: PeerRefusedError) -> None:
        """Show in the status that a peer was refused; the number of rows is bounded."""
        region = link.session.peer_region
        if not link.session.identity.admits(region):  # it must not take the row of a peer
            self.strangers.note(region, time.monotonic())
        elif len(self.status) < SESSIONS_MAX:
            status = self.status_of(link)
            key = (status.peer, status.node)
            # A new row is `up` too. One with sessions is that of another node of this name.
            if status.state == "up" and status.sessions:
                return
            status.state, status.error = "refused", f"{error.reason}: {error}"
            status.refusal = error.reason_code
            if earlier := self._refusal_ends.get(key):
                earlier.cancel()
            loop = asyncio.get_running_loop()
            self._refusal_ends[key] = loop.call_later(REFUSAL_KEPT_S, _end_refusal, status)

    def status_of(self, taking: InboundLink) -> ReceiverStatus:
        """Return where the session writes what becomes of it."""
        key = (taking.session.peer_region, taking.session.peer_node)
        return self.status.setdefault(key, ReceiverStatus(*key))


def _end_refusal(status: ReceiverStatus) -> None:
    """Stop taking a node for alive and outdated: it may be lost, or upgraded under another name."""
    if status.state == "refused":
        status.state = "down"


async def _greet(wire: Wire) -> Greeting:
    greeting = Greeting()
    while greeting.kind is None:
        greeting.feed(await wire.read())
    return greeting
