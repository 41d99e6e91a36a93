"""Waits for a response as long as its bytes, or those of its request, are moving.

A request's bytes count as moving until the other end of the TCP connection has acknowledged them.
That end may be a proxy which takes megabytes at once and passes them on slowly. So a sender that
knows the path's rate is also given the time that the acknowledged bytes need at that rate.
"""

import asyncio
import contextlib
import contextvars
import math
import socket
import struct
import sys
from collections.abc import Callable
from functools import partial
from typing import Any, Final

from connectors.stalls import PROGRESS

if sys.platform == "linux":
    import fcntl
    import termios

LOOK_S: Final = 0.5  # most responses come sooner, and cost no look at the socket
OVERDUE_S: Final = 1.0  # of silence; then others are asked whether the broker was replaced
_HARMLESS_BYTES: Final = 16 << 10
_MIN_RTT: Final = struct.Struct("=148xi")  # `tcpi_min_rtt`, in µs; -1 before the first
_OUT_OF_ORDER: Final = struct.Struct("=224xI")  # `tcpi_rcv_ooopack`, since Linux 5.4
_NO_LINGER: Final = struct.pack("ii", 1, 0)

OverdueListener = Callable[[float, Callable[[], None]], None]
"""Is told for how many seconds a response is overdue, and how to give up on it."""


class Inflow:
    """Counts the bytes that a connection has received.

    Attributes:
        on_bytes: Hears of each piece.
        on_next_bytes: Each is called once, at the next piece.
    """

    def __init__(self) -> None:
        self.size_bytes = 0
        self.on_bytes: Callable[[int], None] | None = None
        self.on_next_bytes: list[Callable[[], None]] = []

    def note(self, size_bytes: int) -> None:
        """Count bytes that have just come."""
        self.size_bytes += size_bytes
        if self.on_bytes is not None:
            self.on_bytes(size_bytes)
        while self.on_next_bytes:
            self.on_next_bytes.pop()()


