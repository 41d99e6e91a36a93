"""The hybrid timestamps of rows. Pure.

A stamp's count is its record's *lane*: the input's partition, and how often the input was read
from its start. Within a lane the later record wins, and across lanes and regions the later time.

The merge rules refuse stamps that are older than seven days. An *old* record is therefore stamped
in the first quarter of an hour inside that limit, its *window*. The millisecond within the window
is the record's hour since 1970, and a bit of the count says so. Windows move on with the clock, so
`_outranks` decides between such rows, and the winner's region keeps it in the later window.

A record that is known to follow another writer's row stands just above it, unless it is *late*.

A record from the future counts as written when it is loaded. In a backlog, it can so beat a write
that was really later.
"""

from typing import Final, NamedTuple

from schemas.changes import AGE_MS_MAX
from schemas.clocks import pack_stamp, stamp_wall_ms
from schemas.stamp_counts import (
    LANE_COUNT_MIN,
    OLD_ROW_BIT,
    RESCUE_COUNT_MIN,
    SCRUB_COUNT,
    count_of,
)

APPEND_MS_MAX: Final = 300_000  # between stamping a row and appending it
LATE_MS: Final = 300_000  # by which a record may be older than a row that it follows
WINDOW_MS: Final = 900_000  # hours until 2072
SNAPSHOT_MS: Final = 0  # the time of a snapshot's row, which does not say when it was written
_HOUR_MS: Final = 3_600_000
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
        sent_ms: The timestamp of a change event's record. Its `time_ms` is the database's.
        is_undated: It is a snapshot's row or a lone tombstone, and has no time of its own.
    """

    time_ms: int
    lane: int
    latest_ms: int = 0
    is_in_order: bool = True
    sent_ms: int | None = None
    is_undated: bool = False


def lane_of(reading: int, partition: int) -> int:
    """Return the lane of an input's partition; `reading` counts the starts from its beginning."""
    return LANE_COUNT_MIN + ((reading << _PARTITION_BITS) + partition) % LANE_COUNT_MIN


def partition_in(stamp: int) -> int:
    """Return the input's partition in a row's stamp or in a lane, as far as those tell it."""
    return stamp % (1 << _PARTITION_BITS)


def is_old(stamp: int) -> bool:
    """Tell whether a stamp stands for a record that was too old for its own time."""
    return OLD_ROW_BIT <= count_of(stamp) < RESCUE_COUNT_MIN


def has_lane(stamp: int) -> bool:
    """Tell whether a stamp is a record's, and not that of a write over HTTP or of an erasure."""
    return LANE_COUNT_MIN <= _lane_in(stamp) < OLD_ROW_BIT


def is_after(stamp: int, time_ms: int) -> bool:
    """Tell whether a row is known to be written after a time. An old one only knows its hour."""
    return _hour_of(stamp) > _hour(time_ms) if is_old(stamp) else stamp_wall_ms(stamp) > time_ms


def written_ms(stamp: int) -> int:
    """Return the time that a stamp stands for; of an old record, the start of its hour."""
    return _hour_of(stamp) * _HOUR_MS if is_old(stamp) else stamp_wall_ms(stamp)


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
        if not is_old(stamp):
            return _above_hidden(stamp, timing, current)
        if not _outranks(stamp, current.stamp, wins_tie=not current.wins_tie):
            return None
        return _old_stamp(max(window_ms, _window_of(current.stamp)), _hour_of(stamp), timing.lane)
    is_successor = timing.is_in_order and _lane_in(current.stamp) == timing.lane
    if not is_successor and not _is_later(timing, current.stamp, now_ms):
        return None
    if is_old(stamp):
        stamp = _old_stamp(window_ms, max(_hour_of(stamp), _hour_of(current.stamp)), timing.lane)
    return stamp if stamp >= current.stamp else _in_lane(current.stamp, timing.lane)


def following_stamp(timing: Timing, row: int, now_ms: int) -> int | None:
    """Return the stamp of a record that follows a row with a later time; None if it is late.

    For example, after a row of 12:00, a record of 11:55 counts as 12:00:00.001. One of 11:54 loses.
    """
    row_ms = stamp_wall_ms(row)
    is_exact = not is_old(row) and row_ms >= _window_ms(now_ms)
    if not is_exact or timing.time_ms < row_ms - LATE_MS:
        return None
    return pack_stamp(row_ms + 1, timing.lane)


