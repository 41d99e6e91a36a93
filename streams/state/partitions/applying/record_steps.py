"""What a partition does with a record that the consumer has delivered. Pure.

A partition must apply each topic in order and without holes, but the consumer promises neither.
After a rebalance it delivers some records again, or goes on behind records that another node has
consumed. And offsets have harmless gaps, where Kafka keeps transaction markers or aborted records.

So the consumer also says from which offset on it has left nothing out, `gap_from`. For example, a
partition is at position 7 and gets offset 9. With `gap_from` 7, offsets 7 and 8 hold no record, and
9 is applied. With `gap_from` 9 they may hold some, so the partition reads them from Kafka first.
"""

from enum import Enum, auto

from connectors.log import LogRecord
from streams.topics import UNREADABLE


class RecordStep(Enum):
    """The next step for a delivered record."""

    APPLY = auto()
    """Apply it. If it is a duplicate, the version vector sees to it that nothing changes."""
    SKIP = auto()
    """Go on with the next record."""
    WAIT = auto()
    """Leave it in Kafka until the topic's pause ends. The pause looks at it: it may be the end."""
    REPLAY_GAP = auto()
    """Read the records before it from Kafka and apply them, and then apply it."""
    REPLAY_DAMAGED = auto()
    """Read up to it and including it from Kafka, which gets the record or reports the damage."""


def next_step(
    record: LogRecord,
    *,
    gap_from: int | None,
    position: int,
    replayed_end: int,
    snapshot_end: int,
    is_paused: bool,
) -> RecordStep:
    """Return what to do with a delivered record.

    Args:
        record: The record, or the stand-in for one that the consumer could not read.
        gap_from: No committed record stands between this offset and the record; None if unknown.
        position: The next offset to apply in its topic.
        replayed_end: The partition has read the records before this offset itself, because it
            could not wait for the consumer. They are no duplicates to be counted.
        snapshot_end: The records before this offset must not be applied. They are in the
            snapshot, or an operator has passed over them with `dwcp topics accept`.
        is_paused: An earlier record of the topic cannot be applied yet.
    """
    if record.offset < replayed_end:
        return RecordStep.SKIP
    if record.headers == UNREADABLE:
        return RecordStep.REPLAY_DAMAGED
    if is_paused:
        return RecordStep.WAIT
    if record.offset < snapshot_end:
        return RecordStep.SKIP
    has_gap = position < record.offset
    is_gap_empty = gap_from is not None and gap_from <= position
    if has_gap and not is_gap_empty:
        return RecordStep.REPLAY_GAP
    return RecordStep.APPLY
