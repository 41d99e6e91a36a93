"""Timeouts that begin again while a slow transfer moves bytes.

Connections report to whoever made the request, through the task's context. So a timeout works at
any distance from the socket, and the traffic of other tasks does not extend it.
"""

import asyncio
import contextlib
from collections.abc import Callable
from contextvars import ContextVar
from types import TracebackType
from typing import Final

ProgressListener = Callable[[float], None]
"""Is told the rate, in bytes a second, about twice a second while a transfer lasts."""


def ignore_progress(_bytes_per_s: float) -> None:
    """Listen for a task that has no `stall_timeout`."""


PROGRESS: Final = ContextVar[ProgressListener]("progress", default=ignore_progress)


def stall_timeout(seconds: float | None) -> contextlib.AbstractAsyncContextManager[None]:
    """As `asyncio.timeout`, but counted from the last progress of a transfer within the block."""
    return contextlib.nullcontext() if seconds is None else _StallTimeout(seconds)


class _StallTimeout:
    """A class, because the event loop keeps track of each asynchronous generator."""

    def __init__(self, seconds: float) -> None:
        self._seconds = seconds
        self._is_open = True

    async def __aenter__(self) -> None:
        self._timeout = await asyncio.timeout(self._seconds).__aenter__()
        self._outer = PROGRESS.get()
        PROGRESS.set(self._on_progress)

    async def __aexit__(
        self,
        kind: type[BaseException] | None,
        error: BaseException | None,
        trace: TracebackType | None,
    ) -> None:
        self._is_open = False
        PROGRESS.set(self._outer)
        await self._timeout.__aexit__(kind, error, trace)

    def _on_progress(self, bytes_per_s: float) -> None:
        if not self._is_open:  # tasks that were started in the block may outlive it
            return
        if not self._timeout.expired():
            self._timeout.reschedule(asyncio.get_running_loop().time() + self._seconds)
        self._outer(bytes_per_s)
