"""Follows `dwcp.deadletter` for a node's tables, so that their warnings outlast a restart."""

import asyncio
import contextlib
from collections.abc import Iterable
from typing import Final

from connectors.log import Log, NewRecord
from connectors.records import batches_until
from streams.state.records.dead_letters import Place
from streams.state.tables.letters import OpenLetters
from streams.topics import DEADLETTER

WATCH_S: Final = 2.0
DISCARDED_AT_ONCE: Final = 1_000


class LetterWatch:
    """The open letters of a region's tables.

    Attributes:
        is_known: The topic has been read to its end once.
    """

    def __init__(self) -> None:
        self.is_known = False
        self._letters = OpenLetters()
        self._reading = asyncio.Lock()

    def count(self, topic: str) -> int:
        """Return how many letters a table has that were neither replayed nor have expired."""
        return self._letters.count(topic)

    def note_written(self, places: Iterable[Place]) -> None:
        """Count letters of this node at once, so that no status shows their table as whole."""
        for place in places:
            self._letters.add(place.key.decode(), self._letters.next_offset)

    async def catch_up(self, log: Log) -> None:
        """Read the topic to its end; raises `LogError`."""
        async with self._reading:
            start = (await log.start_offsets(DEADLETTER))[0]
            end = (await log.end_offsets(DEADLETTER))[0]
            is_outdated = self._letters.has_lost_count or end < self._letters.next_offset
            letters = OpenLetters() if is_outdated else self._letters
            letters.expire(start)
            await _read(log, letters, end)
            self._letters, self.is_known = letters, True

    async def discard(self, log: Log, topic: str) -> None:
        """Take all letters of a table out, as a replay does; raises `LogError`."""
        await self.catch_up(log)
        while self.count(topic):
            names = self._letters.names(topic)[:DISCARDED_AT_ONCE]
            if names:  # else the next reading finds those that were too many to count
                await log.append(DEADLETTER, 0, [NewRecord(one.encode(), None) for one in names])
            await self.catch_up(log)


async def _read(log: Log, letters: OpenLetters, end: int) -> None:
    batches = batches_until(log, DEADLETTER, {0: letters.next_offset}, {0: end})
    async with contextlib.aclosing(batches):
        async for _, records in batches:
            for record in records:
                name = (record.key or b"").decode(errors="replace")
                if record.value is None:
                    letters.remove(name)
                else:
                    letters.add(name, record.offset)
                letters.next_offset = record.offset + 1
    letters.next_offset = max(letters.next_offset, end)
