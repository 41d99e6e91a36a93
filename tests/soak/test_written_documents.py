"""More seeds of the scenarios that judge every document: `DWCP_SEEDS=1:100` chooses others."""

import os

import pytest

from tests.harness import virtual_time
from tests.harness.simulated.written_documents import SCENARIOS

SEEDS = range(*map(int, os.environ.get("DWCP_SEEDS", "1:13").split(":")))


@pytest.mark.parametrize("scenario", SCENARIOS)
@pytest.mark.parametrize("seed", SEEDS)
def test_readers_see_only_written_documents(scenario, seed):
    virtual_time.run(scenario(seed))
