"""Divides a run of records into *stretches*, each of which is applied in one call. Pure.

Most records are *usual*: changes that need nothing but their join. Those stay together. Every
other record is a stretch by itself, so its callers have only a stretch's first record to look at.

For example, offsets 4 to 9 of our log hold changes, but 6 is a time mark, and 8 has an idempotency
key in a header. The stretches are 4 to 5, 6, 7, 8 and 9.
"""

from collections.abc import Callable, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple, Self

from connectors.log import LogRecord
from schemas.amendments import SWITCH
from schemas.errors import EventError
from schemas.input_forms import form_of
from schemas.registry import HEADER_BYTES, change_headers
from schemas.state_records import MARK
from streams import topics
from streams.state.crdt.outcomes import Entry, Position
from streams.state.records.replication import (
    OFFSET_DIGITS_MAX,
    OFFSET_HEADER,
    Origin,
    origin_headers,
    read_origin,
)

# A transaction's marker takes one offset. More may be aborted records, or records that are gone.
MARKER_OFFSETS: Final = 1
_OUR_HEADERS: Final = "dwcp"  # begins the name of each header that a node acts on


class Stretch(NamedTuple):
    """Records of one origin's log, as they stand in our topic and as entries of that log."""

    region: str
    records: Sequence[LogRecord]
    entries: Sequence[Entry]

    def position(self, index: int) -> Position:
        """Return where one of the records stands."""
        offset, time_ms, _, copy = self.entries[index]
        return Position(self.region, offset, time_ms, copy)

    def split(self, count: int) -> tuple[Self, Self | None]:
        """Return the first records, and the others if there are any."""
        if count == len(self.records):
            return self, None
        region, records, entries = self
        first = type(self)(region, records[:count], entries[:count])
        return first, type(self)(region, records[count:], entries[count:])


def own_stretches(
    region: str, records: Sequence[LogRecord], start: int, may_follow: Callable[[LogRecord], bool]
) -> Iterator[Stretch]:
    """Yield a run of our log. A later record that is not usual ends it, unless it `may_follow`."""

    def entries_at(index: int) -> list[Entry]:
        if usual := _usual_own(records, index):
            return usual
        offset, time_ms, _, value, _ = record = records[index]
        return [(offset, time_ms, value, None)] if index == start or may_follow(record) else []

    return _stretches(region, records, start, entries_at)


def copy_stretches(origin: Origin, copies: Sequence[LogRecord], start: int) -> Iterator[Stretch]:
    """Yield a run of the replica topic, given its first record's origin. Another one ends it."""
    return _stretches(origin.region, copies, start, partial(_copies_at, origin, copies))


def _stretches(
    region: str, records: Sequence[LogRecord], start: int, entries_at: Callable[[int], list[Entry]]
) -> Iterator[Stretch]:
    """Yield stretches from an index on, up to the next record that needs a `RecordStep`."""
    while entries := entries_at(start):
        stop = start + len(entries)
        yield Stretch(region, records[start:stop], entries)
        if stop == len(records) or not _follows(records[stop], records[stop - 1]):
            return
        start = stop


def _follows(record: LogRecord, previous: LogRecord) -> bool:
    gap = record.offset - previous.offset - 1
    return 0 <= gap <= MARKER_OFFSETS and record.headers != topics.UNREADABLE


def _usual_own(records: Sequence[LogRecord], start: int) -> list[Entry]:
    """Return the usual records of our log from an index on. Their offsets have no wide gap."""
    entries: list[Entry] = []
    known_headers, bytes_max = change_headers(), topics.SHIPPED_BYTES_MAX
    next_offset = records[start].offset
    for index in range(start, len(records)):
        offset, time_ms, key, value, headers = records[index]
        if not value or value == MARK or not 0 <= offset - next_offset <= MARKER_OFFSETS:
            break
        if headers and not _has_harmless_headers(records[index]):
            break
        if value[:HEADER_BYTES] not in known_headers and (value == SWITCH or form_of(value)):
            break
        if len(value) + len(key or b"") > bytes_max:
            break
        entries.append((offset, time_ms, value, None))
        next_offset = offset + 1
    return entries


def _has_harmless_headers(record: LogRecord) -> bool:
    """Tell whether they are only the producer's own, such as a trace, and name no schema."""
    for name, _ in record.headers:
        if name.startswith(_OUR_HEADERS):
            return False
    is_small = record.size_bytes <= topics.SHIPPED_BYTES_MAX
    return is_small and not form_of(record.value, record.headers)


def _copies_at(like: Origin, copies: Sequence[LogRecord], index: int) -> list[Entry]:
    if usual := _usual_copies(like, copies, index):
        return usual
    copy, time_ms, _, value, headers = copies[index]
    try:
        origin = read_origin(headers)
    except EventError:
        return []
    return [(origin.offset, time_ms, value, copy)] if origin[:2] == like[:2] else []


def _usual_copies(like: Origin, copies: Sequence[LogRecord], start: int) -> list[Entry]:
    """Return the usual copies of one log from an index on. Their origin's offsets ascend."""
    entries: list[Entry] = []
    same_log = origin_headers(like)[:-1]
    next_copy, last_offset = copies[start].offset, -1
    for index in range(start, len(copies)):
        copy, time_ms, _, value, headers = copies[index]
        if (
            headers[-3:-1] != same_log
            or value == MARK
            or not 0 <= copy - next_copy <= MARKER_OFFSETS
        ):
            break
        name, digits = headers[-1]
        if name != OFFSET_HEADER or not digits.isdigit() or len(digits) > OFFSET_DIGITS_MAX:
            break  # such as a preview
        if (offset := int(digits)) <= last_offset:
            break
        entries.append((offset, time_ms, value, copy))
        next_copy, last_offset = copy + 1, offset
    return entries
