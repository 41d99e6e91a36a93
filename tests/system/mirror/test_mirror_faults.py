"""The short run of `make mirror-faults`: all fixed cases and two sequences, concurrently."""

from concurrent.futures import ThreadPoolExecutor, wait

import pytest

from tests.harness.mirror_regions import SOURCE, TARGET, RegionPair
from tests.harness.oracles.mirror import Oracle
from tests.harness.regions import running_regions
from tests.soak.mirror_faults.cases import CASES, make_broker
from tests.soak.mirror_faults.run import submit_all

pytestmark = [
    pytest.mark.timeout(900),
    pytest.mark.long("test_mirror.py and simulation/test_mirror_transitions.py"),
]

SEEDS = (5, 10)  # one moves its topic in every way, the other damages both ends
AT_ONCE = 8  # with more, a busy machine misses the nodes' own time-outs


@pytest.fixture(scope="module")
def regions(tmp_path_factory):
    folder = tmp_path_factory.mktemp("faults")
    with running_regions(folder, node_count=2, make_broker=make_broker) as cluster:
        yield RegionPair(cluster)


@pytest.fixture(scope="module")
def scenarios(regions):
    with ThreadPoolExecutor(AT_ONCE) as pool:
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
