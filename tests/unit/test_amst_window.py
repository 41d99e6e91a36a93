"""Windows follow bandwidth x delay, within their bounds."""

import pytest

from dwcp.config.region import HdeConfig, LinkConfig
from dwcp.node.link_settings import session_settings
from streams.links.control import LinkControl
from tests.harness.sessions import MS, established, ship, tell
from transport.amst.capacity import Capacity
from transport.amst.samples import LinkSampler, StreamReading
from transport.amst.window import StreamWindow
from transport.session.delays import Delays


def saturate(window, bytes_per_s, rtt_s, rounds=20):
    """Keep the window full; return the time that a frame takes in the end."""
    for _ in range(rounds):
        delivery_s = max(rtt_s, window.size_bytes / bytes_per_s)
        window.observe_heartbeat(delivery_s * 1_000, 0, is_idle=False)
        window.observe(window.size_bytes, int(delivery_s * 1e9))
    return delivery_s


def test_the_window_follows_the_rate_up_and_down():
    window = StreamWindow()
    window.observe_heartbeat(500, 0, is_idle=True)
    for bytes_per_s in (64e3, 60e6, 64e3):
        assert 1.5 < saturate(window, bytes_per_s, 0.5, rounds=8) < 3


def test_a_session_expects_no_more_than_its_rate_limit():
    control = LinkControl()
    control.limit_bytes_s = 1e5
    control.begin_session(Capacity(8e6, 8e6))

    assert control.start_bytes_s == 1e5


def test_light_traffic_leaves_the_window_open():
    window = StreamWindow()
    saturate(window, 10e6, 0.1)
    window.observe(100, 500 * MS)

    assert window.size_bytes > 10e6


def test_a_path_that_became_far_longer_under_load_is_filled_again():
    window = StreamWindow()
    saturate(window, 1e6, 0.01)
    saturate(window, 1e6, 2, rounds=30)

    assert window.size_bytes >= 2e6


def test_reports_that_wait_behind_a_long_message_do_not_slow_the_sender():
    window, delays = StreamWindow(), Delays()
    for wait_ms in (0, 15_000):
        delays.observe(-777_000 + wait_ms, 100 + wait_ms)
        window.observe_heartbeat(100 + wait_ms, delays.incoming_queue_ms, is_idle=False)
    window.observe(10_000_000, 15_100 * MS)

    assert window.size_bytes >= 10_000_000


@pytest.mark.parametrize(
    ("rtt_ms", "bytes_max", "expected_bytes"), [(500, 800, 800), (500, 0, 100), (2, 800, 100)]
)
def test_credit_grows_only_where_the_round_trip_limits_it(rtt_ms, bytes_max, expected_bytes):
    out, into = established(credit_bytes=100, credit_bytes_max=bytes_max)
    for now_ms in range(0, 10_000, 500):
        into.send_heartbeat(None, 0, now_ms * MS)
        tell(into, out, now_ms * MS)
        units = []
        while out.has_credit:
            units.append(ship(out, into, bytes(50)))
        out.send_heartbeat(None, 0, now_ms * MS)
        tell(out, into, (now_ms + rtt_ms) * MS)
        into.acknowledge(units, {})

    assert sum(unit.raw_bytes for unit in units) == expected_bytes


def test_a_configured_credit_stays_the_maximum():
    assert session_settings(LinkConfig(), HdeConfig()).credit_bytes_max == 64 << 20
    assert not session_settings(LinkConfig(credit_mib=8), HdeConfig()).credit_bytes_max


@pytest.mark.parametrize(("rtt_ms", "window_bytes"), [(1, 800_000), (100, 80e6), (500, 128 << 20)])
def test_the_window_for_topics_follows_the_path_up_to_its_bound(rtt_ms, window_bytes):
    control = LinkControl()
    control.least_rtt_ms = rtt_ms
    control.observe(LinkSampler(0).sample(10**9, {1: StreamReading(acked_bytes=50_000_000)}))

    assert control.window_bytes() == window_bytes
