"""How much is served at once."""

import asyncio
import enum
import math
import time
from collections.abc import MutableMapping
from dataclasses import dataclass
from typing import Final
from weakref import WeakValueDictionary

from schemas.partitioning import key_space_of
from streams.web.api.operation import (
    Permission,
    Queue,
)
from streams.web.server.call import REGION, Call
from streams.web.server.reasons import TOO_MANY_REQUESTS
from streams.web.server.statuses import TryLaterError

SMALL_WRITES_MAX: Final = 256  # they share commits, so places per commit time are their rate
QUEUE_S: Final = 3.0
REFUSALS_PER_S: Final = 25
REFUSAL_S_MAX: Final = 4.0  # from arrival; a client that times out needs a new connection
_REFUSAL_BURST_S: Final = 4.0
QUEUED_BYTES_MAX: Final = 128 << 20
LOG_SHARES: Final = 4  # one log gets a quarter of the places, because its topic can be stuck


@dataclass(frozen=True, slots=True)
class WebLimits:
    """Limits of the web server.

    Attributes:
        connections_max: Authenticated connections, idle ones included.
        reads_max: Requests that read, at once; watches are counted for themselves.
        writes_max: Requests that write, at once: each may hold a whole body.
        small_writes_max: If given, writes of up to 4 KiB have so many places of their own.
    """

    connections_max: int = 4_000
    reads_max: int = 64
    writes_max: int = 32
    small_writes_max: int | None = None


class _Sender(enum.IntEnum):
    """Two nodes that forward to each other must not wait for each other's places."""

    CLIENT = enum.auto()
    NODE = enum.auto()
    REGION = enum.auto()
    ANYBODY = enum.auto()  # needs no token


class Bounds:
    """The queues of one server. A request that finds no place within `QUEUE_S` gets 429.

    Requests about a service log wait without that deadline: the number of connections bounds them.
    """

    def __init__(self, limits: WebLimits) -> None:
        self._limits = limits
        self._shared: dict[object, asyncio.Semaphore] = {}
        # Clients choose the names of logs and key-spaces, so these queues go when they are empty.
        self._named: WeakValueDictionary[object, asyncio.Semaphore] = WeakValueDictionary()
        self._queued_bytes = 0
        self._last_refusal_s = -math.inf

    async def take_place(self, call: Call) -> None:
        """Wait until a request may be served; raises `TryLaterError`."""
        size = self._size_of(call)
        if not call.is_small and self._queued_bytes >= QUEUED_BYTES_MAX:
            raise _too_many(size)
        sender = _sender_of(call)
        call.queues = self._queues_of(call, sender, size)
        self._queued_bytes += call.buffered_bytes
        try:
            if call.operation.queue is Queue.LOG or not call.queues[0].locked():
                await call.queue_again()
            else:
                async with asyncio.timeout(0 if sender is _Sender.ANYBODY else QUEUE_S):
                    await call.queue_again()
        except TimeoutError:
            raise _too_many(size) from None
        finally:
            self._queued_bytes -= call.buffered_bytes

    async def pace_refusal(self, call: Call, arrived_s: float) -> None:
        """Slow a flood of them: a fleet's retries would starve the recovery that they await."""
        if call.is_forwarded or not call.is_small:
            return
        now_s = time.monotonic()
        due_s = max(self._last_refusal_s, now_s - _REFUSAL_BURST_S) + 1 / REFUSALS_PER_S
        self._last_refusal_s = min(due_s, now_s + REFUSAL_S_MAX)
        await asyncio.sleep(min(self._last_refusal_s, arrived_s + REFUSAL_S_MAX) - now_s)

    def _size_of(self, call: Call) -> int:
        if call.operation.is_read:
            return self._limits.reads_max
        is_data = call.operation.queue in (Queue.DATA, Queue.KEY_SPACE)
        if call.is_small and is_data and self._limits.small_writes_max is not None:
            return self._limits.small_writes_max
        return self._limits.writes_max

    def _queues_of(self, call: Call, sender: _Sender, size: int) -> tuple[asyncio.Semaphore, ...]:
        """A log or key-space that is stuck must leave places for the others."""
        operation = call.operation
        if operation.queue is Queue.LOG:
            share = _queue(self._named, (operation, call.path["log"]), max(1, size // LOG_SHARES))
            return share, _queue(self._shared, operation, size)
        lane = (sender, operation.is_read, size)
        if operation.queue is Queue.KEY_SPACE and call.is_small:
            return (_queue(self._named, (lane, key_space_of(call.path["key"])), size),)
        return (_queue(self._shared, lane, size),)


def _queue(
    queues: MutableMapping[object, asyncio.Semaphore], key: object, size: int
) -> asyncio.Semaphore:
    return queues.get(key) or queues.setdefault(key, asyncio.Semaphore(size))


def _sender_of(call: Call) -> _Sender:
    if call.operation.is_read:
        if call.buffered_bytes:  # a slow body for a file of the console would hold a place
            return _Sender.ANYBODY
    elif call.operation.permission is Permission.ANYBODY:
        return _Sender.ANYBODY
    if call.is_forwarded:
        return _Sender.NODE
    return _Sender.REGION if REGION in call.request.headers else _Sender.CLIENT


def _too_many(size: int) -> TryLaterError:
    return TryLaterError(*TOO_MANY_REQUESTS, f"{size} requests are in progress: try later")
