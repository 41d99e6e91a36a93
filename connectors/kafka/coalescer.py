"""Turns concurrent questions about single topics into one request."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable, Iterable
from typing import Generic, TypeVar

from connectors.kafka.connections import shared_task
from connectors.timing import shielded

_T = TypeVar("_T")


class Coalescer(Generic[_T]):
    """Callers within one turn of the event loop share a request, sent after their calls.

    The request is cancelled when its last caller has given up.

    Args:
        load: Asks Kafka about topics.
    """

    def __init__(self, load: Callable[[list[str]], Awaitable[_T]]) -> None:
        self._load = load
        self._topics: set[str] = set()
        self._next: asyncio.Future[_T] | None = None
        self._caller_counts = Counter[asyncio.Future[_T]]()

    async def __call__(self, topics: Iterable[str]) -> _T:
        """Return an answer that covers at least these topics."""
        self._topics.update(topics)
        if self._next is None or self._next.done():
            self._next = shared_task(self._run())
        task = self._next
        self._caller_counts[task] += 1
        try:
            return await shielded(task)
        finally:
            self._caller_counts[task] -= 1
            if not self._caller_counts[task]:
                del self._caller_counts[task]
                task.cancel()  # it has begun by now, so no later caller joins it

    def cancel(self) -> None:
        """Stop the requests in flight."""
        for task in self._caller_counts:
            task.cancel()

    async def _run(self) -> _T:
        topics, self._topics, self._next = sorted(self._topics), set(), None
        return await self._load(topics)
