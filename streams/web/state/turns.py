"""Lets writes that must not overlap take turns, in the order of their arrival."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Hashable, Mapping


class Turns:
    """Readers-writer locks by name. All of a turn's are queued at once, so none can deadlock."""

    def __init__(self) -> None:
        self._queues: dict[Hashable, dict[asyncio.Event, bool]] = {}

    @contextlib.asynccontextmanager
    async def take(self, is_exclusive: Mapping[Hashable, bool]) -> AsyncIterator[None]:
        """Wait for the earlier turns that share a name, if either of the two has it exclusively."""
        ended, earlier = asyncio.Event(), set[asyncio.Event]()
        for name, ours in is_exclusive.items():
            queue = self._queues.setdefault(name, {})
            earlier.update(turn for turn, theirs in queue.items() if ours or theirs)
            queue[ended] = ours
        try:
            for turn in earlier:
                await turn.wait()
            yield
        finally:
            ended.set()
            for name in is_exclusive:
                del self._queues[name][ended]
                if not self._queues[name]:
                    del self._queues[name]
