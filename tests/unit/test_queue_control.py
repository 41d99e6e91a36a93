"""A backlog leaves the bottleneck's queue short, and does not starve when others cause a delay."""

from dataclasses import replace

import pytest

from tests.harness.simulated.bottleneck import Bottleneck, Sender
from transport.amst.capacity import CapacityEstimator
from transport.amst.queue_control import QueueControl
from transport.amst.samples import LinkSampler, StreamReading

QUEUED = StreamReading(rtt_us=2_000_000, min_rtt_us=100_000, unsent_bytes=1)


def settled(sender=None, **shape):
    line = Bottleneck([sender or Sender()], **shape)
    line.run(20)
    return line


@pytest.mark.parametrize(
    ("shape", "queue_s_max"),
    [
        ({}, 0.01),
        ({"rtt_s": 0.01}, 0.01),
        ({"rtt_s": 0.5, "buffer_s": 0.5}, 0.04),
        ({"loss": 0.05}, 0.01),
        ({"jitter_s": 0.01}, 0.01),
        ({"jitter_s": 0.1}, 0.075),
        ({"bytes_s": 125e3, "buffer_s": 2}, 0.15),
        ({"bytes_s": 30e3, "buffer_s": 2}, 0.5),
    ],
    ids=str,
)
def test_the_line_is_full_and_its_queue_far_shorter_than_under_tcp_alone(shape, queue_s_max):
    [share], queue_s = settled(**shape).run(40)

    assert share > 0.95
    assert queue_s < queue_s_max < settled(Sender(None), **shape).run(10).queue_s / 2


def test_a_busy_event_loop_costs_no_throughput():
    [share], queue_s = settled(Sender(poll_s=(0.1, 1.5))).run(40)

    assert share > 0.97
    assert queue_s < 0.02


@pytest.mark.parametrize(
    ("change", "queue_s_max"),
    [
        ({"rtt_s": 0.115}, 0.02),
        ({"rtt_s": 0.3}, 0.12),
        ({"rtt_s": 0.03}, 0.02),
        ({"bytes_s": 2e6}, 0.02),
        ({"bytes_s": 60e6}, 0.02),
        ({"bytes_s": 18e6, "rtt_s": 0.1055}, 0.02),
    ],
    ids=str,
)
def test_a_route_that_changes_is_filled_again(change, queue_s_max):
    line = replace(settled(), **change)

    assert line.run(15).shares[0] > 0.75
    [share], queue_s = line.run(40)
    assert share > 0.95
    assert queue_s < queue_s_max


@pytest.mark.parametrize("buffer_s", [0.05, 0.2, 1])
@pytest.mark.parametrize("is_first", [True, False])
def test_a_competing_flow_takes_under_two_thirds_and_the_queue_is_short_after_it(
    buffer_s, is_first
):
    ours, rival = Sender(), Sender(None)
    line = settled(ours if is_first else rival, buffer_s=buffer_s)
    line.senders = [ours, rival]
    line.run(40)

    assert min(line.run(40).shares) > 1 / 3
    line.senders = [ours]
    line.run(100)
    [share], queue_s = line.run(10)
    assert share > 0.95
    assert queue_s < 0.02


def test_sessions_that_start_at_different_times_share_the_line_and_drain_it():
    line = settled()
    for _ in range(2):
        line.senders.append(Sender())
        line.run(27)
    shares, queue_s = line.run(40)

    assert sum(shares) > 0.95
    assert min(shares) > 0.15
    assert queue_s < 0.05


@pytest.mark.parametrize(
    "shape", [{"rtt_s": 0.0002}, {"bytes_s": 8e3, "buffer_s": 9}], ids=["local proxy", "very thin"]
)
def test_tcp_is_left_alone_where_its_counters_show_no_line(shape):
    line = settled(**shape)

    assert line.run(20).shares[0] > 0.95
    assert line.senders[0].control.stream_bytes_s is None


@pytest.mark.parametrize("burst_s", [0.1, 0.5, 3])
def test_a_proxy_or_radio_link_that_carries_in_bursts_is_not_starved(burst_s):
    paced, plain = Sender(), Sender(None)
    for sender in (paced, plain):
        line = Bottleneck([sender], rtt_s=0.005)
        for bytes_s in [12e6, 4e6] * round(40 / burst_s):
            line.bytes_s = bytes_s
            line.run(burst_s)

    assert paced.acked_bytes > 0.9 * plain.acked_bytes


@pytest.mark.parametrize("jitter_s", [0, 0.03])
def test_a_paced_link_measures_its_capacity(jitter_s):
    line, sampler, estimator = settled(jitter_s=jitter_s), LinkSampler(0), CapacityEstimator()
    for _ in range(20):
        line.run(1)
        estimator.observe(sampler.sample(round(line.now_s * 1e9), line.senders[0].readings()))

    assert not estimator.capacity.is_lower_bound
    assert estimator.capacity.bytes_s == pytest.approx(line.bytes_s, rel=0.04)


def test_pacing_ends_with_the_traffic():
    line = settled()
    [sender] = line.senders
    assert sender.control.is_queue_short
    for idle_s in range(10):
        sender.control.observe(sender.readings(), line.now_s + idle_s, 0)

    assert sender.control.stream_bytes_s is None
    assert not sender.control.is_queue_short


def test_a_delay_does_not_end_slow_start():
    control = QueueControl()
    for second in range(20, 26):
        control.observe({1: replace(QUEUED, acked_bytes=2**second)}, second, second)

    assert control.stream_bytes_s is None


def test_a_slow_stream_leaves_its_part_and_a_lost_packet_hides_no_bytes():
    control = QueueControl()
    for second in range(30, 33):
        slow = replace(QUEUED, sent_bytes=second * 10**6, acked_bytes=second * 10**6)
        fast = replace(QUEUED, sent_bytes=second * 9 * 10**6, sacked_bytes=second * 9 * 10**6)
        control.observe({1: slow, 2: fast}, second, second)

    assert control.stream_bytes_s == pytest.approx(0.8 * 10e6 - 1e6)
