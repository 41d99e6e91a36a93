"""Turns the records of a service log's topic into the entries that the log accepted. Pure.

The topic also holds appends that lost a race, and entries that a later leader replaced. Nodes and
users' consumers tell them apart with this one class; clients/go/logreader.go does the same.
"""

from typing import Final, NamedTuple

from schemas.errors import InvalidChangeError, MalformedEventError
from schemas.registry import Record, decode_event
from streams.service_logs.errors import AppendRefusedError
from streams.service_logs.index import LogIndex, check_batch

EVENT: Final = "ServiceLogBatch"


class Entry(NamedTuple):
    """An entry of a service's log."""

    term: int
    index: int  # type: ignore[assignment] # hides tuple.index
    data: bytes


class Accepted(NamedTuple):
    """What one record did to the log: forget `dropped`, then add `entries`.

    Attributes:
        entries: Consecutive; the log now ends with them.
        dropped: Indexes of the tail that they overwrite, which may be longer than they are.
    """

    entries: list[Entry]
    dropped: range


class LogReader:
    """Takes the committed records of a log's topic or mirror topic, from its first one on.

    Attributes:
        index: The log so far.
        next_offset: After the last record taken.
        ignored_records: Those that were refused, or were no append at all.
    """

    def __init__(self) -> None:
        self.index = LogIndex()
        self.next_offset = 0
        self.ignored_records = 0

    def apply(self, value: bytes | None, offset: int) -> Accepted | None:
        """Return what a record did to the log; None if nothing, or if it was taken before.

        Raises:
            UnknownSchemaError: A later release wrote it. The entries after it cannot be judged.
        """
        if offset < self.next_offset:
            return None
        end = self.index.last_index + 1 if self.index.last_index in self.index else None
        try:
            added = self.index.apply(batch_of(value), offset)
        except (AppendRefusedError, InvalidChangeError, MalformedEventError):
            self.ignored_records += 1
            added = []
        self.next_offset = offset + 1
        if not added:
            return None
        entries = [Entry(**entry) for entry in added]
        return Accepted(entries, range(0) if end is None else range(entries[0].index, end))


def batch_of(value: bytes | None) -> Record:
    """Return the checked `ServiceLogBatch` of a record; raises EventError or InvalidChangeError."""
    name, batch = decode_event(value or b"")
    if name != EVENT:
        raise MalformedEventError(f"{name} in a service log")
    check_batch(batch)
    return batch
