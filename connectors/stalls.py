"""Timeouts that begin again while a slow transfer moves bytes.

Connections report to whoever made the request, through the task's context. So a timeout works at
any distance from the socket, and the traffic of other tasks does not extend it.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from contextvars import ContextVar
from typing import Final

ProgressListener = Callable[[float], None]
"""Is told the rate, in bytes a second, about twice a second while a transfer lasts."""


def ignore_progress(_bytes_per_s: float) -> None:
    """Listen for a task that has no `stall_timeout`."""


PROGRESS: Final = ContextVar[ProgressListener]("progress", default=ignore_progress)


@contextlib.asynccontextmanager
async def stall_timeout(seconds: float | None) -> AsyncIterator[None]:
    """As `asyncio.timeout`, but counted from the last progress of a transfer within the block."""
    outer, is_open = PROGRESS.get(), True

    def on_progress(bytes_per_s: float) -> None:
        if not is_open:  # tasks that were started in the block may outlive it
            return
        if seconds is not None and not timeout.expired():
            timeout.reschedule(asyncio.get_running_loop().time() + seconds)
        outer(bytes_per_s)

    async with asyncio.timeout(seconds) as timeout:
        PROGRESS.set(on_progress)
        try:
            yield
        finally:
            is_open = False
            PROGRESS.set(outer)
