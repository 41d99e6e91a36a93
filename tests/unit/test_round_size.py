"""A producer's rounds are small, unless that would cost throughput."""

import pytest

from connectors.kafka.producer.round_size import RoundSize
from connectors.throughput import BURST_BYTES_MIN

BYTES_PER_S = 40e6


def busy_rounds(request_s, bytes_per_s=BYTES_PER_S):
    """Send full rounds; return when the last has ended, and the sizes for later ones."""
    sizes, now_s = RoundSize(), 0.0
    sizes.note_checkpoint(request_s)
    for _ in range(20):
        size_bytes = sizes.bytes_at(now_s)
        took_s = request_s + size_bytes / bytes_per_s
        now_s += took_s
        sizes.note_records(size_bytes, took_s, now_s)
    return now_s, sizes


@pytest.mark.parametrize("request_s", [0.005, 0.02, 0.2])
def test_a_request_takes_about_a_tenth_of_a_round(request_s):
    now_s, sizes = busy_rounds(request_s)
    round_s = request_s + sizes.bytes_at(now_s) / BYTES_PER_S

    assert 0.09 < request_s / round_s < 0.11


@pytest.mark.parametrize(("bytes_per_s", "size_mb"), [(40e6, 1.6), (100e6, 10), (400e6, 80)])
def test_a_faster_path_gets_longer_rounds(bytes_per_s, size_mb):
    now_s, sizes = busy_rounds(0.0001, bytes_per_s)

    assert sizes.bytes_at(now_s) == pytest.approx(size_mb * 1e6, rel=0.02)


def test_a_round_is_small_after_a_pause():
    now_s, sizes = busy_rounds(0.02)

    assert sizes.bytes_at(now_s + 5) == BURST_BYTES_MIN
