"""Which offset of a copy a source offset became, and back. Pure.

A record keeps its place in the order, not its offset: transaction markers, aborted records and
compaction leave gaps on either side. So the writer of a copy notes one span for each run of batches
whose offsets moved alike. Records translate exactly. Positions of consumer groups also stand in
gaps, or inside batches that compaction thinned out: they become the first record that may not have
been read, so nothing is skipped.

A span without records, unless it is the first, flags the gap after it: other producers may have
written there.
"""

from bisect import bisect_right
from collections.abc import Iterable, Iterator, Sequence
from itertools import pairwise
from operator import itemgetter
from typing import Final, NamedTuple

from connectors.batches.record_batch import BatchHeader

SPANS_MAX: Final = 256  # of one partition; of older ones every second, fourth, ... is kept
INCREMENTS_MAX: Final = 16  # then a map is stored whole again
_SOURCE, _TARGET, _RECORD_COUNT = map(itemgetter, (0, 2, 3))  # of a `Span`


class Span(NamedTuple):
    """Records [source, source_end) stand at [target, target + record_count) in the copy."""

    source: int
    source_end: int
    target: int
    record_count: int

    @property
    def target_end(self) -> int:
        """Offset behind its last record in the copy."""
        return self.target + self.record_count

    @property
    def is_exact(self) -> bool:
        """Whether no offset is missing in between."""
        return self.record_count == self.source_end - self.source


class Hole(NamedTuple):
    """Between two spans: what stands at [source, source_end) is at [target, target_end).

    `target_end` is None where the copy ends.
    """

    source: int
    source_end: int
    target: int
    target_end: int | None

    def spans(self, headers: Iterable[BatchHeader]) -> list[Span]:
        """Return the spans in it, or none if they cannot be told: records are missing there.

        Args:
            headers: Of all batches that the copy has there.
        """
        found, source = [], self.source
        for header in headers:
            source_end = source + header.record_count
            found.append(Span(source, source_end, header.base_offset, header.record_count))
            if header.next_offset != found[-1].target_end:
                return []
            source = source_end
        return found if source == self.source_end else []


