"""Which connections the web server keeps.

A connection waits until one of its requests is authenticated. Waiting ones are bounded in number,
time and bytes, and the oldest of the busiest address goes first, so silence and wrong tokens keep
nobody else out. At the limit of admitted connections, the longest idle one makes room.
"""

import asyncio
import math
import time
from collections import OrderedDict
from functools import partial
from typing import Final

from streams.web.server.connection import Connection
from streams.web.server.file_limit import Capacity
from transport.aio.accept_queue import AcceptQueue

WAITING_MAX: Final = 4_096  # a fleet may open all of its connections at once
WAITING_S: Final = 10.0
SMALL_BYTES: Final = 16 << 10
LARGE_WAITING_MAX: Final = 64  # aiohttp takes 1 MB of headers from each
REUSE_S: Final = 1.0  # a client that paused less is likely to be sending its next request
_PARSING_TURNS: Final = 5  # of the event loop, from a request's bytes to its authentication


class Admission:
    """The connections of one server, which stay within its capacity.

    Attributes:
        crowded_out_count: The waiting connections that were closed for newer ones.
    """

    def __init__(self, capacity: Capacity) -> None:
        self.capacity = capacity
        self.crowded_out_count = 0
        self._waiting: AcceptQueue[Connection] = AcceptQueue(capacity.waiting)
        self._large: AcceptQueue[Connection] = AcceptQueue(LARGE_WAITING_MAX)
        self._deadlines: dict[Connection, asyncio.TimerHandle] = {}
        self._admitted: set[Connection] = set()
        self._idle_since_s: OrderedDict[Connection, float] = OrderedDict()

    def add(self, connection: Connection) -> None:
        """Let a new connection wait."""
        self._waiting.add(connection, connection.host, partial(self._crowd_out, connection))

    def set_deadline(self, connection: Connection) -> None:
        """Give a waiting connection `WAITING_S` from now."""
        if connection in self._waiting:
            self._hang_up_later(connection)

    def admit(self, connection: Connection) -> None:
        """Keep an authenticated connection, if there is room for it."""
        connection.is_authenticated = True
        if connection in self._waiting and self._make_room():
            self.remove(connection)
            self._admitted.add(connection)
            connection.is_admitted = True

    def note_data(self, connection: Connection) -> None:
        """Note that bytes have arrived."""
        self.note_busy(connection)
        if not connection.is_admitted and connection.received_bytes > SMALL_BYTES:
            self._count_as_large(connection, _PARSING_TURNS)

    def note_busy(self, connection: Connection) -> None:
        """Note that a request has begun."""
        self._idle_since_s.pop(connection, None)

    def note_idle(self, connection: Connection) -> None:
        """Note that a request has been answered."""
        if connection in self._admitted:
            self._idle_since_s[connection] = time.monotonic()

    def remove(self, connection: Connection) -> None:
        """Forget a connection."""
        self._waiting.discard(connection)
        self._large.discard(connection)
        self._admitted.discard(connection)
        connection.is_admitted = False
        self._idle_since_s.pop(connection, None)
        if deadline := self._deadlines.pop(connection, None):
            deadline.cancel()

    def _crowd_out(self, connection: Connection) -> None:
        self.crowded_out_count += 1
        connection.hang_up()

    def _make_room(self) -> bool:
        if len(self._admitted) < self.capacity.admitted:
            return True
        if time.monotonic() - next(iter(self._idle_since_s.values()), math.inf) < REUSE_S:
            return False
        idle, _ = self._idle_since_s.popitem(last=False)
        self.remove(idle)
        self._hang_up_later(idle)  # its client may never read the last answer
        idle.close()
        return True

    def _hang_up_later(self, connection: Connection) -> None:
        loop = asyncio.get_running_loop()
        self._deadlines[connection] = loop.call_later(WAITING_S, connection.hang_up)

    def _count_as_large(self, connection: Connection, after_turns: int) -> None:
        """Not at once: the bytes may be the body of a request with a valid token."""
        if connection not in self._waiting or connection in self._large:
            return
        if after_turns:
            asyncio.get_running_loop().call_soon(self._count_as_large, connection, after_turns - 1)
        elif not connection.is_authenticated:
            self._large.add(connection, connection.host, partial(self._crowd_out, connection))
