"""Federations from a seed keep every promise.

Which bugs this simulation finds, those we once had among them, is in `tests.harness.mutants`,
and checked by `test_mutants.py`.
"""

import functools

import pytest

from tests.harness.simulated.federation import Report, run_schedule
from tests.harness.simulated.nemesis import FAULTS

SEEDS = range(14)
QUICK_SEEDS = (0, 1, 4, 5, 6, 7, 10, 12)  # every fault strikes in one of them


@functools.cache
def report_of(seed: int) -> Report:
    return run_schedule(seed)


@pytest.mark.long_except("4", "6", "12")
@pytest.mark.parametrize("seed", SEEDS)
def test_no_promise_is_broken_and_all_regions_become_equal(seed: int) -> None:
    report = report_of(seed)

    assert not report.check, (
        f'{report.what}\nreplay: make simulate ARGS="--schedules 1 --seed {seed}"'
    )
    assert report.records


@pytest.mark.long
def test_a_seed_decides_everything() -> None:
    first, second = run_schedule(7), run_schedule(7)

    assert first == second
    assert first.steps > 100


def test_every_fault_strikes_in_some_of_the_seeds() -> None:
    struck = {fault for seed in QUICK_SEEDS for fault in report_of(seed).faults}

    assert struck == {name for name, _ in FAULTS}
