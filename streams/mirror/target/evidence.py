"""What is observed of a mirror partition, and the problems that it reveals. Pure and frozen.

*Evidence* is the last checks of a partition's two ends. Status is derived from it and its age.
"""

from collections.abc import Sequence
from typing import Final, NamedTuple

from connectors.batches.record_batch import read_header
from connectors.log import EpochOffset, PartitionOffsets, TopicPartition, Written
from streams.mirror.model.problems import Cause, Problem
from streams.mirror.positions.records import Position
from streams.mirror.protocol.units import Range
from streams.mirror.rules.rule import BATCH_BYTES_MAX
from streams.mirror.topics.topic import MirroredTopic

UNEXPLAINED_MAX: Final = 16  # the latest ranges are kept
USUAL_DELAY_MS: Final = 3_000  # `caught_up_ms` is this old even when nothing is wrong


class EndCheck(NamedTuple):
    """The offsets of a mirror partition at `asked_s`, when it had to reach `required_end`."""

    tp: TopicPartition
    bounds: PartitionOffsets
    required_end: EpochOffset | None
    asked_s: float


class BeyondPosition(NamedTuple):
    """Hashes of the first records that a mirror partition holds beyond its stored position."""

    hashes: frozenset[str] = frozenset()


class Scanned(NamedTuple):
    """Unexplained ranges that need no more reading."""

    gaps: Sequence[range]


class Trimmed(NamedTuple):
    """Has a warning if the source retains records before the mirror partition's start."""

    warning: Problem | None = None


Finding = EndCheck | BeyondPosition | Scanned | Trimmed | Problem
"""What a check returns; a problem says why the mirror partition cannot be checked."""


class Evidence(NamedTuple):
    """The results of the checks and commits so far.

    Attributes:
        checked_s: When the end of the mirror partition was last found intact.
        problem: Why the latest such check failed.
        bounds: What the last successful one found.
        accounted_to: There is no unnoticed foreign record before this offset...
        unexplained: ...except perhaps in these ranges between our transactions.
    """

    checked_s: float | None = None
    problem: Problem | None = None
    bounds: PartitionOffsets | None = None
    trimmed: Problem | None = None
    accounted_to: int = 0
    unexplained: tuple[range, ...] = ()
    hashes_beyond_position: frozenset[str] = frozenset()

    @property
    def start_offset(self) -> int:
        """Of the mirror partition; 0 until it is known."""
        return 0 if self.bounds is None else self.bounds.start_offset

    def after_start(self, stable: int, end: EpochOffset | None, now_s: float) -> "Evidence":
        """Take the last stable offset, and the end that the stored position requires."""
        accounted_to = stable if end is None else max(self.accounted_to, _after_marker(end))
        return self._replace(checked_s=now_s, problem=None, accounted_to=accounted_to)

    def after_commit(
        self, written: Written, end: EpochOffset, now_s: float, *, has_marker: bool = True
    ) -> "Evidence":
        """Take a commit that wrote records."""
        gaps, expected = [], self.accounted_to
        for batch, offset in zip(written.batches, written.offsets, strict=True):
            if offset > expected:
                gaps.append(range(expected, offset))
            expected = offset + read_header(batch).record_count
        accounted = self._accounted(gaps, _after_marker(end) if has_marker else end.offset)
        return accounted._replace(checked_s=now_s, hashes_beyond_position=frozenset())

    def after(self, finding: Finding, *, is_writing: bool) -> "Evidence":
        """Take a finding; while we are writing, the newest offsets may be our own."""
        match finding:
            case EndCheck():  # for every partition, every few seconds: `_replace` is too slow
                gap = range(self.accounted_to, finding.bounds.last_stable_offset)
                accounted = self._accounted([gap], gap.stop) if gap and not is_writing else self
                problem = self._open_transaction(finding)
                return Evidence._make((finding.asked_s, problem, finding.bounds, *accounted[3:]))
            case BeyondPosition(hashes):
                return self._replace(hashes_beyond_position=hashes)
            case Scanned(gaps):
                return self._replace(unexplained=(*(g for g in self.unexplained if g not in gaps),))
            case Trimmed(warning):
                return self._replace(trimmed=warning)
            case Problem():
                return self._replace(problem=finding)

    def is_stuck(self, bounds: PartitionOffsets) -> bool:
        """Tell whether a transaction was already open at the last check; ours end sooner."""
        if (last := self.bounds) is None:
            return False
        return last.high_watermark > last.last_stable_offset == bounds.last_stable_offset

    def _open_transaction(self, check: EndCheck) -> Problem | None:
        stable, end = check.bounds.last_stable_offset, check.required_end
        if not self.is_stuck(check.bounds) or end is None or stable >= end.offset:
            return None
        text = f"an open transaction hides {check.tp[0]}/{check.tp[1]} from offset {stable} on"
        return Problem(Cause.OPEN_TRANSACTION, text)

    def _accounted(self, gaps: Sequence[range], offset: int) -> "Evidence":
        unexplained = (*self.unexplained, *gaps)[-UNEXPLAINED_MAX:]
        return self._replace(accounted_to=offset, unexplained=unexplained)


