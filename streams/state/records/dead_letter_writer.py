"""Writes dead letters and knows which are under way; asks producers for whole documents."""

from collections import Counter
from collections.abc import Sequence

import structlog

from connectors.log import Log, LogRecord, NewRecord
from connectors.retries import Retries
from schemas.errors import DwcpError, RecordTooLargeError
from schemas.registry import Record, encode_event
from schemas.safe_text import HIDDEN, safe_text
from streams import topics
from streams.state.records.dead_letters import Place, dead_letter

log = structlog.get_logger(__name__)


class DeadLetterWriter:
    """The dead letters of one node.

    Attributes:
        written: Since the start, by reason.
    """

    def __init__(self, region: str, log_: Log) -> None:
        self.written: dict[str, int] = {}
        self._region = region
        self._log = log_
        self._under_way: Counter[int] = Counter()

    def are_under_way(self, partition: int) -> bool:
        """Tell whether a record of the partition is applied and its letter not yet durable."""
        return self._under_way[partition] > 0

    async def write_dead_letter(
        self, origin: str, place: Place, record: LogRecord, error: DwcpError
    ) -> None:
        """Write a dead letter; goes on trying, for what is not written here would be lost."""
        self._under_way[place.partition] += 1
        value_bytes_max = topics.DEADLETTER_VALUE_BYTES_MAX
        try:
            while not await self._append(
                topics.DEADLETTER,
                dead_letter(
                    self._region, origin, place, record, error, value_bytes_max=value_bytes_max
                ),
            ):
                value_bytes_max //= 4  # the topic takes less than we set it up for
        finally:
            self._under_way[place.partition] -= 1
        self._note_written(origin, place, error)

    async def write_all(self, letters: Sequence[tuple[Place, LogRecord, DwcpError]]) -> None:
        """Write letters of our region in one request; the caller keeps snapshots waiting."""
        region = self._region
        value_bytes_max = topics.DEADLETTER_VALUE_BYTES_MAX
        records = [
            dead_letter(region, region, *one, value_bytes_max=value_bytes_max) for one in letters
        ]
        if await self._append(topics.DEADLETTER, *records):
            for place, _, error in letters:
                self._note_written(region, place, error)
        else:
            for letter in letters:
                await self.write_dead_letter(region, *letter)

    async def ask(self, wanted: Sequence[Record]) -> None:
        """Ask producers for whole documents; who is gone does not answer."""
        for one in wanted:
            if not await self._append(
                topics.WANTED, NewRecord(None, encode_event("DocumentWanted", one))
            ):
                log.warning("wanted.too_large", entity=HIDDEN)  # no producer of ours

    async def _append(self, topic: str, *records: NewRecord) -> bool:
        """Append records as soon as Kafka takes them; False when one is too large for that."""

        async def append() -> bool:
            try:
                await self._log.append(topic, 0, records)
            except RecordTooLargeError:
                return False
            return True

        return await Retries("append.retry", topic=topic).until_done(append)

    def _note_written(self, origin: str, place: Place, error: DwcpError) -> None:
        self.written[error.reason] = self.written.get(error.reason, 0) + 1
        detail = f"{safe_text(error)}; see `dwcp deadletter show {place.key.decode()}`"
        log.warning("deadletter", reason=error.reason, origin=origin, place=place, detail=detail)
