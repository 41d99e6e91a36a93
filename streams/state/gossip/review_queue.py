"""Holds a partition's fetched records until their amendments are known. Pure.

Those stand further on in the same log, after an outage of the owner behind its whole backlog. So
the reader never stops: of what does not fit here, only the offsets are kept, to be read again.
"""

import math
from bisect import bisect_left
from collections import deque
from collections.abc import Sequence
from typing import Final, NamedTuple

from connectors.log import LogRecord, RecordRange
from connectors.records import record_sizes
from schemas.amendments import SWITCH
from schemas.state_records import MARK
from streams.state.records.previews import Reviewed, as_preview, reviewed_end_of

HELD_BYTES_MAX: Final = 2 << 20
RECORD_BYTES: Final = 200  # in memory, beside its content


class Span(NamedTuple):
    """Offsets whose records were fetched but not kept."""

    from_offset: int
    to_offset: int
    size_bytes: int


class ReviewQueue:
    """Takes consecutive ranges of `dwcp.state`, and gives them back with previews.

    Attributes:
        held: The next records, without a hole.
        dropped: What follows them.
    """

    def __init__(self, partition: int) -> None:
        self.held = RecordRange(partition, 0, 0, [])
        self.dropped: deque[Span] = deque()
        self._held_bytes = 0
        self._previews: deque[tuple[int, LogRecord]] = deque()  # with their changes' offsets
        self._fetched_end = 0
        self._reviewed_end = 0  # the records before it have all their previews here
        self._has_switch = False
        self._is_review_behind = False

    @property
    def is_empty(self) -> bool:
        """Whether nothing is in `held`."""
        return self.held.from_offset == self.held.to_offset

    @property
    def is_ready(self) -> bool:
        """Whether `take` would return something."""
        records = self.held.records
        return not self.is_empty and bool(
            not records or self._previews or not self._awaits_verdict(records[0])
        )

    @property
    def is_full(self) -> bool:
        """Whether more would have to be read twice, only because the owner applies more slowly."""
        return self._is_review_behind and self._held_bytes >= HELD_BYTES_MAX and not self.dropped

    def add(self, part: RecordRange) -> None:
        """Take the next fetched range."""
        first_offset = part.from_offset if self.is_empty else self.held.from_offset
        for record in part.records:
            if record.headers:
                self._note_verdict(record, first_offset)
            elif record.value == SWITCH:
                self._has_switch = True
        self._fetched_end = part.to_offset
        if not self.dropped and self._held_bytes < HELD_BYTES_MAX:
            self.hold(part)
            return
        span = Span(part.from_offset, part.to_offset, _size_bytes(part.records))
        if self.dropped and self.dropped[-1].size_bytes + span.size_bytes <= HELD_BYTES_MAX // 4:
            previous = self.dropped.pop()
            span = Span(previous.from_offset, span.to_offset, previous.size_bytes + span.size_bytes)
        self.dropped.append(span)

    def begin_dropping(self) -> None:
        """Give up waiting for the owner."""
        self.dropped.append(Span(self._fetched_end, self._fetched_end, 0))

    def hold(self, part: RecordRange) -> None:
        """Append a range to `held`, such as the first of `dropped` when it was read again."""
        if self.is_empty:
            self.held, self._held_bytes = part, _size_bytes(part.records)
            return
        # A peer drops what it has stored already, but not what one range repeats.
        new = [record for record in part.records if record.offset >= self.held.to_offset]
        self._held_bytes += _size_bytes(new)
        to_offset = max(self.held.to_offset, part.to_offset)
        self.held = self.held._replace(to_offset=to_offset, records=[*self.held.records, *new])

    def note_reviewed(self, reviewed: Reviewed | None) -> None:
        """Take the owner's word; None if it has applied no switch to merge rules 2."""
        if reviewed is None:
            reviewed = Reviewed(0 if self._has_switch else self._fetched_end, 0)
        if reviewed.amendments_end <= self._fetched_end:
            self._reviewed_end = max(self._reviewed_end, min(reviewed.end, self._fetched_end))
        self._is_review_behind = reviewed.end <= self.held.from_offset

    def take(self) -> RecordRange:
        """Return the held records that have their verdicts, each after its previews."""
        held = self.held
        plain_end = min(self._reviewed_end, self._previews[0][0] if self._previews else math.inf)
        shipped = held.records[: bisect_left(held.records, (plain_end,))]  # they have no previews
        rest = held._replace(from_offset=held.to_offset, records=[])
        for index, record in enumerate(held.records[len(shipped) :], len(shipped)):
            while self._previews and self._previews[0][0] <= record.offset:
                shipped.append(self._previews.popleft()[1])
            if record.offset >= self._reviewed_end and self._awaits_verdict(record):
                rest = held._replace(from_offset=record.offset, records=held.records[index:])
                break
            shipped.append(record)
        self._held_bytes -= _size_bytes(held.records[: len(held.records) - len(rest.records)])
        self.held = rest
        return held._replace(to_offset=rest.from_offset, records=shipped)

    def _awaits_verdict(self, record: LogRecord) -> bool:
        is_change = record.value != MARK and reviewed_end_of(record) is None
        return is_change and record.offset >= self._reviewed_end

    def _note_verdict(self, record: LogRecord, first_offset: int) -> None:
        end = reviewed_end_of(record)
        if end is None or end < self._reviewed_end:
            return
        self._reviewed_end = end
        if record.value != MARK and end >= first_offset:
            self._previews.append((end, as_preview(record, end)))


def _size_bytes(records: Sequence[LogRecord]) -> int:
    return RECORD_BYTES * len(records) + sum(record_sizes(records))
