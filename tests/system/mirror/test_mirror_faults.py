"""The short run of `make mirror-faults`: all fixed cases and a few sequences, concurrently."""

from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from tests.harness.mirror_regions import SOURCE, TARGET, running_regions
from tests.harness.oracles.mirror import Oracle
from tests.soak.mirror_faults.cases import CASES, make_broker
from tests.soak.mirror_faults.run import submit_all

pytestmark = pytest.mark.timeout(900)

SEEDS = range(12)


@pytest.fixture(scope="module")
def regions(tmp_path_factory):
    with running_regions(tmp_path_factory.mktemp("faults"), make_broker=make_broker) as running:
        yield running


@pytest.fixture(scope="module")
def scenarios(regions):
    with ThreadPoolExecutor(16) as pool:
        yield submit_all(pool, regions, CASES, SEEDS)


@pytest.mark.parametrize("name", [*CASES, *(f"seed-{seed}" for seed in SEEDS)])
def test_the_copy_is_equal_or_status_says_why(scenarios, name):
    scenarios[name].result()


def test_status_holds_when_one_node_of_each_region_dies(regions, scenarios):
    wait(scenarios.values())
    oracle = Oracle(regions.source, regions.target, "survivors")
    regions.source.kafka.create(oracle.topic, 4)
    regions.mirror("add", oracle.topic)

    def write(value):
        for partition in range(4):
            regions.source.kafka.write(oracle.topic, [value], partition)

    write(b"before")
    oracle.until_equal()
    for name in (SOURCE, TARGET):
        regions.cluster.regions[name].nodes[1].kill()
    del regions.target.urls[1]
    write(b"after")
    oracle.until_equal()
