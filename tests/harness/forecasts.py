"""Samples of a link, as nodes write them."""

from typing import Any

from schemas.registry import Record


def link_sample(second: int, rate_mbit_s: float, **other: Any) -> Record:
    """Return a `LinkSample` of ams-1 to iad, whose link was at its limit."""
    return {
        "region": "ams",
        "node": "ams-1",
        "peer": "iad",
        "at_ms": 1_790_000_000_000 + 1_000 * second,
        "duration_us": 1_000_000,
        "goodput_bytes_per_s": rate_mbit_s * 125_000,
        "repeated_share": 0.0,
        "rtt_us": 84_000,
        "min_rtt_us": 80_000,
        "congestion_control": "bbr",
        "congestion_window_bytes": 1 << 20,
        "stream_count": 2,
        "unsent_bytes": 1 << 16,
        "queue_bytes": 1 << 20,
        "class_bytes": {"state": 10_000_000},
        "starved_share": 0.0,
        "send_buffer_limited_share": 0.0,
        "receive_window_limited_share": 0.0,
        "is_app_limited": False,
    } | other
