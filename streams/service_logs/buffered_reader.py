"""Gives `TopicReader` the records of a consumer that cannot go back. Pure."""

from bisect import bisect_left
from dataclasses import replace
from typing import Final, NamedTuple

from schemas.errors import ConfigError
from streams.service_logs.records import Append, Chunk, Parsed, Part
from streams.service_logs.topic_reader import Gap, TopicReader

OVERHEAD_BYTES: Final = 300  # of Python's objects, for a record or an entry


class Entry(NamedTuple):
    """An entry of a service's log."""

    term: int
    index: int  # type: ignore[assignment] # hides tuple.index
    data: bytes


class BufferedReader:
    """Keeps the records after a gap, and the entries of a history, until that history is whole."""

    def __init__(self, buffer_bytes_max: int) -> None:
        # Not from the first offset seen, which may follow markers. The stamps reveal a trim.
        self.rules = TopicReader()
        self._buffer_bytes_max = buffer_bytes_max
        self._buffer_bytes = 0
        self._records: list[tuple[int, Parsed]] = []
        self._entries: list[Entry] = []

    def apply(self, record: Parsed, offset: int) -> list[Entry]:
        """Return the entries that `rules.history` gains, which are all if it is a new one."""
        if self._buffer_bytes > self._buffer_bytes_max:
            remedy = (
                "more than this follows a promotion or deleted records: raise it, or store a "
                "snapshot with trim=true and start the reader again"
            )
            raise ConfigError("buffer_bytes_max", self._buffer_bytes_max, remedy)
        if isinstance(record.body, Chunk):
            record = Parsed(replace(record.body, data=b""), record.stamp)
        unread = [(offset, record)]  # the last comes first
        while unread:
            unread += reversed(self._take(*unread.pop()))
        if self.rules.latest is not self.rules.history:
            return []
        entries = self._entries
        self._clear()
        return entries

    def _take(self, offset: int, record: Parsed) -> list[tuple[int, Parsed]]:
        """Return the records that the rules want again."""
        before = self.rules.latest
        added = self.rules.apply(record, offset)
        if self.rules.next_offset <= offset:
            again = [held for held in self._records if held[0] >= self.rules.next_offset]
            self._clear()
            return [*again, (offset, record)]
        if self.rules.latest is not before:
            self._clear()
        if self.rules.latest.halt is not None:
            return []
        if self.rules.latest is not self.rules.history:
            self._buffer_bytes += _size_bytes(record)
        if isinstance(self.rules.latest, Gap):
            self._records.append((offset, record))
        elif added:
            kept_count = bisect_left(self._entries, added[0]["index"], key=lambda held: held.index)
            self._entries[kept_count:] = [Entry(**entry) for entry in added]
        elif not self.rules.latest.index.entry_count:  # a snapshot has replaced them
            self._entries = []
        return []

    def _clear(self) -> None:
        self._buffer_bytes = 0
        self._records = []
        self._entries = []


def _size_bytes(record: Parsed) -> int:
    match record.body:
        case Append(batch):
            content_bytes = sum(OVERHEAD_BYTES + len(entry["data"]) for entry in batch["entries"])
        case Part(data=data):
            content_bytes = len(data)
        case _:
            content_bytes = 0
    return OVERHEAD_BYTES + content_bytes
