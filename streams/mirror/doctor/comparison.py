"""Counts what a copy lacks and repeats, by content alone, so whoever made it. Pure.

The n-th of several equal records in the copy is paired with the n-th in the source. That needs a
common beginning: offset 0 of both logs, or a record whose place is certain. Source records after
the last pair are lag, unless the replicator has stored an offset beyond them.
"""

from collections import Counter
from collections.abc import Sequence
from typing import Final, NamedTuple

from connectors.log import PartitionOffsets
from streams.mirror.inspection.alignment import Digest, compare
from streams.mirror.model.copy_status import total

VARIED: Final = 0.99  # with this share of distinct records, a single one shows a place
ANCHOR_RECORDS: Final = 64  # otherwise so many in a row have to


class Hashed(NamedTuple):
    """A record; `content` leaves its timestamp out."""

    offset: int
    content: str
    key: str
    time_ms: int
    is_tombstone: bool = False

    def digest(self, *, has_times: bool) -> Digest:
        """Return what is compared of it."""
        content = f"{self.content}@{self.time_ms}" if has_times else self.content
        return Digest(self.offset, content, self.key)


class Excerpt(NamedTuple):
    """The committed records at some offsets of a partition."""

    records: Sequence[Hashed]
    offsets: range
    bounds: PartitionOffsets
    is_compacted: bool = False

    @property
    def has_start(self) -> bool:
        """Whether the partition holds nothing earlier."""
        return self.offsets.start <= self.bounds.start_offset

    @property
    def has_end(self) -> bool:
        """Whether the partition holds nothing later that is committed."""
        return self.offsets.stop >= self.bounds.last_stable_offset

    @property
    def may_be_cleaned(self) -> bool:
        """Whether compaction may have removed some of its records."""
        return self.is_compacted and len(self.records) < len(self.offsets)


class Counts(NamedTuple):
    """Records that a reader does not get, and gets again; None is unknown."""

    missing: int | None = None
    repeated: int | None = None


class IncomparableError(Exception):
    """The records do not tell which of the copy's belong to which of the source's."""


