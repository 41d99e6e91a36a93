"""Under merge rules 1, a write that waits for an open transaction holds up no other write."""

import asyncio

import pytest

from streams import topics
from tests.harness.simulated.web_region import WebRegion


@pytest.fixture
async def region():
    async with WebRegion(1) as region:
        yield region


async def post(region, change):
    node = region.owner(region.partition_of("e"))
    return (await node.post("/state", {"entity": "e", **change}))[0]


def open_transaction(region):
    tp = (topics.STATE, region.partition_of("e"))
    region.cluster.open_transactions[tp] = region.cluster.bounds(tp).high_watermark


async def document_afterwards(region):
    region.cluster.open_transactions.clear()
    await asyncio.sleep(2)
    return await region.document("e")


async def test_a_discard_follows_a_hidden_insert(region):
    open_transaction(region)
    await post(region, {"insert": {"/s": [1, 2]}})

    async with asyncio.timeout(1):
        assert await post(region, {"discard": {"/s": [1]}}) == 200
    assert await document_afterwards(region) == {"s": [2]}


async def test_discards_of_an_entity_that_may_be_hidden_wait_together(region):
    open_transaction(region)
    await region.produce({"entity": "e", "insert": {"/s": [0, 1, 2, 3]}})

    async with asyncio.timeout(6):
        discards = (post(region, {"discard": {"/s": [member]}}) for member in range(3))
        assert await asyncio.gather(*discards) == [200] * 3


@pytest.mark.parametrize("change", [{"document": {"a": []}}, {"add": {"/n": 1}}])
async def test_edits_of_an_array_wait_outside_their_turn(region, change):
    await post(region, {"document": {"a": [1]}})
    await asyncio.sleep(1)
    open_transaction(region)
    edits = asyncio.gather(*(post(region, {"patch": {"/a/-": 2}}) for _ in range(4)))
    await asyncio.sleep(0.1)

    async with asyncio.timeout(1):
        assert await post(region, change) == 200
    async with asyncio.timeout(6):
        assert sorted(await edits) == [200, 503, 503, 503]
