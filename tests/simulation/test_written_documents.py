"""Readers see only documents that were written, in order; `tests/soak` has more seeds."""

import pytest

from tests.harness.simulated.written_documents import SCENARIOS


@pytest.mark.parametrize("scenario", SCENARIOS)
async def test_every_document_is_a_state_of_the_plain_json_document(scenario):
    await scenario(seed=0)
