"""One partition's changes that wait for their batch."""

import asyncio
from collections import deque

from connectors.producing.unsettled import Waiting


class BatchAccumulator:
    """Changes in the order they came.

    Args:
        changes_max: Changes in one batch.
        bytes_max: Bytes of one batch; a larger change has a batch of its own.

    Attributes:
        arrived: There may be changes.
        is_full: There is a whole batch, or no reason to wait for one.
    """

    def __init__(self, changes_max: int, bytes_max: int) -> None:
        self._changes_max = changes_max
        self._bytes_max = bytes_max
        self._waiting: deque[Waiting] = deque()
        self._size_bytes = 0
        self._is_closing = False
        self.arrived = asyncio.Event()
        self.is_full = asyncio.Event()

    def __len__(self) -> int:
        return len(self._waiting)

    def add(self, waiting: Waiting) -> None:
        """Queue a change."""
        if not self._waiting:
            self.arrived.set()
        self._waiting.append(waiting)
        self._size_bytes += waiting.size_bytes
        if not self.is_full.is_set():
            self._judge()

    def take(self) -> list[Waiting]:
        """Take the next batch."""
        taken: list[Waiting] = []
        room_bytes = self._bytes_max
        for _ in range(min(len(self._waiting), self._changes_max)):
            change_bytes = self._waiting[0].size_bytes
            if taken and change_bytes > room_bytes:
                break
            room_bytes -= change_bytes
            taken.append(self._waiting.popleft())
        self._size_bytes -= self._bytes_max - room_bytes
        self._judge()
        return taken

    def close(self) -> None:
        """Wait for no more company."""
        self._is_closing = True
        self.arrived.set()
        self._judge()

    def _judge(self) -> None:
        is_batch = len(self._waiting) >= self._changes_max or self._size_bytes >= self._bytes_max
        if is_batch or self._is_closing:
            self.is_full.set()
        else:
            self.is_full.clear()
