"""Readers see only written documents, in order; `tests/soak` has more scenarios and seeds."""

import pytest

from tests.harness.simulated.serving import ServingFederation
from tests.harness.simulated.written_documents import (
    backlog,
    hot_entity,
    kafka_fallback,
    kills_and_cuts,
    lost_origin,
    replaced_counter,
    sweep,
)


@pytest.mark.long_except("kills_and_cuts", "kafka_fallback", "replaced_counter")
@pytest.mark.parametrize(
    "scenario", [kills_and_cuts, hot_entity, kafka_fallback, backlog, lost_origin, replaced_counter]
)
async def test_every_document_is_a_state_of_the_plain_json_document(scenario):
    await scenario(seed=0)


@pytest.mark.parametrize("has_state", [False, True])
async def test_a_replaced_counter_does_not_wait_for_a_neighbour_that_never_gets_the_write(
    has_state,
):
    async with ServingFederation(["ab", "ac"], seed=0) as federation:
        for region in federation:
            region.configure(gossip={"enabled": False})
        federation["c"].configure(state={"replicated": False, "enabled": has_state})
        await federation.start("c")
        async with federation.judged("ab") as load:
            writer = load.add_writer("a")
            await writer.produce([{"add": {"/n": 30}}])
            await writer.move("b")
            await writer.produce([{"document": None}])

        for _ in range(2):
            await sweep(federation, "a")

        assert not federation["a"].node.manager.get(0).entity(writer.entity).fields
