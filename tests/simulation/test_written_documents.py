"""Readers see only written documents, in order; `tests/soak` has more scenarios and seeds."""

import pytest

from tests.harness.simulated.written_documents import (
    backlog,
    hot_entity,
    kafka_fallback,
    kills_and_cuts,
    lost_origin,
)


@pytest.mark.long_except("kills_and_cuts", "kafka_fallback")
@pytest.mark.parametrize(
    "scenario", [kills_and_cuts, hot_entity, kafka_fallback, backlog, lost_origin]
)
async def test_every_document_is_a_state_of_the_plain_json_document(scenario):
    await scenario(seed=0)