def stamp_after_erasure(timing: Timing, current: Current | None, now_ms: int) -> int | None:
    """As `row_stamp`, for a record that follows an erasure of its key, whatever its time says.

    The erasure has deleted the row, or has written our later one again outside its lane.
    """
    count = 0 if current is None else count_of(current.stamp)
    if current is None or not (
        count == SCRUB_COUNT or (count >= RESCUE_COUNT_MIN and current.is_own)
    ):
        return row_stamp(timing, current, now_ms)
    above = pack_stamp(stamp_wall_ms(current.stamp) + 1, timing.lane)
    return max(above, row_stamp(timing, None, now_ms) or 0)


def rescue_stamp(own: int, arriving: int, now_ms: int, *, wins_tie: bool) -> int | None:
    """Return the stamp with which our row outlasts an older one; None if it needs or merits none.

    Args:
        own: Our row's stamp.
        arriving: That of another region's row for the same key.
        now_ms: Kafka's time.
        wins_tie: Our region's name is the greater.
    """
    if not is_old(arriving) or arriving <= own or not _outranks(own, arriving, wins_tie=wins_tie):
        return None
    hour = _hour_of(own) if is_old(own) else max(_hour_of(own), _hour_of(arriving) + 1)
    return _old_stamp(max(_window_ms(now_ms), _window_of(arriving)), hour, own % OLD_ROW_BIT)


def _outranks(ours: int, theirs: int, *, wins_tie: bool) -> bool:
    """Compare two regions' rows, of which at least one is old, as if they shared a window.

    Within an hour, a row with an exact time wins.
    """
    if is_old(ours) != is_old(theirs):
        return (_hour_of(ours), is_old(theirs)) > (_hour_of(theirs), is_old(ours))
    our_lane, their_lane = ours % OLD_ROW_BIT, theirs % OLD_ROW_BIT
    return (_hour_of(ours), our_lane, wins_tie) > (_hour_of(theirs), their_lane, False)


def _window_of(stamp: int) -> int:
    return stamp_wall_ms(stamp) // WINDOW_MS * WINDOW_MS


def _lane_in(stamp: int) -> int:
    return count_of(stamp) & ~OLD_ROW_BIT


def _in_lane(stamp: int, lane: int) -> int:
    """Return the lowest stamp of a lane that stands for the same time, and is not below it."""
    count, step_ms = (OLD_ROW_BIT | lane, WINDOW_MS) if is_old(stamp) else (lane, 1)
    is_below = count < count_of(stamp)
    return pack_stamp(stamp_wall_ms(stamp) + step_ms * is_below, count)


def _window_ms(now_ms: int) -> int:
    return -(-(now_ms - AGE_MS_MAX + APPEND_MS_MAX) // WINDOW_MS) * WINDOW_MS


def _old_stamp(window_ms: int, hour: int, lane: int) -> int:
    return pack_stamp(window_ms + min(hour, WINDOW_MS - 1), OLD_ROW_BIT | lane)


def _hour(time_ms: int) -> int:
    return max(0, time_ms) // _HOUR_MS


def _hour_of(stamp: int) -> int:
    time_ms = stamp_wall_ms(stamp)
    return time_ms % WINDOW_MS if is_old(stamp) else _hour(time_ms)


def _is_later(timing: Timing, own: int, now_ms: int) -> bool:
    """Compare a record with our row of another lane, as exactly as that row's stamp allows."""
    time_ms = _time_against(timing, own)
    if is_old(own):
        return (_hour(time_ms), timing.lane) > (_hour_of(own), own % OLD_ROW_BIT)
    return pack_stamp(max(0, min(time_ms, now_ms)), timing.lane) > own


def _time_against(timing: Timing, own: int) -> int:
    """Return the time by which a record may replace our row of another lane.

    An undated record follows all that our database did before it was sent. And an earlier reading
    may have stamped this very record by its timestamp, without the envelope.
    """
    if timing.sent_ms is None:
        return timing.time_ms
    is_reread = has_lane(own) and (_lane_in(own) ^ timing.lane) >> _PARTITION_BITS != 0
    if is_reread or timing.is_undated:
        return max(timing.time_ms, timing.sent_ms)
    return timing.time_ms


def _above_hidden(stamp: int, timing: Timing, winner: Current) -> int:
    """Stay above our previous stamp, which another region's row hides here but not everywhere."""
    if not timing.is_in_order:
        return stamp
    highest_hidden = winner.stamp if winner.wins_tie else winner.stamp - 1
    hidden_ms = min(timing.latest_ms, stamp_wall_ms(highest_hidden - timing.lane))
    return max(stamp, pack_stamp(hidden_ms, timing.lane))
