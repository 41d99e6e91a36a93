"""Time slices, in which bulk work gets on without holding up the event loop's other tasks."""

import asyncio
import time
import types
from collections.abc import Callable, Coroutine, Generator
from typing import Any, Final, TypeVar

SLICE_S: Final = 0.005
SLICE_MAX_S: Final = 0.05
SHARE: Final = 0.25  # of what all others took in their turn, or a crowd of requests would starve it

_T = TypeVar("_T")


@types.coroutine
def in_time_slices(work: Coroutine[Any, Any, _T]) -> Generator[Any, None, _T]:
    """Await `work`, but skip each `asyncio.sleep(0)` that comes before its slice is used up."""
    resume: Callable[[Any], Any] = work.send
    argument: BaseException | None = None
    deadline_s = time.monotonic() + SLICE_S
    while True:
        try:
            awaited = resume(argument)
        except StopIteration as stop:
            result: _T = stop.value
            return result
        finally:  # an error that stayed here would form a cycle with its traceback
            resume, argument = work.send, None
        if awaited is None and time.monotonic() < deadline_s:
            continue
        yielded_s = time.monotonic()
        try:
            yield awaited
        except BaseException as error:  # noqa: BLE001 - a cancellation, which `work` has to see
            resume, argument = work.throw, error
        resumed_s = time.monotonic()
        others_s = resumed_s - yielded_s if awaited is None else 0.0
        deadline_s = resumed_s + _slice_after(others_s)


class SharedSlices:
    """Lets any number of tasks together take one slice in a turn of the event loop."""

    def __init__(self) -> None:
        self._turn = asyncio.Lock()
        self._yielded_s = self._end_s = 0.0

    async def wait(self) -> None:
        """Return at once within a slice. Otherwise queue for the next; call it before each step."""
        if (now_s := time.monotonic()) < self._end_s:
            return
        self._yielded_s = now_s
        async with self._turn:
            await asyncio.sleep(0)
        now_s = time.monotonic()
        self._end_s = now_s + _slice_after(now_s - self._yielded_s)


async def next_turn() -> None:
    """Let the other tasks run."""
    await asyncio.sleep(0)


def _slice_after(others_s: float) -> float:
    """Return the length of a slice that follows the other tasks' turn."""
    return min(SLICE_MAX_S, max(SLICE_S, SHARE * others_s))
