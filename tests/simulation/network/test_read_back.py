"""A transactional write gets 200 only once its record was read back as committed."""

import asyncio
from unittest.mock import AsyncMock

import pytest

from connectors.log import NewRecord, Outcome, StoredTransaction
from connectors.memory import MemoryLog
from streams import topics
from tests.harness.simulated.web_region import WebRegion

KEY = {"Idempotency-Key": "key"}


@pytest.fixture
async def region():
    async with WebRegion() as region:
        await post(region, {"add": {"/n": 1}}, {"Idempotency-Key": "first"})
        await asyncio.sleep(1)
        yield region


async def post(region, change, headers=KEY):
    node = region.owner(region.partition_of("e"))
    status, body = await node.post("/state", {"entity": "e", **change}, headers)
    return status if status == 200 else body["error"]["reason"]


def after_next_append(region, fault):
    append = region.cluster.append

    def append_once(topic, partition, record, **options):
        offset = append(topic, partition, record, **options)
        if topic == topics.STATE and b"lost" in (record.value or b""):
            region.cluster.append = append
            fault((topic, partition), offset)
        return offset

    region.cluster.append = append_once


@pytest.mark.parametrize("headers", [KEY, {"If-Match": "*"}], ids=["key", "condition"])
@pytest.mark.parametrize("operation", ["add", "patch"])
async def test_a_commit_that_ends_as_an_abort_is_not_acknowledged(region, operation, headers):
    def abort(tp, offset):
        region.cluster.abort(tp, offset)
        region.cluster.append(*tp, NewRecord(None, None), is_aborted=True)

    after_next_append(region, abort)

    assert await post(region, {operation: {"/lost": 1}}, headers) == "OutcomeUnknown"
    assert await post(region, {operation: {"/lost": 1}}, headers) == 200
    assert await region.document("e") == {"n": 1, "lost": 1}


async def test_a_commit_without_a_marker_is_not_acknowledged(region, monkeypatch):
    unmarked = StoredTransaction(0, [], Outcome.UNKNOWN)
    monkeypatch.setattr(MemoryLog, "read_transaction", AsyncMock(return_value=unmarked))
    after_next_append(region, region.cluster.open_transactions.__setitem__)

    assert await post(region, {"add": {"/lost": 1}}) == "OutcomeUnknown"
    region.cluster.open_transactions.clear()
    assert await post(region, {"add": {"/lost": 1}}) == 200
    assert await region.document("e") == {"n": 1, "lost": 1}


async def test_a_commit_behind_another_producers_open_transaction_is_acknowledged(region):
    after_next_append(region, region.cluster.open_transactions.__setitem__)

    assert await post(region, {"document": {"lost": 1}}) == 200
