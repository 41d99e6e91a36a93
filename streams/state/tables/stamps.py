"""The hybrid timestamps of rows. Pure.

A stamp's count is its record's *lane*: the input's partition, and how often the input was read
from its start. Within a lane the later record wins, and across lanes and regions the later time.

The merge rules refuse stamps that are older than seven days. An *old* record is therefore stamped
in the first quarter of an hour inside that limit, its *window*. The millisecond within the window
is the record's hour since 1970, and a bit of the count says so.
"""

from typing import Final, NamedTuple

from schemas.changes import AGE_MS_MAX
from schemas.clocks import COUNT_MAX, pack_stamp, stamp_wall_ms
from streams.state.crdt.bases import RESCUE_COUNT_MIN, SCRUB_COUNT

APPEND_MS_MAX: Final = 300_000  # between stamping a row and appending it
WINDOW_MS: Final = 900_000  # hours until 2072
_HOUR_MS: Final = 3_600_000
_OLD: Final = RESCUE_COUNT_MIN >> 1
_LANE_MIN: Final = _OLD >> 1  # above the counts of other writers, whose writes follow no lane
_PARTITION_BITS: Final = 10


class Current(NamedTuple):
    """The stamp of a key's row or tombstone, and whether our region wrote it.

    Attributes:
        wins_tie: Its region's name is greater than ours, so it outlasts an equal stamp of ours.
    """

    stamp: int
    is_own: bool
    wins_tie: bool = False


class Timing(NamedTuple):
    """When and where a record was written.

    Attributes:
        latest_ms: The greatest time of its lane's earlier records.
        is_in_order: False for a replay, which may be older than its lane's other records.
    """

    time_ms: int
    lane: int
    latest_ms: int = 0
    is_in_order: bool = True


def lane_of(reading: int, partition: int) -> int:
    """Return the lane of an input's partition; `reading` counts the starts from its beginning."""
    return _LANE_MIN + ((reading << _PARTITION_BITS) + partition) % _LANE_MIN


def is_old(stamp: int) -> bool:
    """Tell whether a stamp stands for a record that was too old for its own time."""
    return _OLD <= stamp & COUNT_MAX < RESCUE_COUNT_MIN


def row_stamp(timing: Timing, current: Current | None, now_ms: int) -> int | None:
    """Return a record's stamp; None if it must not replace the key's row. `now_ms` is Kafka's."""
    window_ms = _window_ms(now_ms)
    if timing.time_ms >= window_ms + WINDOW_MS:
        stamp = pack_stamp(min(timing.time_ms, now_ms), timing.lane)
    else:
        stamp = _old_stamp(window_ms, _hour(timing.time_ms), timing.lane)
    if current is None:
        return stamp
    if not current.is_own:
        return None if is_old(stamp) else _above_hidden(stamp, timing, current)
    is_successor = timing.is_in_order and (current.stamp & COUNT_MAX) & ~_OLD == timing.lane
    if not is_successor and not _is_later(timing, stamp, current.stamp):
        return None
    if is_old(stamp):
        stamp = _old_stamp(window_ms, max(_hour_of(stamp), _hour_of(current.stamp)), timing.lane)
    return max(stamp, current.stamp)


def stamp_after_erasure(timing: Timing, current: Current | None, now_ms: int) -> int | None:
    """As `row_stamp`, for a record that follows an erasure of its key, whatever its time says.

    The erasure has deleted the row, or has written our later one again outside its lane.
    """
    count = 0 if current is None else current.stamp & COUNT_MAX
    if current is None or not (
        count == SCRUB_COUNT or (count >= RESCUE_COUNT_MIN and current.is_own)
    ):
        return row_stamp(timing, current, now_ms)
    above = pack_stamp(stamp_wall_ms(current.stamp) + 1, timing.lane)
    return max(above, row_stamp(timing, None, now_ms) or 0)


def rescue_stamp(own: int, arriving: int, now_ms: int) -> int | None:
    """Return the stamp with which our row outlasts an older one; None if it needs or merits none.

    Args:
        own: Our row's stamp.
        arriving: That of another region's row for the same key.
        now_ms: Kafka's time.
    """
    hour = _hour_of(own) + (not is_old(own))  # a tie must not undo a row with an exact time
    if not is_old(arriving) or arriving < own or hour <= _hour_of(arriving):
        return None
    window_ms = max(_window_ms(now_ms), stamp_wall_ms(arriving) // WINDOW_MS * WINDOW_MS)
    return _old_stamp(window_ms, hour, own % _OLD)


def _window_ms(now_ms: int) -> int:
    return -(-(now_ms - AGE_MS_MAX + APPEND_MS_MAX) // WINDOW_MS) * WINDOW_MS


def _old_stamp(window_ms: int, hour: int, lane: int) -> int:
    return pack_stamp(window_ms + min(hour, WINDOW_MS - 1), _OLD | lane)


def _hour(time_ms: int) -> int:
    return max(0, time_ms) // _HOUR_MS


def _hour_of(stamp: int) -> int:
    time_ms = stamp_wall_ms(stamp)
    return time_ms % WINDOW_MS if is_old(stamp) else _hour(time_ms)


def _is_later(timing: Timing, stamp: int, current: int) -> bool:
    """Compare a record with a row of another lane, as exactly as that row's stamp allows."""
    if is_old(current):
        return (_hour(timing.time_ms), timing.lane) > (_hour_of(current), current % _OLD)
    return (pack_stamp(max(0, timing.time_ms), timing.lane) if is_old(stamp) else stamp) > current


def _above_hidden(stamp: int, timing: Timing, winner: Current) -> int:
    """Stay above our previous stamp, which another region's row hides here but not everywhere."""
    if not timing.is_in_order:
        return stamp
    highest_hidden = winner.stamp if winner.wins_tie else winner.stamp - 1
    hidden_ms = min(timing.latest_ms, stamp_wall_ms(highest_hidden - timing.lane))
    return max(stamp, pack_stamp(hidden_ms, timing.lane))
