"""The clocks and the wake-up call that the mirror's loops share."""

import asyncio
import contextlib
import time


def now_s() -> float:
    """Return the event loop's time."""
    return asyncio.get_running_loop().time()


def wall_ms() -> int:
    """Return the time in which lag is counted, because a restart does not reset it."""
    return time.time_ns() // 1_000_000


class Wakeup(asyncio.Event):
    """Lets a periodic loop run early. A call during a round causes one more round."""

    async def sleep(self, seconds: float) -> None:
        """Sleep until `set` is called, but no longer than this."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self.wait()
        self.clear()
