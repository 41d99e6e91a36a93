"""All scenarios that judge every document; `DWCP_SEEDS=12:100` chooses other seeds."""

import os

import pytest

from tests.harness import virtual_time
from tests.harness.simulated.written_documents import SCENARIOS

SEEDS = range(*map(int, os.environ.get("DWCP_SEEDS", "0:12").split(":")))


@pytest.mark.parametrize("scenario", SCENARIOS)
@pytest.mark.parametrize("seed", SEEDS)
def test_readers_see_only_written_documents(scenario, seed):
    virtual_time.run(scenario(seed))
