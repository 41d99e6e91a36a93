"""The seeds of the simulations that the quick tests have no time for."""

import pytest

from tests.harness import virtual_time
from tests.harness.simulated import consensus, federation, flows, topology


@pytest.mark.parametrize("seed", range(13, 100))
@pytest.mark.parametrize("run", [federation.run_schedule, flows.run_flow])
def test_no_promise_is_broken(run, seed):
    report = run(seed)

    assert not report.check, report.what


@pytest.mark.parametrize("seed", range(30, 200))
def test_consensus_is_linearizable_and_answers(seed):
    report = consensus.run_schedule(seed)

    assert not report.violations
    assert report.operations == 4 * consensus.OPERATIONS


def test_twelve_regions_converge_with_links_cut_for_good():
    virtual_time.run(topology.random_schedule(4, 12))
