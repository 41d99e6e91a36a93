"""A request is checked as a whole, at all its owners, and a later failure says what is stored."""

import asyncio

import pytest

from schemas.errors import LogUnavailableError, OutcomeUnknownError
from schemas.field_writes import insert_member
from schemas.partitioning import partition_of
from schemas.tokens import read_token
from streams import topics
from tests.harness.clocks import HOUR_MS, Clock, set_host_clock
from tests.harness.events import patch
from tests.harness.events import put as put_event
from tests.harness.memory_region import PARTITION_COUNT, new_cluster
from tests.harness.web_node import hear, one_node, put

OURS, THEIRS = (
    next(f"vm-{n}" for n in range(99) if partition_of(f"vm-{n}", PARTITION_COUNT) == partition)
    for partition in (0, 1)
)
LARGE = {"text": "x" * 150_000}


def add(entity):
    return {"entity": entity, "add": {"/n": 1}}


async def shown(node, change):
    status, written = await node.post("/state", change)
    assert status == 200, written
    _, found = await node.get(f"/state/{change['entity']}?token={written['token']}")
    return found.get("document")


@pytest.mark.parametrize("large", [OURS, THEIRS])
@pytest.mark.parametrize("small", [OURS, THEIRS])
@pytest.mark.parametrize("path", ["/state", "/state?dry_run=true"])
async def test_a_change_that_is_too_large_stores_none(two_nodes, small, large, path):
    count = two_nodes[0].region.count(topics.STATE)

    status, body = await two_nodes[0].post(path, {"changes": [add(small), put(large, LARGE)]})

    assert (status, body["error"]["reason"]) == (413, "RecordTooLarge")
    assert large in body["error"]["message"]
    assert (body["stored"], body["maybe_stored"]) == ([None, None], [])
    assert two_nodes[0].region.count(topics.STATE) == count


@pytest.mark.parametrize("asked", [0, 1])
async def test_a_refusal_by_one_owner_stores_nothing_at_the_other(two_nodes, asked):
    await two_nodes[1].write(put(THEIRS, None))

    status, body = await two_nodes[asked].post("/state", {"changes": [add(OURS), add(THEIRS)]})

    assert (status, body["error"]["reason"]) == (409, "EntityDeleted")
    assert (await two_nodes[0].get(f"/state/{OURS}"))[0] == 404


@pytest.mark.parametrize("asked", [0, 1])
@pytest.mark.parametrize(
    ("error", "unknown"), [(LogUnavailableError, []), (OutcomeUnknownError, [1])]
)
async def test_a_failure_of_kafka_says_what_is_stored(two_nodes, asked, error, unknown):
    async def fail(*_):
        raise error("no leader")

    two_nodes[1].log.append = fail
    changes = [add(OURS), add(THEIRS), add(OURS)]

    status, body = await two_nodes[asked].post("/state", {"changes": changes})

    assert (status, body["error"]["reason"]) == (503, "OutcomeUnknown")
    assert [place is not None for place in body["stored"]] == [True, False, True]
    assert body["maybe_stored"] == unknown
    listed = f"no leader. Of changes 0 to 2, stored: 0, 2; perhaps stored: {[*unknown, 'none'][0]}."
    assert listed in body["error"]["message"]


@pytest.mark.parametrize("asked", [0, 1])
@pytest.mark.parametrize("written", [THEIRS, OURS])
async def test_the_token_of_a_write_covers_what_its_region_had(two_nodes, asked, written):
    await hear(two_nodes[1], 0, patch(THEIRS, insert_member("/ports", 22)))
    node = two_nodes[asked]
    _, answer = await node.post("/state", {"entity": written, "patch": {"/power": "on"}})

    change = {"entity": THEIRS, "discard": {"/ports": [22]}, "token": answer["token"]}

    assert (await shown(node, change))["ports"] == []


@pytest.mark.parametrize("place", ["beside", "query"])
async def test_a_token_of_the_request_is_one_of_each_change(node, place):
    token = f"{partition_of(OURS, PARTITION_COUNT)}.us-east.1"
    path = f"/state?token={token}" if place == "query" else "/state"
    body = {"changes": [put(OURS, {})]} | ({"token": token} if place == "beside" else {})

    status, answer = await node.post(path, body)
    assert (status, answer["error"]["reason"]) == (503, "NotYet")
    await hear(node, 0, put_event(OURS))
    assert read_token((await node.post(path, body))[1]["token"])[0]["us-east"] == 1


@pytest.mark.parametrize(
    "beside", [{"dry_run": True}, {"expected": 1}, {"document": None}, {"token": 5}]
)
async def test_a_demand_beside_the_changes_is_refused(node, beside):
    status, body = await node.post("/state", {"changes": [put(OURS, {})], **beside})

    assert (status, body["error"]["message"].split()[0]) == (400, *beside)
    assert (await node.post("/state", {"changes": [put(OURS, {})], "comment": "hi"}))[0] == 200


async def test_a_token_is_not_ignored_while_the_owner_is_away(two_nodes):
    two_nodes[1].kill()
    change = put(THEIRS, {})

    status, body = await two_nodes[0].post("/state", change | {"token": "1.us-east.1"})

    assert (status, body["error"]["reason"]) == (503, "PartitionNotHeld")
    assert (await two_nodes[0].post("/state", {"changes": [change, add(OURS)]}))[0] == 200


@pytest.mark.parametrize("skew_ms", [2_000, HOUR_MS, -HOUR_MS, -500 * HOUR_MS])
async def test_writes_take_effect_whatever_the_nodes_clock_says_or_said(monkeypatch, skew_ms):
    host = set_host_clock(monkeypatch)
    async with one_node(cluster=new_cluster(clock=Clock())) as node:
        for n, host.ahead_ms in enumerate([0, skew_ms, skew_ms, 0, 0]):
            assert await shown(node, put("e", {"n": n})) == {"n": n}


@pytest.mark.parametrize("is_marked", [False, True])
async def test_after_a_jump_of_the_broker_every_write_takes_effect(is_marked):
    broker = Clock(HOUR_MS)
    async with one_node(cluster=new_cluster(clock=broker)) as node:
        await node.write(put("e", {}))
        broker.ahead_ms = 0
        if is_marked:  # or the node finds out by the first append
            await asyncio.sleep(1)
            await node.maintenance.mark_time()

        for turn in range(2):
            assert await shown(node, put("e", {"turn": turn})) == {"turn": turn}
        change = add("e") | {"insert": {"/tags": ["a"]}}
        assert await shown(node, change) == {"turn": 1, "n": 1, "tags": ["a"]}
        assert await shown(node, put("other", {"n": 1})) == {"n": 1}
