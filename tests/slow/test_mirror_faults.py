"""The short run of `make mirror-faults`: all fixed cases and a few sequences, concurrently."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.mirror_faults.cases import CASES, make_broker
from tests.mirror_faults.regions import running_regions
from tests.mirror_faults.run import submit_all

pytestmark = [pytest.mark.slow, pytest.mark.broker, pytest.mark.timeout(900)]

SEEDS = range(12)


@pytest.fixture(scope="module")
def scenarios(tmp_path_factory):
    with (
        running_regions(tmp_path_factory.mktemp("faults"), make_broker=make_broker) as regions,
        ThreadPoolExecutor(16) as pool,
    ):
        yield submit_all(pool, regions, CASES, SEEDS)


@pytest.mark.parametrize("name", [*CASES, *(f"seed-{seed}" for seed in SEEDS)])
def test_the_copy_is_equal_or_status_says_why(scenarios, name):
    scenarios[name].result()
