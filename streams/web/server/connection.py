"""One connection to the web server: what aiohttp's protocol does not tell about it."""

import asyncio
import contextlib
import socket
from collections.abc import Callable, Iterator


class Connection(asyncio.Protocol):
    """Passes everything on to aiohttp's protocol.

    Attributes:
        received_bytes: After decryption.
        is_admitted: `Admission` has room for it, so it may stay after an answer.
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
        self.is_admitted = False
        self.transport: asyncio.BaseTransport | None = None
        self._on_data = on_data
        self._on_lost = on_lost
        self._waits: list[Callable[[], object]] = []
        self._has_ended = False

    @contextlib.contextmanager
    def on_end(self, callback: Callable[[], object]) -> Iterator[None]:
        """Call back once if `end_waits` comes before or during a block."""
        self._waits.append(callback)
        try:
            if self._has_ended:
                callback()
            yield
        finally:
            self._waits.remove(callback)

    def end_waits(self) -> None:
        """Tell its handler that the client has left, or that the server stops."""
        if not self._has_ended:
            self._has_ended = True
            for callback in self._waits:
                callback()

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
        self.end_waits()
