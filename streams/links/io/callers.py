"""Connections to the peers that dial in. The other end is `streams.links.io.callbacks`.

Such a peer keeps a session with each of our nodes, as every peer does. For each connection that we
would dial, we send CALL on the session of the node that we want, and that node dials us:

    edge ── HELLO, NODE ──────────► hub      its own session, with heartbeats
         ◄───────────────── CALL ──
         ══ ATTACH ═══════════════►          a new connection, with the session's token
         ◄═════════════ ATTACHED ══
         ══ NODE ═════════════════►          from here on, as if the hub had dialled
         ◄══════ HELLO or ATTACH ══

So no connection lies idle for a NAT to forget, each shows both certificates anew, and only a region
whose own session was admitted gets any.
"""

import asyncio
import contextlib
import time
from collections import deque
from collections.abc import Callable
from typing import Final, NamedTuple

from schemas.access_errors import NotTlsError
from schemas.addresses import DIALS_IN, DIALS_IN_NEEDS_TLS
from schemas.errors import (
    DwcpError,
    LinkClosedError,
    NotDialledError,
    PeerRefusedError,
    UnexpectedMessageError,
)
from schemas.levels import DIALLING_IN, RELEASES
from transport.aio.connection import read_frame
from transport.aio.wire import Wire
from transport.session.handshake import read_node_id
from transport.session.inbound import InboundSession

REFUSAL_KEPT_S: Final = 30.0  # a refused node that still runs dials again every 5 s
REFUSED_HERE: Final = "refused_here"


class CallingNode:
    """A peer's node, for as long as its session with us lasts.

    Args:
        session: That session.
        flush: Sends what it has queued.

    Attributes:
        node_id: Empty until the node has said that it takes calls.
    """

    def __init__(self, session: InboundSession, flush: Callable[[], None]) -> None:
        self.session = session
        self.node_id = ""
        self._flush = flush
        self._waiting: deque[asyncio.Future[Wire | None]] = deque()

    async def call(self) -> Wire:
        """Have the node dial us, and return that connection. The caller bounds the time.

        Raises:
            LinkError: The session ended first.
        """
        answer: asyncio.Future[Wire | None] = asyncio.get_running_loop().create_future()
        self._waiting.append(answer)
        try:
            self.session.ask_to_dial()
            self._flush()
            wire = await answer
        except BaseException:
            if not answer.cancel() and not answer.cancelled() and (late := answer.result()):
                late.close()
            raise
        finally:
            self._waiting.remove(answer)
        if wire is None:
            raise LinkClosedError(f"the session from node {self.session.peer_node} ended")
        return wire

    async def take(self, wire: Wire) -> None:
        """Give a connection to the oldest call. One that nobody waits for is not kept.

        Raises:
            DwcpError: It does not go on with the NODE of this node.
        """
        frame = await read_frame(wire, self.session.settings.silence_ms / 1_000, "no NODE came")
        if not self.node_id or read_node_id(frame, self.session.peer_region) != self.node_id:
            raise UnexpectedMessageError("a connection of another node than the session's")
        if answer := next((answer for answer in self._waiting if not answer.done()), None):
            answer.set_result(wire.hand_over())

    def end(self) -> None:
        """Fail the calls that wait, because the session has ended."""
        for answer in self._waiting:
            if not answer.done():
                answer.set_result(None)


class _Refusal(NamedTuple):
    code: str
    text: str
    at_s: float


