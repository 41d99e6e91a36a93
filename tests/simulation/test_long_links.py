"""The mirror's window grows with its link, unless the operator has set it."""

from collections import deque
from random import Random

import pytest

from connectors.log import NewRecord, TopicSpec
from streams.links.control import LinkControl
from streams.mirror.rules.rule import Rule
from streams.mirror.source.send_window import SendWindow
from tests.harness.waiting import pause_s
from transport.amst.samples import LinkSampler, StreamReading


@pytest.mark.parametrize("adapts_window", [True, False])
async def test_a_backlog_outgrows_the_first_window(sessions, adapts_window):
    control, dice = LinkControl(), Random(1)
    control.least_rtt_ms = 200
    control.observe(LinkSampler(0).sample(10**9, {1: StreamReading(acked_bytes=5_000_000)}))
    sessions.east.create(TopicSpec("bulk", 1))
    for _ in range(400):
        sessions.east.append("bulk", 0, NewRecord(None, dice.randbytes(10_000), (), 1))
    source = sessions.start("east", window_bytes=20_000, adapts_window=adapts_window)
    target = sessions.start("west", [Rule("east", "bulk")])
    sessions.link(source, target, dice=Random(2), control=control)
    await pause_s(10)

    assert (len(sessions.west.records("east.bulk", 0)) == 400) is adapts_window


def test_a_delay_that_the_distance_explains_never_empties_the_line():
    window, in_flight = SendWindow(128 << 20), deque()
    window.link_rtt_s = 0.5
    now_s = free_s = idle_s = 0.0
    while now_s < 200:
        while window.has_room(100_000, is_backlog=True):
            idle_s += max(0, now_s - free_s) if now_s > 5 else 0
            free_s = max(free_s, now_s) + 0.01
            in_flight.append((free_s + 0.6, window.send(0, 100_000, now_s, is_backlog=True)))
        now_s, sent = in_flight.popleft()
        window.acknowledge([sent], now_s)

    assert idle_s == 0


def fill(window, now_s):
    ranges = []
    while window.has_room(100_000, is_backlog=True):
        ranges.append(window.send(0, 100_000, now_s, is_backlog=True))
    return ranges


@pytest.mark.parametrize(("rtt_s", "size_bytes"), [(0.5, 6_000_000), (0.001, 100_000)])
def test_the_first_window_covers_the_round_trips_of_its_link(rtt_s, size_bytes):
    window = SendWindow(128 << 20)
    window.follow_link(rtt_s, 2e6, 0)
    fill(window, 0)

    assert window.in_flight_bytes == size_bytes


def test_a_target_that_is_slower_than_the_link_closes_the_first_window():
    window = SendWindow(128 << 20)
    window.follow_link(0.5, 2e6, 0)
    window.acknowledge(fill(window, 0), 60)
    fill(window, 60)

    assert window.in_flight_bytes < 600_000


def test_after_a_pause_the_window_opens_again_only_with_commits():
    window, sizes_bytes = SendWindow(128 << 20), []
    window.follow_link(0.1, 50e6, 0)
    for now_s in (0, 0.2, 20, 20.2):
        window.follow_link(0.1, 50e6, now_s)
        ranges = fill(window, now_s)
        sizes_bytes.append(window.in_flight_bytes)
        window.acknowledge(ranges, now_s + 0.2)

    assert min(sizes_bytes[:2]) >= 30_000_000
    assert sizes_bytes[2:] == [1_100_000, 4_400_000]
