"""Wakes those who wait for anything about one log."""

import asyncio
import contextlib
from collections.abc import Callable


class Changes:
    """`next` is set at the next change. Take it before looking, and none is missed."""

    def __init__(self) -> None:
        self.next = asyncio.Event()

    def notify(self) -> None:
        """Wake all who wait."""
        self.next.set()
        self.next = asyncio.Event()

    async def wait_until(self, condition: Callable[[], bool], timeout_s: float) -> bool:
        """Wait for a condition, and tell whether it came true in time."""
        if condition():
            return True
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(timeout_s):
                while not condition():
                    await self.next.wait()
                return True
        return False
