"""More sequences of `make mirror-faults` than CI runs; one of them loses a region."""

from concurrent.futures import ThreadPoolExecutor

import pytest

from tests.harness.mirror_regions import RegionPair
from tests.harness.regions import running_regions
from tests.soak.mirror_faults.cases import make_broker
from tests.soak.mirror_faults.run import submit_all

pytestmark = pytest.mark.timeout(1_800)

SEEDS = range(12)


def test_the_copy_is_equal_or_status_says_why(tmp_path):
    with (
        running_regions(tmp_path, node_count=2, make_broker=make_broker) as cluster,
        ThreadPoolExecutor(len(SEEDS)) as pool,
    ):
        for sequence in submit_all(pool, RegionPair(cluster), (), SEEDS).values():
            sequence.result()
