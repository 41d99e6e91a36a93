"""Wakes the readers of a `MemoryCluster`."""

import asyncio
from collections.abc import Callable


class ChangeEvent(asyncio.Event):
    """Set after any change. A node has a dozen readers, and most changes concern one of them."""

    def __init__(self) -> None:
        super().__init__()
        self._conditions: dict[asyncio.Future[None], Callable[[], bool]] = {}

    def set(self) -> None:
        """Also wake those whose condition holds."""
        super().set()
        for woken, condition in self._conditions.items():
            if not woken.done() and condition():
                woken.set_result(None)

    async def wait_for_other(self, observe: Callable[[], object]) -> None:
        """Wait for a change after which `observe` returns something else than now."""
        before = observe()
        woken = asyncio.get_running_loop().create_future()
        self._conditions[woken] = lambda: observe() != before
        try:
            await woken
        finally:
            del self._conditions[woken]
