"""Lets readers wait until something more was applied."""

import asyncio
from collections.abc import Callable


class Progress:
    """Wakes the waiting readers whenever records have been applied.

    Attributes:
        hurry: Tells the consumer that somebody waits, so that it fetches without a pause.
        expect_replicas: Tells it that another region's records were appended.
    """

    def __init__(self) -> None:
        self.hurry: Callable[[], None] = lambda: None
        self.expect_replicas: Callable[[], None] = lambda: None
        self._obstacle: Callable[[str, int], str] = lambda _origin, _partition: ""
        self._waiting: set[asyncio.Future[None]] = set()

    def happened(self) -> None:
        """Tell all who wait to look again."""
        for waiting in self._waiting:
            if not waiting.done():
                waiting.set_result(None)
        self._waiting.clear()

    def explain_with(self, obstacle: Callable[[str, int], str]) -> None:
        """Use a function that says what holds back an origin's changes to a partition, if known."""
        self._obstacle = obstacle

    def explain(self, text: str, origin: str | None, partition: int) -> str:
        """Return the message for a reader who waited in vain: `text`, and any obstacle."""
        obstacle = origin and self._obstacle(origin, partition)
        return f"{text}. Cause: {obstacle}" if obstacle else text

    async def until(self, is_so: Callable[[], bool], timeout_s: float | None) -> bool:
        """Wait until something is so; returns whether it is. With a timeout, it is urgent."""
        if is_so():
            return True
        try:
            async with asyncio.timeout(timeout_s):
                while not is_so():
                    if timeout_s is not None:
                        self.hurry()
                    waiting = asyncio.get_running_loop().create_future()
                    self._waiting.add(waiting)
                    try:
                        await waiting
                    finally:
                        self._waiting.discard(waiting)
        except TimeoutError:
            return is_so()
        return True
