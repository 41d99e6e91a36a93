"""Further seeds for a consumer group that changes region, in virtual time."""

import pytest

from tests.harness.simulated.mirror_regions import Regions
from tests.harness.simulated.moving_group import assert_each_record_is_read_once
from tests.harness.virtual_time import run


@pytest.mark.parametrize("has_gaps", [True, False])
@pytest.mark.parametrize("seed", [1, 2])
def test_a_group_that_changes_region_reads_each_record_once(monkeypatch, seed, has_gaps):
    async def scenario():
        async with Regions(seed) as mirrors:
            await assert_each_record_is_read_once(mirrors, monkeypatch, seed, has_gaps=has_gaps)

    run(scenario())
