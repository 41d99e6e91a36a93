"""Spaces the rounds of some work, so that under load each round gets larger instead.

A request to Kafka costs a node more than several changes do. So a step takes all that waits, in all
partitions, as one *round*. A lone change goes at once.
"""

import asyncio
import math
import time
from typing import Final

BUSY_SHARE: Final = 0.15  # of a core; the more the event loop takes beyond it, the longer a round
STRETCH_MAX: Final = 3.0
SAMPLE_S: Final = 0.5


class Pace:
    """Each round is followed by a pause. After a quiet time, the first pauses are left out.

    Args:
        credit_s: How much of a quiet time counts towards later pauses.
        pause_max_s: Longer pauses are cut to this.
    """

    def __init__(self, credit_s: float = 0.0, pause_max_s: float = math.inf) -> None:
        self._credit_s = credit_s
        self._pause_max_s = pause_max_s
        self._due_s = -math.inf
        self._pause: asyncio.Future[None] | None = None
        self._is_hurried = False
        self._stretch = 1.0
        self._sampled_s, self._sampled_cpu_s = -math.inf, 0.0

    def add_round(self, round_s: float) -> None:
        """Put the next round off by `round_s`, and by more while the event loop is busy."""
        now_s = asyncio.get_running_loop().time()
        if now_s >= self._sampled_s + SAMPLE_S:
            cpu_s = time.thread_time()
            share = (cpu_s - self._sampled_cpu_s) / (now_s - self._sampled_s)
            self._stretch = min(STRETCH_MAX, max(1.0, share / BUSY_SHARE))
            self._sampled_s, self._sampled_cpu_s = now_s, cpu_s
        self.add_pause(self._stretch * round_s)

    def add_pause(self, pause_s: float) -> None:
        """Put the next round off."""
        now_s = asyncio.get_running_loop().time()
        due_s = max(self._due_s, now_s - self._credit_s) + pause_s
        self._due_s = min(due_s, now_s + self._pause_max_s)

    def hurry(self) -> None:
        """Let the next round begin at once, because somebody waits for it."""
        self._is_hurried = True
        self._end_pause()

    async def wait(self) -> None:
        """Return when the next round may begin. There is one caller at a time."""
        loop = asyncio.get_running_loop()
        if not self._is_hurried and loop.time() < self._due_s:
            self._pause = loop.create_future()
            timer = loop.call_at(self._due_s, self._end_pause)
            try:
                await self._pause
            finally:
                timer.cancel()
        if self._is_hurried:  # else the pauses of hurried rounds would add up
            self._due_s = min(self._due_s, loop.time())
        self._is_hurried = False

    def _end_pause(self) -> None:
        if self._pause is not None and not self._pause.done():
            self._pause.set_result(None)
