"""Turns concurrent questions about single topics into one request."""

import asyncio
from collections.abc import Awaitable, Callable, Iterable
from typing import Generic, TypeVar

from connectors.kafka.connections import shared_task

_T = TypeVar("_T")


class Coalescer(Generic[_T]):
    """Callers within one turn of the event loop share a request, sent after their calls.

    Args:
        load: Asks Kafka about topics.
    """

    def __init__(self, load: Callable[[list[str]], Awaitable[_T]]) -> None:
        self._load = load
        self._topics: set[str] = set()
        self._next: asyncio.Future[_T] | None = None
        self._running: set[asyncio.Future[_T]] = set()

    async def __call__(self, topics: Iterable[str]) -> _T:
        """Return an answer that covers at least these topics."""
        self._topics.update(topics)
        if self._next is None or self._next.done():
            self._next = shared_task(self._run())
            self._running.add(self._next)
            self._next.add_done_callback(self._running.discard)
        return await asyncio.shield(self._next)

    def cancel(self) -> None:
        """Stop the requests in flight."""
        for task in self._running:
            task.cancel()

    async def _run(self) -> _T:
        topics, self._topics, self._next = sorted(self._topics), set(), None
        return await self._load(topics)
