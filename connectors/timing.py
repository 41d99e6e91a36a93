"""The clocks, the waits and the errors that background loops share."""

import asyncio
import time
from collections.abc import Awaitable
from typing import Final, TypeVar

from schemas.errors import LogError, WriterFencedError

ROUND_ERRORS: Final = (LogError, WriterFencedError)
"""They end only one round of a loop. Even a read may claim a writer, and so be fenced.

The next round cannot fence back: `GroupMembership` allows no new writer until the group agrees.
"""

_T = TypeVar("_T")


def now_s() -> float:
    """Return the event loop's time."""
    return asyncio.get_running_loop().time()


def wall_ms() -> int:
    """Return the time in which lag is counted, because a restart does not reset it."""
    return time.time_ns() // 1_000_000


async def wait_for_event(event: asyncio.Event, seconds: float | None) -> bool:
    """Wait until an event is set, but no longer than this; return False if the time ran out."""
    if seconds is None or event.is_set():
        return await event.wait()
    try:
        async with asyncio.timeout(seconds):
            return await event.wait()
    except TimeoutError:
        return False


async def first_of(*jobs: Awaitable[object]) -> None:
    """Wait until one job has ended; raise the error of the first in this order that has failed.

    Coroutines run only as long as this call: they are cancelled, and their cleanup is awaited.
    Futures and tasks belong to the caller, and go on.
    """
    futures = [asyncio.ensure_future(job) for job in jobs]
    started = [future for future in futures if future not in jobs]
    try:
        await asyncio.wait(futures, return_when=asyncio.FIRST_COMPLETED)
        for future in futures:
            if future.done():
                future.result()
    finally:
        for task in started:
            task.cancel()
        await asyncio.gather(*started, return_exceptions=True)


async def shielded(work: asyncio.Future[_T]) -> _T:
    """Return the result of work that goes on if the caller is cancelled.

    Since Python 3.14, `asyncio.shield` logs a later error even if somebody else handles it.
    """
    if not work.done():
        # The caller may be gone by then, and asyncio would log an error that nobody has asked for.
        work.add_done_callback(lambda _: work.cancelled() or work.exception())
        await asyncio.wait([work])
    return work.result()


class Wakeup(asyncio.Event):
    """Lets a periodic loop run early. A call during a round causes one more round."""

    async def sleep(self, seconds: float) -> None:
        """Sleep until `set` is called, but no longer than this."""
        await wait_for_event(self, seconds)
        self.clear()
