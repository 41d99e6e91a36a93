"""Where the web server listens. aiohttp itself bounds neither connections nor their silence.

A connection that `admission` has no room for gets one answer. Probes, metrics, renewals of leases
and other nodes' short requests are served, and anything else is told to come later.
"""

import asyncio
import socket
import ssl
from collections.abc import Callable
from typing import Final

import structlog
from aiohttp import web

from streams.web.server.access import Handler
from streams.web.server.admission import WAITING_MAX, WAITING_S, Admission
from streams.web.server.bounds import is_urgent, only_waits, try_later
from streams.web.server.connection import CONNECTION, Connection
from streams.web.server.file_limit import Capacity, raise_file_limit
from streams.web.server.forwarding import FORWARDED
from streams.web.server.statuses import CLIENT_CLOSED
from transport.aio.listening import ACCEPTS_PER_TURN, Listening

log = structlog.get_logger(__name__)

IDLE_S: Final = 75.0
_HANDSHAKES_PER_TURN: Final = 4  # each takes milliseconds, for which links and leases wait
_SPARE_FILES_FACTOR: Final = 8  # a watch without `from` has a connection to each other node


class BoundedSite(web.BaseSite):
    """Listens for the web server.

    Args:
        runner: The server's runner; set up.
        address: Host and port.
        connections_max: How many there may be, beside those that wait to be authenticated.
        context: Returns how to encrypt, asked at each connection; None: plain.
    """

    __slots__ = (
        "_address",
        "_admission",
        "_connections",
        "_context",
        "_listening",
        "_tasks",
        "_web_server",
    )

    def __init__(
        self,
        runner: "web.BaseRunner",
        address: tuple[str, int],
        connections_max: int,
        context: Callable[[], ssl.SSLContext] | None,
    ) -> None:
        super().__init__(runner)
        self._web_server = runner.server
        self._address = address
        self._admission = Admission(_capacity(connections_max))
        self._context = context
        self._connections: dict[asyncio.Protocol, Connection] = {}
        per_turn = ACCEPTS_PER_TURN if context is None else _HANDSHAKES_PER_TURN
        self._listening = Listening(self._connected, _not_accepted, per_turn)
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def name(self) -> str:
        """Where it is."""
        host, port = self._address
        return f"{'https' if self._context else 'http'}://{host}:{port}"

    async def start(self) -> None:
        """Listen; `OSError` when that is not possible."""
        await super().start()
        await self._listening.start(*self._address)

    async def stop(self) -> None:
        """Accept nothing more; the runner ends what there is."""
        await self._listening.stop()
        waiting = (connection.waiting for connection in self._connections.values())
        for task in (*self._tasks, *filter(None, waiting)):
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await super().stop()

    def let_in(self, request: web.Request) -> None:
        """Note that a request is authenticated."""
        if connection := self._connections.get(request.protocol):
            self._admission.admit(connection)

    async def serve_or_refuse(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        """Answer 503 on a connection for which there is no room; after `let_in`."""
        if (connection := self._connections.get(request.protocol)) is None:
            return web.Response(status=CLIENT_CLOSED)
        if connection not in self._admission:
            response = await self._serve_once(connection, request, handler)
            response.force_close()  # its deadline would cut a later request off
            return response
        CONNECTION.set(connection)
        self._admission.note_busy(connection)
        try:
            return await handler(request)
        finally:
            self._admission.note_idle(connection)

    async def _serve_once(
        self, connection: Connection, request: web.Request, handler: Handler
    ) -> web.StreamResponse:
        is_public = not connection.is_authenticated  # otherwise `Access` would have refused it
        is_for_region = FORWARDED in request.headers and not only_waits(request)
        if is_public or is_for_region or request.path == "/metrics" or await is_urgent(request):
            return await handler(request)
        text = f"{self._admission.capacity.admitted} connections are open"
        return try_later(503, "TooManyConnections", text)

    def _connected(self, accepted: socket.socket, host: str) -> None:
        server = self._web_server
        assert isinstance(server, web.Server), "the runner was set up"
        connection = Connection(accepted, host, server(), self._admission.note_data, self._forget)
        self._connections[connection.http] = connection
        self._admission.add(connection)
        task = asyncio.ensure_future(self._shake_hands(connection))
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)

    async def _shake_hands(self, connection: Connection) -> None:
        loop = asyncio.get_running_loop()
        context = self._context() if self._context is not None else None
        timeout_s = WAITING_S if context is not None else None
        try:
            await loop.connect_accepted_socket(
                lambda: connection, connection.socket, ssl=context, ssl_handshake_timeout=timeout_s
            )
        except OSError as error:
            self._forget(connection)
            connection.socket.close()
            log.debug("web.not_encrypted", peer=connection.host, error=str(error))
        else:
            self._admission.set_deadline(connection)

    def _forget(self, connection: Connection) -> None:
        self._connections.pop(connection.http, None)
        self._admission.remove(connection)


def _capacity(connections_max: int) -> Capacity:
    wanted = Capacity(connections_max, WAITING_MAX)
    files = raise_file_limit(_SPARE_FILES_FACTOR * wanted.files)
    capacity = wanted.within(files)
    if capacity.admitted < connections_max:
        text = (
            f"a limit of {files} open files allows {capacity.admitted} connections, not "
            f"web.connections_max = {connections_max}: raise `ulimit -Hn` to {wanted.files}"
        )
        log.warning("web.few_files", text=text)
    return capacity


def _not_accepted(error: OSError) -> None:
    log.warning("web.not_accepted", error=str(error))
