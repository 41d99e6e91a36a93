"""Failovers of a service log against a model; tests/soak has 200 seeds."""

import pytest

from tests.harness.simulated.service_logs.schedule import run_schedule


@pytest.mark.long_except("70")
@pytest.mark.parametrize("seed", [0, 70])
def test_no_promise_is_broken(seed):
    assert run_schedule(seed)["confirmed"]
