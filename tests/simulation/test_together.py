"""Every feature at once, under faults; `make simulate ARGS=--together` runs more seeds."""

import pytest

from tests.harness.simulated.together.run import run_together

JUDGED = {"documents", "puts", "live tables", "locks", "log reads", "mirrored records"}


@pytest.mark.parametrize("seed", range(1, 5))
def test_all_promises_are_kept(seed):
    report = run_together(seed)
    assert not report.check, report.describe()
    assert report.faults
    assert (+report.judged).keys() >= JUDGED


def test_a_seed_repeats_exactly():
    assert run_together(10) == run_together(10)