class Callers:
    """The nodes that have a session with this one, and why others have none.

    Args:
        is_encrypted: Whether our links have TLS.
        tls_failure: Describes the last handshake that failed lately. It proves no region's name.
    """

    def __init__(self, *, is_encrypted: bool, tls_failure: Callable[[], str]) -> None:
        self._is_encrypted = is_encrypted
        self._tls_failure = tls_failure
        self._callers: list[CallingNode] = []  # the newest last
        self._refusals: dict[str, _Refusal] = {}  # by peer
        self._changed = asyncio.Event()

    def add(self, caller: CallingNode) -> None:
        """Note a session that we have admitted."""
        self._callers.append(caller)

    def note_node_id(self, caller: CallingNode, node_id: str) -> None:
        """Note that a node has accepted us too, and takes calls."""
        caller.node_id = node_id
        self._refusals.pop(caller.session.peer_region, None)
        self._wake()

    def remove(self, caller: CallingNode) -> None:
        """Forget a session that has ended."""
        caller.end()
        if caller in self._callers:
            self._callers.remove(caller)

    def note_refusal(self, peer: str, code: str, text: str) -> None:
        """Keep why a peer's session was refused: we cannot find that out by dialling."""
        self._refusals[peer] = _Refusal(code, text, time.monotonic())
        self._wake()

    async def wait_for(self, region: str, node_id: str, timeout_s: float) -> CallingNode:
        """Return a node of a region that takes calls; without `node_id`, any.

        Raises:
            DwcpError: Says why there is none.
        """
        if not self._is_encrypted:
            raise NotTlsError(DIALS_IN_NEEDS_TLS)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while (caller := self._newest(region, node_id)) is None:
                    self._raise_refusal(region)
                    await self._changed.wait()
                return caller
        raise self._absence(region, node_id)

    def _wake(self) -> None:
        self._changed.set()
        self._changed = asyncio.Event()

    def _of(self, region: str) -> list[CallingNode]:
        return [caller for caller in self._callers if caller.session.peer_region == region]

    def _newest(self, region: str, node_id: str) -> CallingNode | None:
        ready = (caller for caller in reversed(self._of(region)) if caller.node_id)
        return next((caller for caller in ready if node_id in ("", caller.node_id)), None)

    def _raise_refusal(self, region: str) -> None:
        refusal = self._refusals.get(region)
        if refusal and time.monotonic() < refusal.at_s + REFUSAL_KEPT_S:
            raise PeerRefusedError(refusal.code, refusal.text)

    def _absence(self, region: str, node_id: str) -> DwcpError:
        for session in (caller.session for caller in self._of(region)):
            if session.level < DIALLING_IN.level:
                return NotDialledError(
                    f"node {session.peer_node} of {region} runs {RELEASES[session.level]}, and "
                    f"dials only for its own data: upgrade it to {RELEASES[DIALLING_IN.level]}"
                )
        if node_id:
            return NotDialledError("it has not dialled this node")
        text = f"{region} dials in, but has not dialled this node"
        if failure := self._tls_failure():
            text += f". A handshake with an unknown caller has failed: {failure}"
        return NotDialledError(text)


class CallerFinder:
    """The `PeerAddress` of a peer that dials in. Its senders take it for a balancer.

    Args:
        callers: The sessions from all peers.
        region: That peer.
        timeout_s: For a node's session to be there. Its connection may take twice as long.
    """

    address = DIALS_IN
    is_balanced = True

    def __init__(self, callers: Callers, region: str, timeout_s: float) -> None:
        self._callers = callers
        self._region = region
        self._timeout_s = timeout_s

    async def dial(self) -> Wire:
        """See `PeerAddress`."""
        return await self.connect("")

    async def connect_any(self) -> tuple[Wire, str]:
        """See `PeerAddress`."""
        caller = await self._callers.wait_for(self._region, "", self._timeout_s)
        return await self._call(caller), caller.node_id

    async def connect(self, node_id: str) -> Wire:
        """See `PeerAddress`."""
        return await self._call(
            await self._callers.wait_for(self._region, node_id, self._timeout_s)
        )

    async def _call(self, caller: CallingNode) -> Wire:
        limit_s = 2 * self._timeout_s
        try:
            async with asyncio.timeout(limit_s):
                return await caller.call()
        except TimeoutError as error:
            raise NotDialledError(
                f"node {caller.session.peer_node} of {self._region} is linked, but opened no "
                f"further connection within {limit_s:g} s: see `link.callback_failed` in its log"
            ) from error
