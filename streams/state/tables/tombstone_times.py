"""Estimates when a database deleted a row, if only a tombstone without a time is left. Pure.

Compaction removes the delete's event, an unwrapping transformation drops it, and a tombstone by
hand never had one. Its timestamp tells when it was sent, which is too late if its connector was
behind. So it counts as being as far behind as the event before it, and as no later than the next.

For example, an event of 09:00 was sent at 11:00. A tombstone that is sent at 11:05 counts at 09:05.
"""

from typing import Final, NamedTuple

BURST_MS: Final = 1_000  # records that are sent within this time are taken for one connector's


class EventTime(NamedTuple):
    """When a database made a change, and when its event was sent."""

    time_ms: int
    sent_ms: int


def deleted_ms(sent_ms: int, before: EventTime | None, after: EventTime | None) -> int:
    """Return the time of a tombstone, given the nearest events of its partition."""
    estimate_ms = sent_ms if before is None else before.time_ms + max(0, sent_ms - before.sent_ms)
    if after is None:
        return estimate_ms
    earliest_ms = 0 if before is None else before.time_ms
    return min(estimate_ms, max(after.time_ms, earliest_ms))


def is_in_burst(sent_ms: int, event: EventTime | None) -> bool:
    """Tell whether a tombstone was sent together with an event, and so not by hand."""
    return event is not None and abs(sent_ms - event.sent_ms) <= BURST_MS