class OffsetMap:
    """The spans of one partition, ascending; there may be holes between them.

    Args:
        spans: What is known already.

    Attributes:
        increment_count: How many increments are stored on top of the last whole map.
    """

    def __init__(self, spans: Iterable[Sequence[int]] = ()) -> None:
        self.spans = [span if type(span) is Span else Span(*span) for span in spans]
        self.increment_count = 0
        self._may_have_flags = not all(map(_RECORD_COUNT, self.spans[1:]))  # saves a search
        self._unsaved: list[Span] = []  # from the last stored span on; empty: store it whole
        self._is_current = False  # a stored map may lack the last transactions

    @property
    def increment(self) -> list[Span]:
        """The last stored span, which may have grown, and all later ones; empty: store it whole."""
        is_smaller = 2 * len(self._unsaved) < len(self.spans)
        return self._unsaved if is_smaller and self.increment_count < INCREMENTS_MAX else []

    def snapshot(self) -> "OffsetMap":
        """Return the spans as they are now."""
        snapshot = OffsetMap()
        snapshot.spans, snapshot._may_have_flags = self.spans.copy(), self._may_have_flags
        return snapshot

    def note_saved(self) -> None:
        """Note that `increment` was stored or, if it is empty, the whole map."""
        self.increment_count = self.increment_count + 1 if self.increment else 0
        self._unsaved = self.spans[-1:]

    def apply_increment(self, spans: Sequence[Sequence[int]]) -> bool:
        """Add a stored increment; returns False if it does not continue this map."""
        first = Span(*spans[0])
        last = self.spans[-1] if self.spans else None
        if last is None or (last.source, last.target) != (first.source, first.target):
            return False
        self.spans[-1] = first
        for span in spans[1:]:
            self._append(Span(*span))
        self.increment_count += 1
        return True

    def add_transaction(self, spans: Iterable[Span], *, follows_marker: bool = True) -> None:
        """Note what one transaction wrote, and flag gaps that our marker does not explain.

        Even without a marker it begins a span: `verify` skips one whose start has expired.
        """
        for number, span in enumerate(spans):
            if self.spans and span.source >= (last := self.spans[-1]).source_end:
                markers = 1 if follows_marker and number == 0 and last.record_count else 0
                if span.target > last.target_end + markers:
                    source = span.source if self._is_current else last.source_end
                    self._append(Span(source, source, last.target_end, 0))
            self.add(span, may_join=follows_marker or number > 0)

    def unexplained(self, copied_to: int) -> list[Hole]:
        """Return the flagged gaps, and the end of the copy if the map does not reach it."""
        holes = [
            Hole(flag.source, after.source, flag.target, after.target)
            for flag, after in pairwise(self.spans[1:] if self._may_have_flags else ())
            if not flag.record_count
        ]
        last = self.spans[-1] if self.spans else Span(0, 0, 0, 0)
        if last.source_end < copied_to:
            holes.append(Hole(last.source_end, copied_to, last.target_end, None))
        return holes

    def add(self, span: Span, *, may_join: bool = True) -> None:
        """Note what was written last; if either log went back to older offsets, begin anew."""
        self._is_current = True
        last = self.spans[-1] if self.spans else None
        if last is not None and (span.source < last.source_end or span.target < last.target_end):
            self.spans, self._unsaved, last = [], [], None
        follows = last is not None and (span.source, span.target) == (
            last.source_end,
            last.target_end,
        )
        if last is not None and may_join and follows and last.is_exact and span.is_exact:
            count = last.record_count + span.record_count
            self.spans[-1] = Span(last.source, span.source_end, last.target, count)
            if self._unsaved:
                self._unsaved[-1] = self.spans[-1]
            return
        self._append(span)

    def _append(self, span: Span) -> None:
        self._may_have_flags |= bool(self.spans) and not span.record_count
        self.spans.append(span)
        if 0 < len(self._unsaved) < SPANS_MAX:
            self._unsaved.append(span)
        else:
            self._unsaved.clear()
        if len(self.spans) > SPANS_MAX:
            half = SPANS_MAX // 2 | 1
            pairs = zip(self.spans[1:half:2], self.spans[2:half:2], strict=True)
            self.spans[1:half] = [  # a flag that is dropped passes to the span before it
                kept if dropped.record_count else Span(kept.source, kept.source, kept.target, 0)
                for kept, dropped in pairs
            ]

    def to_target(self, position: int) -> int:
        """Return where a reader of the copy goes on that has read the source up to a position."""
        at = bisect_right(self.spans, position, key=_SOURCE) - 1
        if at < 0:
            return 0
        span = self.spans[at]
        if position >= span.source_end:
            return span.target_end
        return span.target + (position - span.source if span.is_exact else 0)

    def to_source(self, position: int) -> int:
        """Return where a reader of the source goes on that has read the copy up to a position."""
        at = bisect_right(self.spans, position, key=_TARGET) - 1
        if at < 0:
            return 0
        span = self.spans[at]
        if position >= span.target_end:
            return span.source_end
        return span.source + (position - span.target if span.is_exact else 0)

    def ranges(self, count: int) -> list[tuple[int, int, int, int]]:
        """Return about so many ranges that hold the same records, as the fields of a `Hole`."""
        if not self.spans:
            return []
        last, step = self.spans[-1], len(self.spans) // count + 1
        bounds = [(span.source, span.target) for span in self.spans[::step]]
        bounds.append((last.source_end, last.target_end))
        return [(a, b, c, d) for (a, c), (b, d) in pairwise(bounds)]

    def split_at(self, target: int) -> "OffsetMap":
        """Return a map in which a span begins at this offset of the copy, where that is known."""
        spans: list[Span] = []
        for span in self.spans:
            if span.is_exact and span.target < target < span.target_end:
                count = target - span.target
                source = span.source + count
                spans.append(Span(span.source, source, span.target, count))
                spans.append(Span(source, span.source_end, target, span.record_count - count))
            else:
                spans.append(span)
        return OffsetMap(spans)

    def hole_at(self, position: int, copied_to: int, *, in_copy: bool) -> Hole | None:
        """Return the hole that makes the translation of a position inexact, if there is one.

        Args:
            position: Of the source, or of the copy if `in_copy`.
            copied_to: The source's offset behind all that has been copied.
            in_copy: See `position`.
        """
        side = 2 if in_copy else 0
        at = bisect_right(self.spans, position, key=itemgetter(side)) - 1
        before = self.spans[at] if at >= 0 else Span(0, 0, 0, 0)
        end = before.target_end if in_copy else before.source_end
        if before[side] < position < end and not before.is_exact:
            return Hole(before.source, before.source_end, before.target, before.target_end)
        if position <= end:
            return None
        after = self.spans[at + 1 : at + 2]
        source_end, target_end = (after[0].source, after[0].target) if after else (copied_to, None)
        hole = Hole(before.source_end, source_end, before.target_end, target_end)
        return hole if hole.source < source_end else None


def spans_of(headers: Iterable[BatchHeader], targets: Iterable[int]) -> Iterator[Span]:
    """Yield the span of each batch, given where its first record stands in the copy."""
    for header, target in zip(headers, targets, strict=True):
        yield Span(header.base_offset, header.next_offset, target, header.record_count)
