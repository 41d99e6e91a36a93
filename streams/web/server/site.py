"""Where the web server listens. aiohttp itself bounds neither connections nor their silence.

A connection that `admission` has no room for gets one answer. Probes, metrics, renewals of leases
and other nodes' short requests are served, and anything else is told to come later.
"""

import asyncio
import math
import socket
import ssl
import time
from collections.abc import Callable, Iterator
from typing import Final

import structlog
from aiohttp import web
from prometheus_client.core import Metric

from schemas.addresses import join_address
from streams.web.api.operation import (
    Urgency,
)
from streams.web.server.admission import WAITING_MAX, WAITING_S, Admission
from streams.web.server.call import Call
from streams.web.server.connection import Connection
from streams.web.server.file_limit import Capacity, raise_file_limit
from streams.web.server.reasons import TOO_MANY_CONNECTIONS
from streams.web.server.statuses import CLIENT_CLOSED, AnsweredError, TryLaterError
from streams.web.server.traffic import connection_metrics
from transport.aio.listening import ACCEPTS_PER_TURN, Listening

log = structlog.get_logger(__name__)

IDLE_S: Final = 75.0
_QUIET_S: Final = 1.0  # without a forwarded write: other nodes repeat one much sooner
_DRAIN_S_MAX: Final = 3.0  # they learn from their group long before that we have left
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
        self.admission = Admission(_capacity(connections_max))
        self._refused_count = 0
        self._forwarded_write_s = -math.inf
        self._context = context
        self._connections: dict[asyncio.Protocol, Connection] = {}
        per_turn = ACCEPTS_PER_TURN if context is None else _HANDSHAKES_PER_TURN
        self._listening = Listening(self._connected, _not_accepted, per_turn)
        self._tasks: set[asyncio.Task[None]] = set()

    @property
    def name(self) -> str:
        """Where it is."""
        return f"{'https' if self._context else 'http'}://{join_address(*self._address)}"

    async def start(self) -> None:
        """Listen; `OSError` when that is not possible."""
        await super().start()
        await self._listening.start(*self._address)

    async def stop(self) -> None:
        """Accept nothing more; the runner ends what there is."""
        await self._listening.stop()
        for connection in self._connections.values():
            connection.end_waits()
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        await self._drain()
        await super().stop()

    def note_forwarded_write(self) -> None:
        """Note that another node of the region has sent a write."""
        self._forwarded_write_s = time.monotonic()

    def enter(self, request: web.Request, *, is_authenticated: bool) -> Connection:
        """Return the connection of a request that begins, and admit it if it may stay."""
        if (connection := self._connections.get(request.protocol)) is None:
            raise AnsweredError(CLIENT_CLOSED, "ClientClosed", "the client has left")
        if is_authenticated and not connection.is_admitted:
            self.admission.admit(connection)
        self.admission.note_busy(connection)
        return connection

    def check_without_room(self, call: Call, *, is_authenticated: bool) -> None:
        """Raise `TryLaterError`, unless a connection that is not admitted may have this answer."""
        is_public = not is_authenticated  # otherwise `Access` would have refused it
        is_for_region = call.is_forwarded and call.urgency is not Urgency.WAITING
        if not (is_public or is_for_region or call.urgency in (Urgency.URGENT, Urgency.MONITORING)):
            self._refused_count += 1
            text = f"{self.admission.capacity.admitted} connections are open: try later"
            raise TryLaterError(*TOO_MANY_CONNECTIONS, text)

    def metrics(self) -> Iterator[Metric]:
        """Return how many connections are open, allowed and refused."""
        admitted_count = sum(connection.is_admitted for connection in self._connections.values())
        return connection_metrics(
            admitted=admitted_count,
            waiting=len(self._connections) - admitted_count,
            admitted_max=self.admission.capacity.admitted,
            full=self._refused_count,
            crowded_out=self.admission.crowded_out_count,
        )

    async def _drain(self) -> None:
        """Refuse other nodes' writes until they cease, before the runner closes idle connections.

        A write that meets a closing connection has an unknown outcome, which its client would get.
        """
        deadline_s = time.monotonic() + _DRAIN_S_MAX

        def left_s() -> float:
            return min(self._forwarded_write_s + _QUIET_S, deadline_s) - time.monotonic()

        if left_s() > 0:
            await self._runner.shutdown()  # requests that are held go to another node at once
        while left_s() > 0:  # noqa: ASYNC110 - each write puts the end off
            await asyncio.sleep(left_s())

    def _connected(self, accepted: socket.socket, host: str) -> None:
        server = self._web_server
        assert isinstance(server, web.Server), "the runner was set up"
        connection = Connection(accepted, host, server(), self.admission.note_data, self._forget)
        self._connections[connection.http] = connection
        self.admission.add(connection)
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
            self.admission.set_deadline(connection)

    def _forget(self, connection: Connection) -> None:
        self._connections.pop(connection.http, None)
        self.admission.remove(connection)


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
