"""A value is stored as it was written, or refused before anything is acknowledged."""

import json

import pytest

from dwcp.faust.models import EventCodec
from schemas.changes import check_change
from schemas.errors import InvalidChangeError, MalformedEventError
from streams import topics
from tests.harness.events import APPENDED_MS, put
from tests.harness.reviewed_regions import World

LARGEST = 2**1024 - 2**970 - 1
NO_JSON = ["9" * 5_000, "1e999", "NaN", '"\\ud800"', '{"\\udc00": 1}']
TOO_DEEP = ["[" * depth + "]" * depth for depth in (101, 900, 45_000)]
TOO_LARGE = [str(LARGEST + 1), f"[{-(10**400)}]"]
STORABLE = [LARGEST, -(2**63), 2**64, 1.7e308, 5e-324, -0.0, 1.0, "9" * 400, "\0\U0001f600"]
FORMS = (
    '"document": {"v": VALUE}',
    '"patch": {"/v": VALUE}',
    '"add": {"/v": VALUE}',
    '"insert": {"/v": [VALUE]}',
    '"discard": {"/v": [VALUE]}',
    '"concurrent": {"/v": VALUE}',
)


@pytest.mark.long
async def test_a_request_with_such_a_value_stores_nothing(node):
    for text in NO_JSON + TOO_DEEP + TOO_LARGE:
        for form in FORMS:
            change = '{"entity": "vm", ' + form.replace("VALUE", text) + "}"
            body = '{"changes": [{"entity": "vm", "document": {}}, ' + change + "]}"
            async with node.client.post("/state", data=body) as response:
                assert response.status == 400, change[:80]
    assert node.region.shown("vm") is None

    for value in STORABLE:
        await node.write(
            {"entity": "vm", "document": {"a": value}}, {"entity": "vm", "patch": {"/b": value}}
        )
        assert repr((await node.read("/state/vm"))["document"]) == repr({"a": value, "b": value})
    assert node.region.count(topics.DEADLETTER) == 0


@pytest.mark.parametrize(("key", "stored"), [("shared/k", []), ("jobs/k", TOO_LARGE)])
async def test_a_key_refuses_what_it_cannot_hold(leader, key, stored):
    node = leader
    for text in NO_JSON + TOO_DEEP + TOO_LARGE:
        async with node.client.post(f"/kv/{key}", data='{"value": ' + text + "}") as response:
            assert response.status == (200 if text in stored else 400), text[:80]
        if text in stored:
            assert (await node.read(f"/kv/{key}"))["value"] == json.loads(text)


@pytest.mark.parametrize("digits", [400, 5_000])
async def test_producers_refuse_an_integer_beyond_a_double(node, digits):
    with pytest.raises(InvalidChangeError):
        await node.producer.put("vm", {"n": 10**digits})
    with pytest.raises(InvalidChangeError):
        await node.producer.patch("vm", {"/n": 10**digits})
    with pytest.raises(InvalidChangeError):
        EventCodec().dumps({"entity": "vm", "document": {"n": 10**digits}})


@pytest.mark.parametrize("position", [f"us-east.{2**63}", "\ud800.1"], ids=["offset", "region"])
async def test_a_token_that_avro_cannot_hold_does_not_stop_the_producer(node, position):
    token = f"{node.manager.view.store.partition_of('vm')}.{position}"

    status, _ = await node.post("/state", {"entity": "vm", "discard": {"/s": [1]}, "token": token})

    assert status == 400
    await node.write({"entity": "vm", "document": {}})


def test_a_sum_beyond_a_double_is_an_integer_or_refused():
    world = World("ams")
    (region,) = world
    region.write({"document": {"n": LARGEST, "list": [LARGEST]}})
    region.write({"add": {"/n": 1.5}})
    offset = region.write({"add": {"/list/0": 1}})

    assert world.sync() == {"n": LARGEST + 1, "list": [LARGEST]}
    assert region.refused == [offset]


def test_a_dead_letter_names_the_number_as_its_reason():
    with pytest.raises(MalformedEventError, match=r"number .* at character 7"):
        check_change(put("vm", json.dumps({"n": 10**400})), APPENDED_MS)
