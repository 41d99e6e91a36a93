"""Writes dead letters in batches, and asks producers for whole documents."""

from collections import Counter
from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import Final

import structlog

from connectors.log import Log, LogRecord, NewRecord
from connectors.retries import Retries
from schemas.errors import DwcpError, RecordTooLargeError
from schemas.registry import Record, encode_event
from schemas.safe_text import HIDDEN, safe_text
from streams import topics
from streams.state.records.dead_letters import Letter, Place, dead_letter

log = structlog.get_logger(__name__)

# Of one batch, which is encoded in one turn of the event loop. Its last letter may exceed the size.
BATCH_LETTERS: Final = 1_024
BATCH_BYTES: Final = 1 << 20


class DeadLetterWriter:
    """The dead letters of one node. It goes on trying, for what is not written here would be lost.

    Args:
        on_written: Called with each batch that has become durable.

    Attributes:
        written: Since the start, by reason.
    """

    def __init__(
        self,
        region: str,
        log_: Log,
        on_written: Callable[[Sequence[Letter]], None] = lambda _: None,
    ) -> None:
        self.written = Counter[str]()
        self._region = region
        self._log = log_
        self._on_written = on_written

    async def write(self, letters: Sequence[Letter]) -> None:
        """Return when some letters are durable; the caller keeps snapshots waiting."""
        for batch in _in_batches(letters):
            await self._write_batch(batch)
            self._note_written(batch)

    async def write_dead_letter(
        self, origin: str, place: Place, record: LogRecord, error: DwcpError
    ) -> None:
        """Write a single letter."""
        await self.write([Letter(origin, place, record, error)])

    async def write_all(self, letters: Iterable[tuple[Place, LogRecord, DwcpError]]) -> None:
        """Write the letters of some records of our region."""
        await self.write([Letter(self._region, *letter) for letter in letters])

    async def ask(self, wanted: Sequence[Record]) -> None:
        """Ask producers for whole documents; who is gone does not answer."""
        requests = [NewRecord(None, encode_event("DocumentWanted", one)) for one in wanted]
        if not requests or await self._append(topics.WANTED, requests):
            return
        for request in requests:
            if not await self._append(topics.WANTED, [request]):
                log.warning("wanted.too_large", entity=HIDDEN)  # no producer of ours

    async def _write_batch(
        self, letters: Sequence[Letter], value_bytes_max: int | None = None
    ) -> None:
        """Append letters, and shorten the values of those that the topic refuses."""
        if value_bytes_max is None:
            value_bytes_max = topics.DEADLETTER_VALUE_BYTES_MAX
        records = [
            dead_letter(self._region, *letter, value_bytes_max=value_bytes_max)
            for letter in letters
        ]
        if await self._append(topics.DEADLETTER, records):
            return
        if half := len(letters) // 2:  # the topic takes less than we set it up for
            await self._write_batch(letters[:half])
            await self._write_batch(letters[half:])
        else:
            await self._write_batch(letters, value_bytes_max // 4)

    async def _append(self, topic: str, records: Sequence[NewRecord]) -> bool:
        """Append records as soon as Kafka takes them; False when one is too large for that."""

        async def append() -> bool:
            try:
                await self._log.append(topic, 0, records)
            except RecordTooLargeError:
                return False
            return True

        return await Retries("append.retry", topic=topic).until_done(append)

    def _note_written(self, letters: Sequence[Letter]) -> None:
        """Count a batch, and log its size and its first letter."""
        self.written.update([letter.error.reason for letter in letters])
        self._on_written(letters)
        origin, place, _, error = letters[0]
        log.warning(
            "deadletter",
            count=len(letters),
            reason=error.reason,
            origin=origin,
            place=place,
            detail=f"{safe_text(error)}; see `dwcp deadletter show {place.key.decode()}`",
        )


def _in_batches(letters: Sequence[Letter]) -> Iterator[Sequence[Letter]]:
    start = size_bytes = 0
    for end, letter in enumerate(letters, 1):
        size_bytes += letter.record.size_bytes
        if size_bytes >= BATCH_BYTES or end - start == BATCH_LETTERS or end == len(letters):
            yield letters[start:end]
            start, size_bytes = end, 0
