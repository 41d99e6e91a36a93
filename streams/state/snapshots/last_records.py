"""The last record that a region has of each origin's log. Pure.

A log that is restored from a backup keeps its topic id and gives out offsets again. A record's
append time tells the two histories apart. A checksum of its value could not, because residency and
conversion change values on their way.
"""

import json
from typing import Final, NamedTuple

from connectors.log import Headers, LogRecord

HEADER: Final = "dwcp.last-records"  # of a snapshot's manifest


class LastRecord(NamedTuple):
    """A record's offset and append time in its origin's log."""

    offset: int
    time_ms: int

    @classmethod
    def of(cls, record: LogRecord) -> "LastRecord":
        """Describe a record that has its origin's offset."""
        return cls(record.offset, record.record_time_ms)


class LastRecords(dict[str, LastRecord]):
    """Of one partition, by origin. A manifest may lack them."""

    def note(self, origin: str, offset: int, time_ms: int) -> None:
        """Remember a record that is durable here, unless a later one is."""
        if offset > (self[origin].offset if origin in self else -1):
            self[origin] = LastRecord(offset, time_ms)

    def to_headers(self) -> Headers:
        """Return what a manifest keeps."""
        return ((HEADER, json.dumps(self).encode()),) if self else ()

    def load(self, headers: Headers) -> None:
        """Take a manifest's records in place of ours."""
        self.clear()
        for origin, (offset, time_ms, *_) in json.loads(dict(headers).get(HEADER, b"{}")).items():
            self[origin] = LastRecord(offset, time_ms)
