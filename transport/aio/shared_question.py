"""Lets a crowd of callers ask one question at the cost of a few."""

import asyncio
from collections import Counter
from collections.abc import Awaitable, Callable
from typing import Generic, TypeVar

_T = TypeVar("_T")


class SharedQuestion(Generic[_T]):
    """One is asked at a time, and all who call meanwhile share the next.

    So no answer is older than its call. A question ends when its last caller has given up, because
    one that is stuck would hold up all later ones.
    """

    def __init__(self, ask: Callable[[], Awaitable[_T]]) -> None:
        self._ask = ask
        self._turn = asyncio.Lock()
        self._next: asyncio.Task[_T] | None = None
        self._caller_counts: Counter[asyncio.Task[_T]] = Counter()

    async def __call__(self) -> _T:
        """Return the answer, or raise what asking has raised."""
        if self._next is None or self._next.cancelling():
            self._next = asyncio.create_task(self._ask_in_turn())
        question = self._next
        self._caller_counts[question] += 1
        try:
            return await asyncio.shield(question)
        finally:
            self._caller_counts[question] -= 1
            if not self._caller_counts[question]:
                del self._caller_counts[question]
                question.cancel()

    async def _ask_in_turn(self) -> _T:
        async with self._turn:
            self._next = None
            return await self._ask()
