"""Keeps the time of an offset sync from growing with the number of groups and of callers."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable, Iterable
from dataclasses import dataclass, field
from typing import Final, Generic, TypeVar

CHECKS_AT_ONCE: Final = 4
BUDGET_S: Final = 15.0  # for all partitions: the node that asks us waits 30 s

_T = TypeVar("_T")


@dataclass(slots=True)
class _Round(Generic[_T]):
    patterns: set[str] = field(default_factory=set)
    results: list[_T] = field(default_factory=list)  # one, when it has run


class Rounds(Generic[_T]):
    """Runs `work` for one set of patterns at a time; callers that wait share the next run."""

    def __init__(self, work: Callable[[list[str]], Awaitable[_T]]) -> None:
        self._work = work
        self._next: _Round[_T] = _Round()
        self._lock = asyncio.Lock()

    async def join(self, *patterns: str) -> _T:
        """Return the result of a run that covers these patterns and began after this call."""
        round_ = self._next
        round_.patterns.update(patterns)
        async with self._lock:
            if round_ is self._next:
                self._next = _Round()
            if not round_.results:  # also if an earlier caller failed or was cancelled
                round_.results.append(await self._work(sorted(round_.patterns)))
        return round_.results[0]


async def for_each(
    items: Iterable[_T], work: Callable[[_T], Awaitable[None]], at_once: int
) -> None:
    """Work on several items at a time; `work` handles its own errors."""
    waiting = [*items][::-1]

    async def worker() -> None:
        while waiting:
            await work(waiting.pop())

    async with asyncio.TaskGroup() as tasks:
        for _ in range(min(at_once, len(waiting))):
            tasks.create_task(worker())


async def check_each(
    items: Iterable[_T], check: Callable[[_T], Awaitable[None]], budget_s: float = BUDGET_S
) -> None:
    """As `for_each`, but leave undone what there is no time for."""
    with contextlib.suppress(TimeoutError):
        async with asyncio.timeout(budget_s):
            await for_each(items, check, CHECKS_AT_ONCE)
