"""An idempotency key applies each change once, however a repeat is ordered or split."""

import asyncio
import hashlib
import json
from random import Random

import pytest

from streams import topics
from streams.state.snapshots import receipts
from streams.state.snapshots.change_ids import RequestId
from tests.harness.simulated.web_region import WebRegion
from tests.harness.web_node import put

NAMES = [f"vm-{number}" for number in range(24)]
LARGE = {"text": "x" * 40_000}  # two do not share a record


@pytest.fixture
async def region():
    async with WebRegion() as region:
        yield region


def add(entity, amount=1):
    return {"entity": entity, "add": {"/n": amount}}


async def post(region, changes, node=0, key="k"):
    return await region.nodes[node].post("/state", {"changes": changes}, {"Idempotency-Key": key})


async def counts(region):
    await asyncio.sleep(0.1)
    lines = await region.nodes[0].lines("/state?prefix=vm-")
    return {line["entity"]: line["document"].get("n") for line in lines}


def neighbours(region):
    return [name for name in NAMES if region.partition_of(name) == 0][:3]


@pytest.mark.long
async def test_any_selection_in_any_order_gets_the_first_places_from_any_owner(region):
    dice = Random(0)
    changes = [add(name, amount) for name in NAMES for amount in (1, 2)]
    changes[5:5] = [put("large", LARGE | {"v": number}) for number in range(3)]
    _, first = await post(region, changes)

    for count in (len(changes), 1, 5, 30) * 2:
        chosen = dice.sample(range(len(changes)), count)
        _, repeat = await post(region, [changes[index] for index in chosen], dice.randrange(2))
        assert repeat["stored"] == [first["stored"][index] for index in chosen]
        await region.move(dice.randrange(4), with_snapshot=dice.random() < 0.5)

    assert await counts(region) == dict.fromkeys(NAMES, 3)


async def test_overlapping_requests_at_once_store_only_what_is_missing(region):
    dice = Random(0)
    selections = [dice.sample(NAMES, count) for count in (1, 1, 3, 8, 8, 24, 12, 24)]

    answers = await asyncio.gather(
        *(post(region, [*map(add, names)], dice.randrange(2)) for names in selections)
    )

    assert {status for status, _ in answers} == {200}
    assert await counts(region) == dict.fromkeys(NAMES, 1)


async def test_equal_changes_count_as_often_as_the_first_request_has_them(region):
    a, b, c = neighbours(region)
    for names in ([a, b, b], [b], [b], [b, a, b]):
        assert (await post(region, [*map(add, names)]))[0] == 200
    for changes in ([add(b)] * 3, [add(c), add(b, 5)]):
        assert (await post(region, changes))[0] == 422

    assert await counts(region) == {a: 1, b: 2}


@pytest.mark.parametrize("padding", [{}, {"patch": {"/text": LARGE["text"]}}])
async def test_a_receipt_without_its_changes_stops_a_reordered_repeat(region, monkeypatch, padding):
    """Release 0.4.0 stored such receipts."""
    a, b, c = neighbours(region)
    changes = [add(a) | padding, add(b) | padding]
    monkeypatch.setattr(receipts, "_changes_in", lambda _: None)
    _, first = await post(region, changes)
    await region.move(0)
    await region.move(0, with_snapshot=True)
    monkeypatch.undo()

    assert (await post(region, changes))[1]["stored"] == first["stored"]
    assert (await post(region, changes[::-1]))[0] == 422
    assert (await post(region, [add(c), *changes]))[0] == 422
    assert (await post(region, [add(c)]))[0] == 200
    assert (await post(region, [add(b)], key="another"))[0] == 200
    assert await counts(region) == {a: 1, b: 2, c: 1}


async def test_the_changes_that_are_remembered_are_bounded(region, monkeypatch):
    monkeypatch.setattr(receipts, "CHANGES_MAX", 3)
    monkeypatch.setattr(receipts, "WINDOW_S", 5)
    changes = [*map(add, neighbours(region))]

    assert [(await post(region, changes, key=key))[0] for key in "aab"] == [200, 200, 503]
    await asyncio.sleep(8)
    assert (await post(region, changes[::-1], key="a"))[0] == 200
    assert set((await counts(region)).values()) == {2}


async def store_as_old(region, requests):
    """Append batches of partition 0 as release 0.4.0 does when they share a transaction."""
    node, records = region.owner(0), []
    for key, changes in requests.items():
        named = RequestId.of(key, [changes[0]["entity"], 0], [c | {"token": ""} for c in changes])
        record = await node.producer.record_of([*map(node.producer.draft, changes)])
        records.append(record._replace(headers=receipts.headers_of(named)))
    await node.log.append(topics.STATE, 0, records)
    await region.move(0)


async def test_old_batches_that_share_a_transaction_are_told_apart(region):
    a, b, c = neighbours(region)
    await store_as_old(region, {"first": [add(a)], "k": [add(b), add(c)]})

    assert (await post(region, [add(b), add(c)]))[0] == 200
    assert (await post(region, [add(c)], key="first"))[0] == 200
    assert await counts(region) == {a: 1, b: 1, c: 2}


def test_receipts_hash_the_text_that_released_nodes_hash():
    document = {"z": [1e22, -0.0, 1 << 70, None, True, {}], "é": '\U0001f600\x7f\n"', "a": 0.1}
    parts = ["é/1", 0], [{"entity": "é/1", "document": document, "token": ""}]

    for digest, part, size in zip(RequestId.of('k"', *parts), parts, (12, 4), strict=True):
        text = json.dumps(['k"', part], sort_keys=True)
        assert digest == hashlib.blake2b(text.encode(), digest_size=size).digest()
