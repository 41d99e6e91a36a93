"""Lets a crowd of callers ask one question at the cost of a few."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Final, Generic, TypeVar

_JOINED_S: Final = 10.0  # an older question may be stuck, and new callers would keep it alive

_T = TypeVar("_T")


class SharedQuestion(Generic[_T]):
    """One is asked at a time, and all who call meanwhile share the next.

    So no answer is older than its call. A question ends when its last caller has given up, because
    one that is stuck would hold up all later ones.

    Args:
        gather: Awaited before each question, so that more callers share it.
        age_s: Callers also share a question that was asked less than this long before their call,
            or that is under way. They must not change its answer.
    """

    def __init__(
        self,
        ask: Callable[[], Awaitable[_T]],
        *,
        gather: Callable[[], Awaitable[None]] | None = None,
        age_s: float = 0.0,
    ) -> None:
        self._ask = ask
        self._gather = gather
        self._age_s = age_s
        self._last: asyncio.Task[_T] | None = None
        self._asked_s = 0.0
        self._turn = asyncio.Lock()
        self._next: asyncio.Task[_T] | None = None
        self._callers: dict[asyncio.Task[_T], dict[asyncio.Future[None], None]] = {}  # in order

    async def __call__(self) -> _T:
        """Return the answer, or raise what asking has raised."""
        question = self._question()
        if question.done():
            return question.result()
        callers = self._callers.setdefault(question, {})
        answered = question.get_loop().create_future()
        callers[answered] = None
        try:
            await answered
            return question.result()
        finally:
            del callers[answered]
            if not callers:
                del self._callers[question]
                question.cancel()

    def _wake_callers(self, question: asyncio.Task[_T]) -> None:
        for answered in self._callers.get(question, ()):
            if not answered.done():
                answered.set_result(None)

    def _question(self) -> asyncio.Task[_T]:
        last = self._last
        if last is not None and not last.cancelling():
            age_s = last.get_loop().time() - self._asked_s
            if age_s < (self._age_s if last.done() else _JOINED_S):
                return last
        if self._next is None or self._next.cancelling() or self._next.done():
            self._next = asyncio.create_task(self._ask_in_turn())
            self._next.add_done_callback(self._wake_callers)
        return self._next

    async def _ask_in_turn(self) -> _T:
        async with self._turn:
            if self._gather is not None:
                await self._gather()
            if self._age_s:
                self._last = self._next
                self._asked_s = asyncio.get_running_loop().time()
            self._next = None
            return await self._ask()
