"""Which consumer groups are asked for often, and whether a copy keeps up with them."""

import pytest

from benchmarks.failover import summary
from benchmarks.offset_ages import Sample, ages
from streams.mirror.groups.home_positions import HomeGroup, HomePosition
from streams.mirror.model.origin import Origin
from streams.mirror.offset_sync.activity import BUSY_S, RUNNING_S, Activity
from streams.mirror.offset_sync.copy_wait import CopyWait


def group(offset, *, has_members=False, partition_count=1, copied_to=None):
    position = HomePosition(offset, "t", offset, copied_to=copied_to)
    positions = {Origin("east", "t", number): position for number in range(partition_count)}
    return HomeGroup(has_members, positions)


def test_a_group_is_busy_for_a_while_after_it_changes():
    activity = Activity()
    activity.see("east", {"idle": group(1), "joins": group(1), "moves": group(1)}, 0)
    assert activity.busy("east", 0) == []

    groups = {"joins": group(1, has_members=True), "moves": group(2), "new": group(1)}
    assert activity.see("east", groups | {"idle": group(1, copied_to=9)}, 1) == {*groups}
    assert sorted(activity.busy("east", BUSY_S)) == [*groups]
    assert activity.busy("east", BUSY_S + 1) == []


def test_records_make_only_groups_busy_that_may_have_a_reader():
    activity = Activity()
    activity.see("east", {"member": group(1, has_members=True), "assigned": group(1)}, 0)
    assert not activity.note_records("east", "other", 100)
    assert activity.busy("east", 100) == []
    assert activity.note_records("east", "t", 100)
    assert not activity.note_records("east", "t", 101)
    assert sorted(activity.busy("east", 101)) == ["assigned", "member"]
    activity.note_records("east", "t", RUNNING_S)
    assert activity.busy("east", RUNNING_S) == ["member"]


@pytest.mark.parametrize(
    ("busy_size", "idle_size", "carried_count", "expected_s"),
    [(800, 7_200, 50, 0.2), (4_000, 1, 0, 1), (1, 19_999, 0, 0.5), (1, 1, 200, 0.8)],
)
def test_more_work_stretches_the_period(busy_size, idle_size, carried_count, expected_s):
    activity = Activity()
    sizes = {"busy": busy_size, "idle": idle_size}
    activity.see("east", {name: group(1, partition_count=n) for name, n in sizes.items()}, 0)
    assert activity.period_s({"east": ["busy"]}, carried_count) == expected_s


def test_a_copy_keeps_up_while_it_reaches_commits_in_time():
    wait = CopyWait()
    for now_s, offset, copied_to, keeps_up in [
        (0, 5, 0, False),  # nothing is known yet
        (1, 9, 5, True),
        (2, 12, 8, True),
        (4, 15, 8, False),
        (5, 20, 9, False),  # it came late, so the next one is not excused
        (6, 25, 20, True),
        (7, 25, 25, True),
        (99, 30, 25, True),
    ]:
        wait = wait.after(offset, copied_to, now_s)
        assert wait.keeps_up == keeps_up, now_s


def test_the_benchmark_ages_each_commit_until_all_its_partitions_are_passed():
    at_home = [Sample(0, [0, 0]), Sample(1, [5, 5]), Sample(2, [9, 9]), Sample(4, [9, 9])]
    away = [Sample(0, [0, 0]), Sample(1.1, [5, 4]), Sample(1.4, [5, 5])]
    row = {"replicator": "DWCP", "stay": "back again"}
    assert ages(at_home, away) == {"age_median_s": 0.4, "age_max_s": 2}
    assert summary([row | {"repeated": count} for count in (9, 1, 2)]) == [
        row | {"figure": "repeated", "median": 2, "min": 1, "max": 9}
    ]