class Totals(NamedTuple):
    """What this node has committed since it started; see `CopyStatus`."""

    records: int = 0
    size_bytes: int = 0
    timed_records: int = 0
    latency_sum_ms: int = 0

    def plus(self, batches: Sequence[bytes], now_ms: int) -> "Totals":
        """Count batches that were committed just now."""
        records, size_bytes, timed_records, latency_sum_ms = self
        for header in map(read_header, batches):
            records += header.record_count
            first_ms, last_ms = header.first_time_ms, header.last_time_ms
            if last_ms >= 0:
                # A joined batch may span seconds. After compaction, the first may be no record's.
                mean_ms = (first_ms + last_ms) // 2 if 0 <= first_ms < last_ms else last_ms
                timed_records += header.record_count
                latency_sum_ms += header.record_count * max(0, now_ms - mean_ms)
        return Totals(records, size_bytes + sum(map(len, batches)), timed_records, latency_sum_ms)


def missed_deletes(topic: MirroredTopic, part: Range, behind_ms: int) -> Problem | None:
    """Warn if the source may have cleaned away a tombstone before we could read it."""
    tombstone_ms = topic.tombstone_ms
    if tombstone_ms is None or behind_ms <= max(tombstone_ms, USUAL_DELAY_MS):
        return None
    record_count = sum(read_header(batch).record_count for batch in part.batches)
    if record_count >= part.to_offset - part.from_offset:
        return None
    text = (
        f"{part.topic} was behind for longer than its delete.retention.ms ({tombstone_ms}), "
        "so deletes may be missing"
    )
    refill = f"{topic.target_name} to have it copied again"
    return Problem(Cause.DELETES_MAY_BE_MISSING, text, refill=refill)


def foreign_records(target: TopicPartition, offset: int, *, may_be_repeats: bool) -> Problem:
    """Return the warning about records that we did not write, or not knowingly."""
    origin = "usually from another producer"
    if may_be_repeats:
        origin = "repeats or another producer's; `dwcp mirror verify` tells which"
    text = (
        f"{target[0]}/{target[1]} holds records from offset {offset} on that the stored position "
        f"does not account for, {origin}"
    )
    return Problem(Cause.FOREIGN_RECORDS, text)


def bad_record(part: Range, written: Written) -> Problem | None:
    """Return why the record after those that were written cannot be copied, if that is so."""
    if (refused := written.refused) is not None:
        cause = Cause.RECORD_TOO_LARGE if refused.is_too_large else Cause.RECORD_REFUSED
        cure = f"change the settings of {refused.topic} to accept it"
        if refused.is_too_large:
            cure = (
                f"raise max.message.bytes of {refused.topic}, and segment.bytes if it is lower. "
                "A lower max.request.size of the client has to be raised too, with a restart"
            )
        text = f"{refused}; mirroring goes on by itself once you {cure}"
        return Problem(cause, text, refused.offset + 1)
    if written.rest or not part.too_large_bytes:
        return None
    text = (
        f"{part.topic}/{part.partition}: the record at offset {part.to_offset} has "
        f"{part.too_large_bytes:,} bytes, more than a link carries ({BATCH_BYTES_MAX:,})"
    )
    return Problem(Cause.RECORD_TOO_LARGE, text, part.to_offset + 1)


def unplaced(topic: MirroredTopic, number: int, matched_offset: int | None) -> Problem:
    """Return why a partition without a position does not start."""
    text = (
        f"{topic.target_name} holds records, or has held some, and it is not known which of the "
        "source they are"
    )
    if matched_offset is not None:
        text = (
            f"{topic.target_name}/{number} has no stored position, but its last records equal "
            f"those before offset {matched_offset} of the source"
        )
    if (origin := topic.marked_for) is not None:
        text += f"; it is the mirror topic of {origin[1]} from {origin[0]}"
    return Problem(Cause.UNKNOWN_POSITION, text, matched_offset)


def rollback(before: Position, now: Position) -> Problem | None:
    """No writer moves the target's end back, except under the new leader that truncated it.

    One that cannot be fenced may; the records that it passes over are then found by content.
    """
    old, new = before.target_end, now.target_end
    if old is None or new is None or now.is_at_least_once or before.ids != now.ids:
        return None
    if new.offset >= old.offset or new.leader_epoch > old.leader_epoch:
        return None
    text = f"dwcp.mirror lost the position {before.offset} and has {now.offset} again"
    return Problem(Cause.UNKNOWN_POSITION, text, before.offset)


def _after_marker(end: EpochOffset) -> int:
    """Return the offset after the commit marker that follows a transaction's last record."""
    return end.offset + 1
