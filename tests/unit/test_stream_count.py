"""The number of data streams on simulated paths: near the best, within limits, and steady."""

from dataclasses import replace

import pytest

from tests.harness.simulated.paths import Path, ride
from transport.amst.capacity import Capacity
from transport.amst.stream_count import DECISIONS_MAX, START_COUNT, StreamCount, StreamLimits

MOST = StreamLimits(most=16)


@pytest.mark.parametrize(
    ("path", "least_share", "counts"),
    [
        (Path(400, 80, 0.001, "bbr"), 0.9, range(2, 7)),
        (Path(800, 200, 0, "bbr"), 0.9, range(7, 16)),
        (Path(20, 100, 0, "bbr"), 0.9, range(1, 3)),
        (Path(60, 150, 0, "cubic"), 0.9, range(1, 3)),
        (Path(150, 60, 0.0003, "cubic"), 0.9, range(10, 17)),
        (Path(400, 80, 0.001, "cubic"), 0.15, range(16, 17)),  # each stream has 5 Mbit/s
    ],
    ids=["400 bbr", "800 bbr", "20 bbr", "60 cubic", "150 cubic", "400 cubic"],
)
def test_a_path_is_filled_with_few_streams(path: Path, least_share: float, counts: range) -> None:
    counting = ride(path, MOST, seconds=60)

    assert path.goodput_share(20) >= least_share
    assert counting.count in counts


def test_the_rest_of_a_link_that_is_idle_ends() -> None:
    path = Path(400, 80, 0.001, "cubic")
    counting = ride(path, MOST, seconds=40)
    assert counting.count == 16
    path.rate_mbit_s, path.is_starved = 1, True

    assert ride(path, MOST, seconds=40, counting=counting).count == START_COUNT


@pytest.mark.parametrize(("rtt_ms", "count"), [(1, 1), (100, START_COUNT), (500, 8)])
def test_a_quiet_link_keeps_streams_ready_only_on_a_long_path(rtt_ms, count):
    assert ride(Path(1, rtt_ms, 0, "bbr", is_starved=True), MOST, seconds=30).count == count


@pytest.mark.parametrize(
    ("rtt_ms", "known_bytes_s", "count"),
    [(500, 12e6, 16), (500, 3e6, 7), (500, 64e3, START_COUNT), (100, 60e6, START_COUNT)],
)
def test_a_session_on_a_far_and_wide_path_begins_with_more_streams(rtt_ms, known_bytes_s, count):
    counting = StreamCount(MOST)
    counting.begin(MOST, known_bytes_s, rtt_ms / 1_000)

    assert counting.count == count


@pytest.mark.parametrize(("window_bytes", "count"), [(200_000, 16), (8_000_000, 8)])
def test_a_quiet_far_link_adds_streams_unless_their_windows_are_open(window_bytes, count):
    path, counting = Path(100, 500, 0, "bbr", is_starved=True), StreamCount(MOST)
    for _ in range(30):
        sample = replace(path.step(counting.count), congestion_window_bytes=window_bytes)
        counting.observe(sample, MOST, Capacity(path.rate, path.rate), path.rate)

    assert counting.count == count


def test_a_busy_link_gives_up_one_stream_at_a_time():
    counting = ride(Path(0.5, 100, 0, "bbr"), MOST, seconds=60)

    assert [decision.after for decision in counting.decisions] == [3, 2]


def test_a_second_without_data_does_not_cost_a_transfer_its_streams():
    path = Path(20, 100, 0, "bbr")
    counting = ride(path, MOST, seconds=12)
    path.is_starved = True

    assert counting.count == 3
    assert counting.observe(path.step(3), MOST, Capacity(path.rate, path.rate)) == 3


def test_a_path_whose_rate_falls_and_comes_back_is_filled_again() -> None:
    path, counting = Path(800, 200, 0, "bbr"), StreamCount(MOST)
    for rate_mbit_s, counts in ((800, range(7, 16)), (80, range(1, 4)), (800, range(7, 16))):
        path.rate_mbit_s = rate_mbit_s
        ride(path, MOST, seconds=60, counting=counting)

        assert path.goodput_share(20) >= 0.9
        assert counting.count in counts


def test_the_limits_hold_at_once_and_changes_are_told() -> None:
    path, counting = Path(20, 100, 0, "bbr"), StreamCount(MOST)
    assert counting.count == START_COUNT
    counting.observe(path.step(2), StreamLimits(least=5, most=8))

    assert counting.count == 5
    assert [(one.before, one.after) for one in counting.decisions] == [(START_COUNT, 5)]
    assert StreamCount(StreamLimits(most=1)).count == 1


def test_the_list_of_decisions_is_bounded() -> None:
    path, counting = Path(20, 100, 0, "bbr"), StreamCount(MOST)
    for second in range(2 * DECISIONS_MAX):
        least = 8 + second % 2
        counting.observe(path.step(2), StreamLimits(least=least, most=least))

    assert len(counting.decisions) == DECISIONS_MAX
