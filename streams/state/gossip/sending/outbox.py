"""Gathers ranges from several readers into the units of one session."""

import asyncio
from typing import Final

from connectors.log import RecordRange
from connectors.records import record_sizes

FULL_BYTES: Final = 1 << 18  # a unit of this size gains nothing by waiting for more


class Outbox:
    """Ranges waiting to be sent, in order. Each reader may overfill it by one fetch."""

    def __init__(self) -> None:
        self._waiting: list[tuple[list[RecordRange], int, bool]] = []
        self._size_bytes = 0
        self._filled = asyncio.Event()
        self._wanted = asyncio.Event()

    def add(self, ranges: list[RecordRange], *, is_backlog: bool) -> None:
        """Queue ranges; call `room` before reading more."""
        size_bytes = sum(len(part.records) + sum(record_sizes(part.records)) for part in ranges)
        self._waiting.append((ranges, size_bytes, is_backlog))
        self._size_bytes += size_bytes
        self._filled.set()
        self._wanted.clear()

    async def room(self) -> None:
        """Wait until the sender wants more. Reading ahead would only make fetches smaller."""
        await self._wanted.wait()

    async def filled(self) -> None:
        """Wait until there is something to take."""
        if self._size_bytes < FULL_BYTES:
            self._wanted.set()
        await self._filled.wait()

    def take(self) -> tuple[list[RecordRange], bool]:
        """Return the ranges of the next unit, and whether any of them is backlog."""
        unit: list[RecordRange] = []
        unit_bytes, has_backlog = 0, False
        while self._waiting and unit_bytes < FULL_BYTES:
            ranges, size_bytes, is_backlog = self._waiting.pop(0)
            unit += ranges
            unit_bytes += size_bytes
            has_backlog |= is_backlog
        self._size_bytes -= unit_bytes
        self._wanted.clear()
        if not self._waiting:
            self._filled.clear()
        return unit, has_backlog
