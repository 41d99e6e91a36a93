"""Listening sockets whose connections are handed over bare, as they come."""

import asyncio
import errno
import itertools
import socket
from collections.abc import Callable
from typing import Any, Final

import structlog

from schemas.addresses import ALL_HOSTS

BACKLOG: Final = 4_096
ACCEPTS_PER_TURN: Final = 64
log = structlog.get_logger(__name__)

NO_DESCRIPTORS_S: Final = 0.5  # as asyncio does: what is short now may not be then
_NO_SUCH_ADDRESS: Final = (errno.EADDRNOTAVAIL, errno.EAFNOSUPPORT)


class Listening:
    """Accepts connections on one address.

    Args:
        on_connection: Gets each, non-blocking, with the address it comes from.
        on_error: Told when one could not be accepted.
        per_turn: How many it accepts in one turn of the event loop.
    """

    def __init__(
        self,
        on_connection: Callable[[socket.socket, str], None],
        on_error: Callable[[OSError], None],
        per_turn: int = ACCEPTS_PER_TURN,
    ) -> None:
        self._per_turn = per_turn
        self._on_connection = on_connection
        self._on_error = on_error
        self._listeners: list[socket.socket] = []
        self._tasks: list[asyncio.Task[None]] = []

    @property
    def port(self) -> int:
        """The port of the first address, once started: the system chooses it when asked for 0."""
        return int(self._listeners[0].getsockname()[1])

    async def start(self, host: str, port: int) -> None:
        """Listen on those addresses of a name that this machine has, or on `ALL_HOSTS`.

        Raises:
            OSError: It has none of them, or the port is taken at one.
        """
        absent: list[OSError] = []
        for family, target in await _targets(host, port):
            try:
                self._listeners.append(_listen(family, target))
            except OSError as error:
                if not is_absent_address(error):
                    await self.stop()
                    raise
                absent.append(error)
        if not self._listeners:
            raise absent[0]
        self._tasks = [asyncio.ensure_future(self._accept_all(one)) for one in self._listeners]

    async def stop(self) -> None:
        """Accept nothing more."""
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, return_exceptions=True)
        while self._listeners:
            self._listeners.pop().close()

    async def _accept_all(self, listener: socket.socket) -> None:
        # Not `loop.sock_accept`: when cancelled, it drops a connection that it has just accepted.
        for count in itertools.count(1):
            if count % self._per_turn == 0:
                await asyncio.sleep(0)
            try:
                connection, address = listener.accept()
            except BlockingIOError:
                await _until_readable(listener)
            except OSError as error:  # no descriptors left, or the caller is gone already
                self._on_error(error)
                await asyncio.sleep(NO_DESCRIPTORS_S)
            else:
                self._hand_over(connection, str(address[0]))

    def _hand_over(self, connection: socket.socket, host: str) -> None:
        try:
            connection.setblocking(False)  # noqa: FBT003 - the socket module's signature
            self._on_connection(connection, host)
        except Exception:  # otherwise the port would stay open, and nobody would accept
            log.exception("connection.failed")
            connection.close()


def is_absent_address(error: OSError) -> bool:
    """Tell whether listening failed because this machine lacks the address, or its whole family."""
    return isinstance(error, socket.gaierror) or error.errno in _NO_SUCH_ADDRESS


def listening_remedy(error: OSError) -> str:
    """Say what to do about an error of `Listening.start`."""
    if is_absent_address(error):
        return f'give an address of this machine, or "{ALL_HOSTS}" for all ({error})'
    return f"choose a free port ({error})"


async def _targets(host: str, port: int) -> list[tuple[int, Any]]:
    """Return the family and the socket address of each place to listen at."""
    if host == ALL_HOSTS:
        return [(socket.AF_INET, ("", port)), (socket.AF_INET6, ("", port))]
    loop = asyncio.get_running_loop()
    found = await loop.getaddrinfo(host, port, type=socket.SOCK_STREAM, flags=socket.AI_PASSIVE)
    return [(family, target) for family, _, _, _, target in dict.fromkeys(found)]


async def _until_readable(listener: socket.socket) -> None:
    loop, readable = asyncio.get_running_loop(), asyncio.Event()
    loop.add_reader(listener.fileno(), readable.set)
    try:
        await readable.wait()
    finally:
        loop.remove_reader(listener.fileno())


def _listen(family: int, target: Any) -> socket.socket:
    listener = socket.socket(family, socket.SOCK_STREAM)
    try:
        listener.setsockopt(socket.SOL_SOCKET, socket.SO_REUSEADDR, 1)
        if family == socket.AF_INET6:
            listener.setsockopt(socket.IPPROTO_IPV6, socket.IPV6_V6ONLY, 1)
        listener.setblocking(False)  # noqa: FBT003 - the socket module's signature
        listener.bind(target)
        listener.listen(BACKLOG)
    except BaseException:
        listener.close()
        raise
    return listener
