"""How long to wait for a request that several partitions share, before each goes on alone.

A fixed limit is either long for the partitions that a stalled one holds up, or too short for a
slow cluster. So it follows what the last requests took.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Final

LEAST_S: Final = 0.25  # a healthy broker pauses almost that long to collect garbage
_FACTOR: Final = 4  # times the slowest recent request
_DECAY: Final = 0.9  # of that time, with each later request
_STEPS: Final = 3  # a pause of our own event loop uses up only one of them


class Patience:
    """A time limit between `LEAST_S` and `most_s`. It is the longest until requests are quick."""

    def __init__(self, most_s: float) -> None:
        self._most_s = most_s
        self._limit_s = most_s

    @contextlib.asynccontextmanager
    async def timeout(self) -> AsyncIterator[None]:
        """As `asyncio.timeout`, for one request."""
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        step_s = self._limit_s / _STEPS
        timer: asyncio.TimerHandle

        def count_down(steps_left: int) -> None:
            nonlocal timer
            if steps_left:
                timer = loop.call_later(step_s, count_down, steps_left - 1)
            else:
                deadline.reschedule(began_s)

        async with asyncio.timeout(None) as deadline:
            timer = loop.call_later(step_s, count_down, _STEPS - 1)
            try:
                yield
            finally:
                timer.cancel()
                self._note_request(loop.time() - began_s)

    def _note_request(self, took_s: float) -> None:
        limit_s = max(LEAST_S, _DECAY * self._limit_s, _FACTOR * took_s)
        self._limit_s = min(limit_s, self._most_s)