class CopyComparison:
    """An excerpt of a copy beside its originals; raises IncomparableError.

    Args:
        owed: The source offsets that the copy must hold, besides those between its own records.
        reversed_at: The source offset before which a failback may have left stranded records.

    Attributes:
        source_offsets: What was compared; `copy_offsets` likewise.
        missing: Source records that the copy lacks, unless compaction explains that.
        stranded: Source records that it lacks because of a failback.
        repeats: The copy's records that it holds more often than the source.
        foreign: Its records that are not committed in the source.
        lag: The source's later records; offsets, where they were not read.
        doubt: Why one of `counts` is unknown.
    """

    def __init__(
        self, source: Excerpt, copy: Excerpt, owed: range, *, has_times: bool, reversed_at: int = 0
    ) -> None:
        self._source, self._copy, self._has_times = source, copy, has_times
        originals = [record.digest(has_times=has_times) for record in source.records]
        copies = [record.digest(has_times=has_times) for record in copy.records]
        self._occurrences = known = Counter(record.content for record in originals)
        originals, copies, unpaired, surplus = _pair(source, copy, originals, copies)
        absent = {record.offset for record in unpaired}
        paired = [record for record in originals if record.offset not in absent]
        start = source.offsets.start if copy.has_start or not originals else originals[0].offset
        end = max(paired[-1].offset + 1 if paired else start, min(owed.stop, source.offsets.stop))
        left_out = copy.records[: len(copy.records) - len(copies)]
        copy_start = left_out[-1].offset + 1 if left_out else copy.offsets.start
        self.source_offsets = range(start, end)
        self.copy_offsets = range(copy_start, copy.offsets.stop)
        self._copies = copies
        self._cleaned = self._cleaned_away(unpaired)
        # A log loses records only at its ends, so a gap after its first record was always there.
        intact_from = paired[0].offset if paired else end
        earlier = range(intact_from if copy.bounds.start_offset else 0, reversed_at)
        self.stranded = {r for r in unpaired if r.offset in earlier} - self._cleaned
        self._cleaned |= self.stranded
        self._originals = [record for record in originals if record.offset < end]
        self.compared = len(self._originals)
        self.lag = len(originals) - self.compared
        self.lag += source.bounds.last_stable_offset - source.offsets.stop
        due = range(min(owed.start, paired[0].offset if paired else end), end)
        self.missing = [r for r in unpaired if r.offset in due and r not in self._cleaned]
        self.repeats = [record for record in surplus if record.content in known]
        self.foreign = [r for r in surplus if r.content not in known and not source.may_be_cleaned]
        if source.offsets.stop < source.bounds.high_watermark:  # the last ones may be there
            last_known = max((r.offset for r in copies if r.content in known), default=-1)
            self.foreign = [record for record in self.foreign if record.offset < last_known]
        distinct = [r.offset for r in paired if known[r.content] == 1 and not source.may_be_cleaned]
        is_paired_to_end = not (self.lag or source.may_be_cleaned)
        self._certain_to = end if is_paired_to_end else max([owed.stop, *distinct])
        about_missing, about_repeats = self._doubt_missing(), self._doubt_repeats()
        self.doubt = about_missing or about_repeats
        self.counts = Counts(
            None if about_missing else len(self.missing),
            None if about_repeats else len(self.repeats),
        )

    @property
    def is_restamped(self) -> bool:
        """Whether a missing record is in the copy with another timestamp."""
        missing = {record.offset for record in self.missing}
        contents = {record.content for record in self._source.records if record.offset in missing}
        return bool(contents) and any(
            record.digest(has_times=True).content not in self._occurrences
            for record in self._copy.records
            if record.content in contents
        )

    @property
    def is_faithful(self) -> bool:
        """Whether both are equal, timestamps included, and end with a distinct record."""
        last, originals = self._copies[-1:], self._originals[-1:]
        is_distinct = bool(last) and self._occurrences[last[0].content] == 1
        is_equal = self._has_times and self.counts == (0, 0) and not self.foreign
        return is_equal and is_distinct and [r.content for r in originals] == [last[0].content]

    @property
    def copied_to(self) -> int:
        """The source offset after the last record of a copy that `is_faithful`."""
        return self._originals[-1].offset + 1

    def covers(self, source_offset: int, copy_offset: int) -> bool:
        """Tell whether a consumer's offsets in both logs lie within what was compared."""
        is_within = source_offset <= self.source_offsets.stop
        is_within &= copy_offset <= self.copy_offsets.stop
        has_begun = source_offset >= self.source_offsets.start
        has_begun &= copy_offset >= self.copy_offsets.start
        return has_begun and (is_within or self._copy.has_end)

    def failover(self, source_offset: int, copy_offset: int) -> Counts:
        """Count what a consumer skips and repeats here, if it moves between `covers` offsets."""
        unread = [record for record in self._originals if record.offset >= source_offset]
        ahead = [record for record in self._copies if record.offset >= copy_offset]
        stranded = {record.content for record in self.stranded}
        skipped = {r for r in _unpaired(unread, ahead) if r.content not in stranded} - self._cleaned
        surplus = _unpaired(ahead, unread)
        repeated: int | None = sum(record.content in self._occurrences for record in surplus)
        if self._source.may_be_cleaned:
            repeated = total([repeated, self._cleaned_repeats(source_offset, unread, ahead)])
        if self.counts.repeated is None and self.repeats[-1].offset >= copy_offset:
            repeated = None
        if self._source.may_be_cleaned or self._copy.may_be_cleaned:
            is_alike = any(self._occurrences[r.content] > 1 for r in (*skipped, *surplus))
            if is_alike or any(record.offset >= self._certain_to for record in skipped):
                return Counts()  # compaction may have left different ones of equal records
        return Counts(None if self.counts.missing is None else len(skipped), repeated)

    def _cleaned_repeats(
        self, source_offset: int, unread: Sequence[Digest], ahead: Sequence[Digest]
    ) -> int | None:
        """Count records that the consumer has read, and that only the copy still holds."""
        ahead_of_unread = compare(unread, ahead, same_end=True, is_partial=False, is_compacted=True)
        is_gone = [record.content not in self._occurrences for record in ahead_of_unread.leading]
        is_in_gap = bool(unread) and unread[0].offset > source_offset
        return None if is_in_gap and is_gone[-1:] == [True] else sum(is_gone)

    def _cleaned_away(self, unpaired: Sequence[Digest]) -> set[Digest]:
        """Return the source's records that compaction may have removed from the copy."""
        if not self._copy.may_be_cleaned:
            return set()
        latest = {record.key: record for record in self._source.records}
        # A key with a translated schema id is recognised by its record.
        keys = {r.digest(has_times=self._has_times).content: r.key for r in self._source.records}
        kept = {keys.get(record.content, record.key): record.content for record in self._copies}
        return {
            record
            for record in unpaired
            if latest[record.key].offset > record.offset
            or kept.get(record.key) == record.content
            or (latest[record.key].is_tombstone and record.key not in kept)
        }

    def _doubt_missing(self) -> str:
        is_last_known = not self._copies or self._copies[-1].content in self._occurrences
        if self._copy.has_end and not (is_last_known or self._source.has_end):
            return "its last records were not found in the part of the source that was read"
        if self.missing and self._copy.may_be_cleaned and not self._copy.has_end:
            return "compaction may have removed the records that it lacks"
        if self.missing and self.missing[-1].offset >= self._certain_to:
            return "equal records or compaction hide whether its last gaps are lag"
        return ""

    def _doubt_repeats(self) -> str:
        if self.repeats and self._source.may_be_cleaned:
            return "it holds equal records, of which compaction may have left one in the source"
        is_cut = self.source_offsets.stop + ANCHOR_RECORDS > self._source.offsets.stop
        if self.repeats and is_cut and not self._source.has_end:
            return "the source may hold equal records beyond the part that was read"
        compared = {record.content for record in self._originals}
        if any(record.content not in compared for record in self.repeats):
            return "it goes back to records from before the window"
        return ""


