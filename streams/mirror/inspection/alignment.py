"""Compares a consumer's position in two logs by the records around it. Pure."""

from collections import Counter
from collections.abc import Sequence
from typing import NamedTuple


class Digest(NamedTuple):
    """A record's offset, and hashes of its content and of its key."""

    offset: int
    content: str
    key: str


class Window(NamedTuple):
    """The records of an offset range; a size limit left out its last `unread_offsets`."""

    records: Sequence[Digest]
    unread_offsets: int = 0

    def split(self, position: int) -> tuple[list[Digest], list[Digest]]:
        """Return the records before a position, and those from it on."""
        before = [record for record in self.records if record.offset < position]
        return before, [*self.records[len(before) :]]


class Comparison(NamedTuple):
    """What changes for a consumer that continues in another log.

    Attributes:
        missing: Records that it has yet to read and would not get there.
        leading: Records that it would get there before its first unread one.
        unmatched: Unread records that may lie beyond the compared part of the other log.
    """

    missing: list[Digest]
    leading: list[Digest]
    unmatched: int


def align(log: Window, position: int, other: Window) -> int | None:
    """Return the offset in `other` after the last record that was read; None if there is none.

    Both windows must end at the same record. Either may have lost records to compaction or
    retention, which is why identical records are matched from the end.
    """
    read, unread = log.split(position)
    read_contents = {record.content for record in read}
    _, matched = _match(unread, other.records, from_end=True)
    before = other.split(min(matched))[0] if matched else other.records
    return next((r.offset + 1 for r in reversed(before) if r.content in read_contents), None)


def first_unread(log: Window, other: Window, other_end: int) -> int | None:
    """Return the offset in `other` for a reader that has read none of `log`, and all before it.

    Both windows must end at the same record. None if `other` lacks one of the records.
    """
    missing, matched = _match(log.records, other.records, from_end=True)
    return None if missing else min(matched, default=other_end)


def compare(
    unread: Sequence[Digest],
    ahead: Sequence[Digest],
    *,
    same_end: bool,
    is_partial: bool,
    is_compacted: bool,
) -> Comparison:
    """Compare what a consumer has yet to read with what it would read in another log.

    Args:
        unread: Its next records where it is now.
        ahead: Its next records in the other log.
        same_end: Both end at the same record.
        is_partial: `ahead` may end before `unread` does.
        is_compacted: A record that a later one supersedes may be absent.
    """
    missing, matched = _match(unread, ahead, from_end=same_end)
    unmatched = 0
    if is_partial:
        while missing and missing[-1] == unread[-1 - unmatched]:
            missing.pop()
            unmatched += 1
    if is_compacted:
        latest = {record.key: record for record in unread}
        missing = [record for record in missing if latest[record.key] == record]
    first = min(matched, default=None)
    leading = [record for record in ahead if first is None or record.offset < first]
    return Comparison(missing, leading, unmatched)


def _match(
    wanted: Sequence[Digest], offered: Sequence[Digest], *, from_end: bool
) -> tuple[list[Digest], list[int]]:
    """Pair equal records; return the wanted ones left over and the offsets of those taken."""
    step = -1 if from_end else 1
    open_counts = Counter(record.content for record in wanted)
    taken, left_over = [], []
    for record in offered[::step]:
        if open_counts[record.content]:
            open_counts[record.content] -= 1
            taken.append(record.offset)
    for record in wanted[::-step]:
        if open_counts[record.content]:
            open_counts[record.content] -= 1
            left_over.append(record)
    return sorted(left_over), taken
