"""One connection to the web server: what aiohttp's protocol does not tell about it."""

import asyncio
import contextlib
import socket
from collections.abc import Callable, Iterator
from contextvars import ContextVar
from typing import Any, Final


class Connection(asyncio.Protocol):
    """Passes everything on to aiohttp's protocol.

    Attributes:
        received_bytes: After decryption.
        waiting: The handler that is within `cancelled_on_hang_up`.
    """

    def __init__(
        self,
        accepted: socket.socket,
        host: str,
        http: asyncio.Protocol,
        on_data: Callable[["Connection"], None],
        on_lost: Callable[["Connection"], None],
    ) -> None:
        self.socket = accepted
        self.host = host
        self.http = http
        self.received_bytes = 0
        self.is_authenticated = False
        self.waiting: asyncio.Task[Any] | None = None
        self.transport: asyncio.BaseTransport | None = None
        self._on_data = on_data
        self._on_lost = on_lost

    def hang_up(self) -> None:
        """End it whoever reads from it now: that one sees its end."""
        with contextlib.suppress(OSError):  # it is gone already
            self.socket.shutdown(socket.SHUT_RDWR)

    def close(self) -> None:
        """End it once its last answer is sent."""
        if self.transport is not None:
            self.transport.close()

    def connection_made(self, transport: asyncio.BaseTransport) -> None:
        """See `asyncio.Protocol`."""
        self.transport = transport
        self.http.connection_made(transport)

    def data_received(self, data: bytes) -> None:
        """See `asyncio.Protocol`."""
        self.received_bytes += len(data)
        self._on_data(self)
        self.http.data_received(data)

    def eof_received(self) -> bool | None:
        """See `asyncio.Protocol`."""
        return self.http.eof_received()

    def pause_writing(self) -> None:
        """See `asyncio.Protocol`."""
        self.http.pause_writing()

    def resume_writing(self) -> None:
        """See `asyncio.Protocol`."""
        self.http.resume_writing()

    def connection_lost(self, exc: Exception | None) -> None:
        """See `asyncio.Protocol`."""
        self.transport = None
        self._on_lost(self)
        self.http.connection_lost(exc)
        if self.waiting is not None:
            self.waiting.cancel()


CONNECTION: Final = ContextVar[Connection]("connection")
"""Of the request that is being handled."""


@contextlib.contextmanager
def cancelled_on_hang_up() -> Iterator[None]:
    """Cancel the calling handler if its client leaves during a block, or the server stops.

    Otherwise a handler runs to its end, because a write must not stop halfway.
    """
    if (connection := CONNECTION.get(None)) is None:
        yield
        return
    if connection.transport is None:
        raise ConnectionResetError("the client has left")
    connection.waiting = asyncio.current_task()
    try:
        yield
    finally:
        connection.waiting = None
