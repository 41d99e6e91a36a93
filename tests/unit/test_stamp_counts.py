"""Each feature keeps to its counts of a timestamp, as `schemas.stamp_counts` lays them out."""

from itertools import product

from schemas.clocks import pack_stamp
from schemas.event_times import event_stamp
from schemas.stamp_counts import count_of
from streams.erasure.stamps import rescue_stamp, scrub_stamp
from streams.state.tables.stamps import Timing, lane_of, row_stamp

NOW_MS = 1_767_225_600_000


def extremes(stamps):
    counts = [count_of(stamp) for stamp in stamps]
    return min(counts), max(counts)


def row_stamps(time_ms):
    lanes = [lane_of(*place) for place in product(range(10), (0, 1_023, 5_000))]
    return [row_stamp(Timing(time_ms, lane), None, NOW_MS) for lane in lanes]


def test_event_times_stay_below_the_lanes():
    times = ("2026-01-01T00:00:00Z", "2026-01-01T00:00:00.000999999Z")

    assert extremes(map(event_stamp, times)) == (0, 7_812)


def test_rows_have_one_range_and_old_rows_another():
    assert extremes(row_stamps(NOW_MS)) == (8_192, 16_383)
    assert extremes(row_stamps(0)) == (24_576, 32_767)


def test_rescues_stand_between_the_rows_and_the_scrub():
    rescues = [
        rescue_stamp(pack_stamp(time_ms), NOW_MS, is_author=is_first, is_value=is_first)
        for time_ms, is_first in product((0, NOW_MS), (False, True))
    ]

    lowest, highest = extremes(rescues)

    assert 32_768 <= lowest < highest <= 65_532
    assert count_of(scrub_stamp(pack_stamp(NOW_MS))) == 65_533
