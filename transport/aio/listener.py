"""Where peers come in: listens, encrypts, and lets nobody stay long without a name.

A connection is half open until it has shown a certificate (where the link is encrypted) and its
first frame. All of that has one deadline, whether somebody says nothing or a byte a second.
Half-open connections are few: see `transport.aio.accept_queue` for who has to go when more come.
"""

import asyncio
import logging
import socket
from collections import Counter
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Final, Generic, TypeVar

import structlog

from schemas.access_errors import OtherUserError, TlsError
from schemas.addresses import is_loopback, split_address
from schemas.errors import (
    CrowdedOutError,
    DwcpError,
    LinkClosedError,
    PeerSilentError,
    UnknownSessionError,
)
from transport.aio.accept_queue import AcceptQueue
from transport.aio.callers import stranger_at
from transport.aio.listening import Listening
from transport.aio.tls import LinkTls
from transport.aio.wire import Wire

log = structlog.get_logger(__name__)

CONNECTIONS_MAX: Final = 256
HALF_OPEN_MAX: Final = 64
QUIET_S: Final = 1.0  # one line in the log for each reason
TLS_FAILURE_KEPT_S: Final = 30.0  # a refused node that still runs dials again every 5 s

G = TypeVar("G")


class Listener(Generic[G]):
    """Listens on one address.

    Args:
        greet: Reads a connection's first frame.
        serve: Serves a connection that has said who it is.
        tls: How to encrypt; None: plain, and on loopback only for our own user and root.
        timeout_s: From being accepted to the whole first frame.

    Attributes:
        refused: Connections turned away or ended for a reason, by reason.
    """

    def __init__(
        self,
        greet: Callable[[Wire], Awaitable[G]],
        serve: Callable[[Wire, G], Awaitable[None]],
        tls: LinkTls | None,
        timeout_s: float,
    ) -> None:
        self._greet = greet
        self._serve = serve
        self._tls = tls
        self._timeout_s = timeout_s
        self._is_on_loopback = False
        self.refused: Counter[str] = Counter()
        self._quiet_until_s: dict[str, float] = {}
        self._tls_failure, self._tls_failure_until_s = "", 0.0
        self._half_open: AcceptQueue[Wire] = AcceptQueue(HALF_OPEN_MAX)
        self._open: dict[asyncio.Task[None], Wire] = {}
        self._listening = Listening(self._admit, self._not_accepted)

    @property
    def half_open_count(self) -> int:
        """How many have not said yet who they are."""
        return len(self._half_open)

    @property
    def open_count(self) -> int:
        """How many connections there are, half-open ones included."""
        return len(self._open)

    def tls_failure(self) -> str:
        """Describe the last handshake that TLS has refused lately; empty if there was none."""
        is_recent = asyncio.get_running_loop().time() < self._tls_failure_until_s
        return self._tls_failure if is_recent else ""

    def adopt(self, wire: Wire, greeting: G) -> None:
        """Serve a connection that we have dialled, as if it had come in and greeted us so."""
        region = wire.peer.region if wire.peer else ""
        if self._has_room(wire, region):
            self._run(wire, region, partial(self._serve, wire, greeting))

    async def start(self, address: str) -> None:
        """Listen on `host:port`; `OSError` when that is not possible."""
        host, port = split_address(address)
        self._is_on_loopback = is_loopback(host)
        await self._listening.start(host, port)

    async def stop(self) -> None:
        """Stop listening, end all connections, and wait for what serves them."""
        await self._listening.stop()
        tasks = list(self._open)
        for wire in self._open.values():
            wire.close()
        await asyncio.gather(*tasks, return_exceptions=True)

    def _not_accepted(self, error: OSError) -> None:
        self.refuse("NotAccepted", str(error), "")

    def _admit(self, connection: socket.socket, host: str) -> None:
        wire = Wire(connection)
        if not self._has_room(wire, host):
            return
        text = f"{HALF_OPEN_MAX} other connections were also in their handshake"
        self._half_open.add(wire, host, lambda: wire.close(CrowdedOutError(text)))
        self._run(wire, host, partial(self._let_in, wire, connection))

    def _has_room(self, wire: Wire, host: str) -> bool:
        """Close a connection that is one too many."""
        if len(self._open) - len(self._half_open) < CONNECTIONS_MAX:
            return True
        self.refuse("TooManyConnections", f"{CONNECTIONS_MAX} are open", host)
        wire.close()
        return False

    def _run(self, wire: Wire, host: str, serve: Callable[[], Awaitable[None]]) -> None:
        task = asyncio.ensure_future(self._receive(wire, host, serve))
        self._open[task] = wire
        task.add_done_callback(self._forget)

    def _forget(self, task: asyncio.Task[None]) -> None:
        del self._open[task]
        if not task.cancelled() and (error := task.exception()) is not None:
            log.error("connection.failed", exc_info=error)  # a bug of ours

    async def _let_in(self, wire: Wire, connection: socket.socket) -> None:
        greeting = await self._greeting(wire)
        self._require_own_user(connection)
        await self._serve(wire, greeting)

    async def _receive(self, wire: Wire, host: str, serve: Callable[[], Awaitable[None]]) -> None:
        try:
            await serve()
        except LinkClosedError as error:
            # A balancer's health check connects and hangs up, every few seconds.
            if wire not in self._half_open:
                self._say(error.reason, logging.WARNING, peer=host, error=str(error))
        except UnknownSessionError as error:  # how peers learn which addresses lead to one node
            self.refuse(error.reason, str(error), host, level=logging.INFO)
        except TlsError as error:
            self.refuse(error.reason, str(error), host)
            self._tls_failure = f"{error.reason} from {host}: {error}"
            self._tls_failure_until_s = asyncio.get_running_loop().time() + TLS_FAILURE_KEPT_S
        except DwcpError as error:
            self.refuse(error.reason, str(error), host)
        finally:
            await wire.finish()
            self._half_open.discard(wire)

    async def _greeting(self, wire: Wire) -> G:
        try:
            async with asyncio.timeout(self._timeout_s):
                if self._tls is not None:
                    context = self._tls.server_context()
                    wire.peer = self._tls.accepted(await wire.shake_hands(context, is_server=True))
                greeting = await self._greet(wire)
        except TimeoutError as error:
            text = f"a connection did not finish its handshake within {self._timeout_s:g} s"
            raise PeerSilentError(text) from error
        self._half_open.discard(wire)
        return greeting

    def _require_own_user(self, connection: socket.socket) -> None:
        """Without a certificate, only this keeps other local users from posing as a region."""
        if self._tls is None and self._is_on_loopback and (stranger := stranger_at(connection)):
            raise OtherUserError(
                f"a plain link on loopback is only for our own user and root, not for {stranger}: "
                "set link.tls in both regions"
            )

    def refuse(self, reason: str, text: str, host: str, *, level: int = logging.WARNING) -> None:
        """Count a connection that was turned away or ended, and say so."""
        self.refused[reason] += 1
        self._say(reason, level, peer=host, error=text, count=self.refused[reason])

    def _say(self, reason: str, level: int, **what: object) -> None:
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._quiet_until_s.get(reason, now_s):  # a flood must not fill the disk
            self._quiet_until_s[reason] = now_s + QUIET_S
            log.log(level, "connection.ended", reason=reason, **what)
