"""Wall clocks that a test sets wrong, and right again."""

import asyncio
import time

from tests.harness.virtual_time import WALL_S

HOUR_MS = 3_600_000
DAY_MS = 24 * HOUR_MS


class Clock:
    """Returns Unix milliseconds, `ahead_ms` after the virtual time."""

    def __init__(self, ahead_ms=0):
        self.ahead_ms = ahead_ms

    def __call__(self):
        return int((WALL_S + asyncio.get_running_loop().time()) * 1_000) + self.ahead_ms


def set_host_clock(monkeypatch, ahead_ms=0):
    """Let the module `time` follow a `Clock`; other `Clock`s do not."""
    clock = Clock(ahead_ms)
    monkeypatch.setattr(time, "time_ns", lambda: clock() * 1_000_000)
    monkeypatch.setattr(time, "time", lambda: clock() / 1_000)
    return clock
