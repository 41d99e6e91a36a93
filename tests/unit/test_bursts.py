"""Which bursts show a link's capacity."""

import itertools

import pytest

from transport.amst.bursts import Arrival, BurstMeter


@pytest.mark.parametrize(
    ("kilobytes", "rates"),
    [
        pytest.param([100] * 20, [2e6], id="steady"),
        pytest.param([2_000] + [100] * 20, [2e6], id="token bucket"),
        pytest.param([round(20 * 1.4**step) for step in range(16)], [], id="slow start"),
        pytest.param([100] * 4 + [1] * 8 + [300, 300, 700, 100, 100, 100, 100], [], id="a lump"),
        pytest.param([1] * 20, [], id="light traffic"),
    ],
)
def test_only_a_steady_rate_under_a_backlog_is_measured(kilobytes, rates):
    meter = BurstMeter()
    totals = list(itertools.accumulate(1_000 * size for size in kilobytes))

    results = [
        meter.observe(Arrival(0.05 * report, total), totals[-1] - total, rtt_s=0.08)
        for report, total in enumerate(totals)
    ]

    assert list(filter(None, results)) == pytest.approx(rates)