class Transfer:
    """One request that was just written to a transport."""

    def __init__(self, transport: asyncio.WriteTransport, inflow: Inflow, timeout_s: float) -> None:
        self._loop = asyncio.get_running_loop()
        self._transport = transport
        self._inflow = inflow
        self._timeout_s = timeout_s
        self._began_s = self._moved_s = self._loop.time()
        self._received_bytes = inflow.size_bytes
        self._unsent_bytes: int | None = None
        self._request_bytes, self._arrival_s = 1, 0.0
        self._wake: Callable[[], None] | None = None
        self._response: asyncio.Future[Any] | None = None
        self._on_overdue: OverdueListener | None = None
        self._held_s = math.inf

    def report_overdue(self, listener: OverdueListener, held_s: float) -> None:
        """Tell `listener` at each look, once nothing has moved for `held_s` and `OVERDUE_S`."""
        self._on_overdue, self._held_s = listener, held_s

    def allow_for(self, size_bytes: int, arrival_s: float) -> None:
        """Give the size of the request, and the time that it may take to reach the broker."""
        self._request_bytes, self._arrival_s = size_bytes, arrival_s

    async def wait(self, response: asyncio.Future[Any]) -> Any:
        """Return the response; raises `TimeoutError` once nothing has moved for the timeout."""
        self._timer = self._loop.call_later(min(LOOK_S, self._timeout_s), self._look, response)
        self._response = response
        try:
            return await response
        finally:
            self._timer.cancel()
            if self._wake in self._inflow.on_next_bytes:
                self._inflow.on_next_bytes.remove(self._wake)
            self._wake = self._response = self._on_overdue = None

    def _look(self, response: asyncio.Future[Any]) -> None:
        """A closure that names itself would keep each response until the next collection."""
        if response.done():
            return
        if (left_s := self._time_left_s()) <= 0:
            response.set_exception(TimeoutError())
            return
        overdue_s = self._overdue_s()
        is_overdue = overdue_s >= OVERDUE_S
        if is_overdue and self._on_overdue is not None:
            self._on_overdue(overdue_s, self._give_up)
        if not is_overdue and self._unsent_bytes == 0 and self._moved_s == self._began_s:
            self._rest(response, min(left_s, OVERDUE_S - overdue_s) + 0.001)
        else:
            self._timer = self._loop.call_later(min(LOOK_S, left_s + 0.001), self._look, response)

    def _overdue_s(self) -> float:
        return self._loop.time() - self._moved_s - self._held_s

    def _give_up(self) -> None:
        has_moved = self._inflow.size_bytes != self._received_bytes or self._overdue_s() < OVERDUE_S
        if self._response is not None and not self._response.done() and not has_moved:
            self._response.set_exception(TimeoutError())

    def _rest(self, response: asyncio.Future[Any], left_s: float) -> None:
        """A broker holds an idle fetch for seconds. Until it answers, there is nothing to see."""
        self._timer = self._loop.call_later(left_s, self._look, response)
        if self._wake is None:
            # The context says who hears of progress.
            self._wake = partial(self._look_soon, response, contextvars.copy_context())
            self._inflow.on_next_bytes.append(self._wake)

    def _look_soon(self, response: asyncio.Future[Any], context: contextvars.Context) -> None:
        self._timer.cancel()
        soon_s = LOOK_S - (self._loop.time() - self._began_s) % LOOK_S
        self._timer = self._loop.call_later(soon_s, self._look, response, context=context)

    def _time_left_s(self) -> float:
        now_s = self._loop.time()
        # Once the request is out, acknowledgements of later ones say nothing about the broker.
        unsent_bytes = 0 if self._unsent_bytes == 0 else unacknowledged_bytes(self._transport)
        moved_bytes = max(0, (self._unsent_bytes or 0) - unsent_bytes)
        moved_bytes += self._inflow.size_bytes - self._received_bytes
        if moved_bytes:
            PROGRESS.get()(moved_bytes / max(LOOK_S, now_s - self._moved_s))
            self._moved_s = now_s
        self._unsent_bytes, self._received_bytes = unsent_bytes, self._inflow.size_bytes
        # The last byte may have moved right after the look before.
        silent_since_s = max(self._began_s, self._moved_s - min(LOOK_S, self._timeout_s / 2))
        passing_s = self._arrival_s * (1 - unsent_bytes / self._request_bytes)
        return max(silent_since_s + self._timeout_s, self._began_s + passing_s) - now_s


def unacknowledged_bytes(transport: asyncio.WriteTransport) -> int:
    """Return what waits in a transport and, where the system tells, in its socket."""
    if transport.is_closing():
        return 0
    size_bytes = transport.get_write_buffer_size()
    if sys.platform == "linux" and (connection := transport.get_extra_info("socket")):
        with contextlib.suppress(OSError, ValueError):
            queued = fcntl.ioctl(connection.fileno(), termios.TIOCOUTQ, bytes(4))
            size_bytes += int.from_bytes(queued, sys.byteorder)
    return size_bytes


def tcp_round_trip_s(transport: asyncio.BaseTransport) -> float:
    """Return the least round trip that the kernel has seen; 0 where it does not tell."""
    return max(0, _tcp_info(transport, _MIN_RTT)) / 1e6


def out_of_order_packets(transport: asyncio.BaseTransport) -> int:
    """Return how many packets have arrived behind a gap; 0 where the kernel does not tell."""
    return _tcp_info(transport, _OUT_OF_ORDER)


def _tcp_info(transport: asyncio.BaseTransport, field: struct.Struct) -> int:
    if sys.platform == "linux" and (connection := transport.get_extra_info("socket")):
        with contextlib.suppress(OSError, ValueError, struct.error):
            info = connection.getsockopt(socket.IPPROTO_TCP, socket.TCP_INFO, field.size)
            return int(field.unpack(info)[0])
    return 0


def drop_unsent(transport: asyncio.WriteTransport) -> None:
    """Reset a connection that still has bytes to send: `close` would fill the line with them."""
    if unacknowledged_bytes(transport) > _HARMLESS_BYTES:
        with contextlib.suppress(OSError):
            connection = transport.get_extra_info("socket")
            connection.setsockopt(socket.SOL_SOCKET, socket.SO_LINGER, _NO_LINGER)
        transport.abort()
