"""Requests about service logs queue for a place, and give it up while they only wait."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from contextvars import ContextVar
from typing import Final
from weakref import WeakValueDictionary

from aiohttp import web

SHARES: Final = 4  # one log gets a quarter of a route's places, because its topic can be stuck
CHECK_S: Final = 1.0


class _Place:
    """One request's place in the queue of its log, and in that of its route."""

    def __init__(
        self, request: web.Request, queues: list[asyncio.Semaphore], stopping: asyncio.Event
    ) -> None:
        self._request = request
        self._queues = queues
        self._stopping = stopping
        self._held: list[asyncio.Semaphore] = []

    @property
    def may_wait(self) -> bool:
        return self._request.transport is not None and not self._stopping.is_set()

    async def take(self) -> None:
        for queue in self._queues:
            await queue.acquire()
            self._held.append(queue)

    def release(self) -> None:
        while self._held:
            self._held.pop().release()


_PLACE: Final = ContextVar[_Place]("place")


class LogQueues:
    """The queues of one server. The number of connections bounds their length."""

    def __init__(self) -> None:
        self._queues: WeakValueDictionary[object, asyncio.Semaphore] = WeakValueDictionary()
        self._stopping = asyncio.Event()

    async def take_place(self, request: web.Request, limit: int) -> Callable[[], None]:
        """Wait for one of a route's `limit` places, and return what gives it up."""
        route = request.match_info.route
        sizes = {(route, request.match_info["log"]): max(1, limit // SHARES), route: limit}
        queues = [self._queues.setdefault(key, asyncio.Semaphore(sizes[key])) for key in sizes]
        place = _Place(request, queues, self._stopping)
        token = _PLACE.set(place)

        def leave() -> None:
            place.release()
            _PLACE.reset(token)

        try:
            await place.take()
        except asyncio.CancelledError:
            leave()
            raise
        return leave

    async def stop(self, _: web.Application) -> None:
        """End all waits: the web server would sit them out."""
        self._stopping.set()


@contextlib.asynccontextmanager
async def outside_queue() -> AsyncIterator[None]:
    """Give up the place for a wait, which is cut short if its client leaves or the node stops."""
    if (place := _PLACE.get(None)) is None:
        yield
        return
    place.release()
    loop = asyncio.get_running_loop()
    deadline = asyncio.timeout(None)
    timer: asyncio.TimerHandle

    def check() -> None:  # aiohttp does not tell a handler that its connection has closed
        nonlocal timer
        if place.may_wait:
            timer = loop.call_later(CHECK_S, check)
        else:
            deadline.reschedule(loop.time())

    timer = loop.call_later(CHECK_S, check)
    try:
        with contextlib.suppress(TimeoutError):
            async with deadline:
                yield
    finally:
        timer.cancel()


async def queue_again() -> None:
    """Take a place after `outside_queue`, for more work."""
    if place := _PLACE.get(None):
        await place.take()
