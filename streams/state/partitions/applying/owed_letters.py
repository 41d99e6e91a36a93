"""Collects the dead letters of a partition's applied records, so that they are written together."""

import asyncio
import time
from typing import Final

from schemas.registry import Record
from streams.state.records.dead_letter_writer import BATCH_BYTES, BATCH_LETTERS, DeadLetterWriter
from streams.state.records.dead_letters import Letter

STUCK_S: Final = 5.0


class OwedLetters:
    """A letter is owed from the moment at which its record is applied until it is durable.

    A snapshot must call `write` before it stores anything. Then a kill loses no letter, because the
    next owner applies the record again.
    """

    def __init__(self, writer: DeadLetterWriter) -> None:
        self._writer = writer
        self._letters: list[Letter] = []
        self._wanted: list[Record] = []
        self._writing = asyncio.Lock()  # a replay, the consumer and a snapshot may all write
        self._began_s = 0.0
        self._added_bytes = 0  # since the last write began

    @property
    def are_many(self) -> bool:
        """Whether they fill a batch."""
        return len(self._letters) >= BATCH_LETTERS or self._added_bytes >= BATCH_BYTES

    @property
    def are_stuck(self) -> bool:
        """Whether Kafka has not taken some letters for `STUCK_S`."""
        return self._writing.locked() and time.monotonic() >= self._began_s + STUCK_S

    def add(self, letter: Letter) -> None:
        """Owe a letter. No `await` may stand between this and the applying of its record."""
        letter.error.release_frames()
        self._letters.append(letter)
        self._added_bytes += letter.record.size_bytes

    def want(self, documents: list[Record]) -> None:
        """Have producers asked for whole documents, after the letters of their patches."""
        self._wanted += documents

    async def write(self) -> None:
        """Return when all letters so far are durable. If it is cancelled, they are still owed."""
        if not (self._letters or self._wanted):
            return
        async with self._writing:
            self._began_s, self._added_bytes = time.monotonic(), 0
            letters, wanted = self._letters.copy(), self._wanted.copy()
            await self._writer.write(letters)
            del self._letters[: len(letters)]
            await self._writer.ask(wanted)
            del self._wanted[: len(wanted)]