class _Pairing(NamedTuple):
    """The records of both logs from a common start, and those of each without a partner."""

    originals: list[Digest]
    copies: list[Digest]
    unpaired: list[Digest]
    surplus: list[Digest]


def _pair(
    source: Excerpt, copy: Excerpt, originals: list[Digest], copies: list[Digest]
) -> _Pairing:
    has_expired = source.has_start and source.offsets.stop > 0 and not originals
    if has_expired or (copy.has_start and not copies):
        return _Pairing(originals, [], originals, [])
    in_source, in_copy = _anchor(source, copy, originals, copies)
    unpaired = _unpaired(originals[in_source:], copies[in_copy:])
    surplus = _unpaired(copies[in_copy:], originals[in_source:])
    if not copy.has_start:
        return _Pairing(originals[in_source:], copies[in_copy:], unpaired, surplus)
    # Earlier records pair up backwards; the copy's first ones may have expired at the source.
    earlier, leading = originals[:in_source], copies[:in_copy]
    expired = {*_unpaired(leading[::-1], earlier)}
    first = next((n for n, record in enumerate(leading) if record not in expired), in_copy)
    surplus = leading[first:] + surplus
    unpaired = _unpaired(earlier[::-1], surplus) + unpaired
    return _Pairing(originals, copies[first:], unpaired, _unpaired(surplus, earlier))


def _anchor(
    source: Excerpt, copy: Excerpt, originals: Sequence[Digest], copies: Sequence[Digest]
) -> tuple[int, int]:
    """Return the indexes of an original and its copy, where no other could be meant."""
    contents = {record.content for record in originals}
    if not any(record.content in contents for record in copies):
        raise IncomparableError("none of its last records was found in the source")
    if source.offsets.start == copy.offsets.start == 0:
        return 0, 0
    is_varied = len(contents) >= VARIED * len(originals)
    length = 1 if is_varied else min(ANCHOR_RECORDS, len(originals), len(copies))
    source_runs, copy_runs = _runs(originals, length), _runs(copies, length)
    in_source, in_copy = Counter(source_runs), Counter(copy_runs)
    # The first of two copies may be that of an equal record which the source has dropped.
    has_dropped = source.may_be_cleaned or (source.has_start and source.offsets.start > 0)
    for index, run in enumerate(copy_runs):
        if in_source[run] == 1 and (in_copy[run] == 1 or not has_dropped):
            return source_runs.index(run), index
    raise IncomparableError("its records are too alike to find their place in the source")


def _runs(records: Sequence[Digest], length: int) -> list[int]:
    """Hash each record together with its successors."""
    contents = (*(record.content for record in records),)
    return [hash(contents[n : n + length]) for n in range(len(contents) - length + 1)]


def _unpaired(records: Sequence[Digest], others: Sequence[Digest]) -> list[Digest]:
    """Return the records that `others` lacks; of equal ones, the last."""
    return compare(records, others, same_end=False, is_partial=False, is_compacted=False).missing
