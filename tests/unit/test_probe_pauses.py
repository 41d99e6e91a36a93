"""A probe of a node that pauses, on a modelled line."""

import itertools
import random
from collections import deque

import pytest

from transport.amst.probe import Probe

MBIT = 125_000
PIECE_BYTES = 1_400


def probed(mbit_s, rtt_s, pauses_s):
    probe = Probe(1 << 30, None)
    probe.rtt_s = rtt_s
    now_s = free_s = arrived_bytes = 0
    in_flight = deque()
    while not probe.is_done:
        while in_flight and in_flight[0][0] <= now_s:
            arrived_bytes += in_flight.popleft()[1]
        size_bytes = probe.advance(now_s, arrived_bytes, 0)
        for start in range(0, size_bytes, PIECE_BYTES):
            piece_bytes = min(PIECE_BYTES, size_bytes - start)
            free_s = max(free_s, now_s) + piece_bytes / (mbit_s * MBIT)
            in_flight.append((free_s + rtt_s, piece_bytes))
        now_s += next(pauses_s)
    return probe.result(lacked_cpu=True)


@pytest.mark.parametrize("mbit_s", [1, 4, 20])
def test_short_pauses_do_not_hide_a_narrow_link(mbit_s):
    assert not probed(mbit_s, 0.05, itertools.cycle([0.002, 0.012])).is_lower_bound


@pytest.mark.parametrize("pause_s", [0.005, 0.02, 0.05, 0.1])
def test_a_rate_that_pauses_lowered_is_no_measurement(pause_s):
    dice = random.Random(1)
    pauses_s = iter(lambda: dice.expovariate(1 / pause_s), None)
    for mbit_s, rtt_s in itertools.product([2, 20, 100], [0.002, 0.03, 0.1]):
        result = probed(mbit_s, rtt_s, pauses_s)
        assert result.is_lower_bound or result.bytes_s > 0.8 * mbit_s * MBIT
