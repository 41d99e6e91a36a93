"""A drop waits for proof, and a later table's rows stand above its deletes."""

import pytest

from schemas.changes import AGE_MS_MAX
from schemas.clocks import pack_stamp, stamp_wall_ms
from schemas.errors import TableError
from streams.state.tables.declarations import OldRows
from streams.state.tables.drops import EARLY_MS, Drop, DropStage, Successor
from streams.state.tables.remains import LAST_AGE_MS_MAX, Remains
from streams.state.tables.stamps import SNAPSHOT_MS, WINDOW_MS, Current, Timing, lane_of, row_stamp

DAY_MS = 86_400_000
DROPPED_MS = 2_000_000 * WINDOW_MS + WINDOW_MS - 1_000  # above every old row of its window
DROP = Drop(1, "east", DropStage.DONE, DROPPED_MS, "east")
DELETE = pack_stamp(DROPPED_MS)
NOW_MS = DROPPED_MS + 1_000


def stamp(region, timing, current=None, now_ms=NOW_MS, old_rows=OldRows.ASK):
    return Successor(DROP, region, old_rows).stamp(row_stamp, timing, current, now_ms)


def early(age_ms, partition=0, reading=0):
    return Timing(DROPPED_MS - age_ms, lane_of(reading, partition))


def test_the_heirs_records_replace_the_delete_and_each_other_at_any_time():
    around_a_week = range(AGE_MS_MAX - 3 * WINDOW_MS, AGE_MS_MAX + WINDOW_MS, 60_000)
    for passed_ms in (10, *around_a_week, EARLY_MS - 1, EARLY_MS, 100 * DAY_MS):
        now_ms, current = DROPPED_MS + passed_ms, None
        for age_ms in (30 * DAY_MS, 0, DAY_MS, -5, 400 * DAY_MS):
            taken = stamp("east", early(age_ms), current, now_ms)
            assert taken >= (current.stamp if current else DELETE + 1), (passed_ms, age_ms)
            assert now_ms - AGE_MS_MAX < stamp_wall_ms(taken) <= now_ms
            current = Current(taken, is_own=True)


def test_early_records_stand_between_snapshots_and_later_records():
    snapshot = Timing(SNAPSHOT_MS, lane_of(0, 9), sent_ms=NOW_MS, is_undated=True)
    stamps = [
        DELETE,
        stamp("west", snapshot),
        stamp("west", early(0, partition=5), old_rows=OldRows.LOAD),
        stamp("east", early(DAY_MS, partition=1)),
        stamp("west", early(-4)),
    ]
    assert stamps == sorted({*stamps})


@pytest.mark.parametrize(("region", "partition"), [("west", 0), ("east", 1)])
def test_an_early_record_without_a_known_order_needs_a_choice(region, partition):
    current = Current(stamp("east", early(5)), is_own=region == "east")
    with pytest.raises(TableError, match="cannot be ordered"):
        stamp(region, early(9, partition), current)
    assert stamp(region, early(9, partition), current, old_rows=OldRows.SKIP) is None
    assert stamp(region, early(9, partition), now_ms=DROPPED_MS + EARLY_MS) > DELETE


def test_another_reading_of_a_partition_replaces_its_early_rows():
    current = Current(stamp("east", early(5)), is_own=True)
    assert stamp("east", early(5, reading=1), current) > current.stamp


def region(vector=(), drop=DROP, unreceived=(), time_ms=DROPPED_MS):
    partition = {"vector": dict(vector), "unreceived": unreceived, "time_ms": time_ms}
    return {"partitions": [partition], "drop": drop._asdict()}


def test_rows_are_in_flight_until_each_region_has_reached_the_earlier_ends():
    earlier = Remains("t", {"east": region({"east": 7}), "west": region({"east": 6})})
    (lacking,) = earlier.in_flight(earlier)
    assert lacking.startswith("west has yet to receive changes of east")
    for west in (region({"east": 7}), region(unreceived=["east"])):
        assert not any(Remains("t", {"east": region({"east": 9}), "west": west}).in_flight(earlier))


def test_only_a_drop_that_deletes_everywhere_with_a_good_stamp_is_resumed():
    deleting = DROP._replace(stage=DropStage.DELETING)

    def remains(west):
        return Remains("t", {"east": region(drop=deleting), "west": west})

    assert remains(region(drop=deleting)).resumable(NOW_MS) == deleting
    assert remains(region(drop=deleting)).resumable(DROPPED_MS + LAST_AGE_MS_MAX) is None
    assert remains(region(drop=deleting, time_ms=DROPPED_MS + 1)).resumable(NOW_MS) is None
    assert remains(region(drop=DROP)).resumable(NOW_MS) is None
    assert remains(region(drop=DROP)).half_done() == DROP
    assert remains(region(drop=deleting)).half_done() is None
