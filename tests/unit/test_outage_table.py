"""The verdicts of `make bench-outages`."""

from collections import Counter
from unittest.mock import Mock

import pytest

from tests.soak.kills.outages.waits import Aim, Audit, Probe, Tally, judge


def test_a_stream_waits_from_its_oldest_unseen_write():
    tally = Tally(clock := Mock(return_value=0))
    for number in (1, 2, 3):
        clock.return_value = number
        tally.begin(Probe.LIVE_QUERY, "vm", number)
    clock.return_value = 10
    tally.end(Probe.LIVE_QUERY, "vm", 2)

    assert tally.longest_waits_s() == {Probe.LIVE_QUERY: 9}
    assert tally.lagging(since_s=0) == {Probe.LIVE_QUERY}
    tally.end(Probe.LIVE_QUERY, "vm", 3)
    assert not tally.lagging(since_s=3)
    assert tally.lagging(since_s=4) == {Probe.LIVE_QUERY}


@pytest.mark.parametrize(
    ("aim", "misses"),
    [
        (Aim.PLANNED, ["read", "key", "lost_leases"]),
        (Aim.LOST_NODE, ["lost_leases"]),
        (Aim.LOST_BROKER, ["read", "lost_leases"]),
        (Aim.NO_KAFKA, []),
    ],
)
def test_each_event_has_its_own_bounds(aim, misses):
    tally = Tally(clock := Mock(return_value=0))
    for probe in (Probe.READ, Probe.KEY, Probe.STOCK_TRANSACTION):
        tally.begin(probe, "")
    clock.return_value = 10
    tally.lost_leases = 1
    tally.expired_hosts["eu"].add("host-1")

    assert judge(aim, tally).misses == ["expired_hosts", *misses]


def test_a_repeated_write_does_not_hide_a_lost_one():
    audit = Audit()
    for place, stored in (("right", [1, 2, 3]), ("wrong", [1, 3, 3])):
        audit.compare(place, [1, 2, 3], Counter(stored))
        audit.compare_sums(place, 3, len(stored), sum(stored))
    for place, step, attempts in (("right", 2, 2), ("wrong", 2, 1), ("wrong", 0, 1)):
        audit.compare_step(place, step, attempts)

    assert audit.lost == audit.duplicated == {"wrong": 3}
