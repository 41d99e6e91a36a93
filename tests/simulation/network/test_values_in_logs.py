"""Marked content meets refusals. Only its sender and the dead letters may show the mark."""

import asyncio
import json

import pytest

from connectors.log import NewRecord
from schemas.field_writes import set_field
from streams import topics
from tests.harness import events
from tests.harness.web_node import ON, encrypted, one_node, silent_peers, web_world

MARK = "Ann-4711"
ENTITY = f"patients/{MARK}"
DOCUMENT = json.dumps({"name": MARK})
PAGES = ("/status", "/metrics", "/events", "/audit")


async def assert_unmarked(world):
    await asyncio.sleep(3)
    assert [entry for *_, entry in world.events if MARK in str(entry)] == []
    for node in (node for region in world for node in region.nodes):
        for page in PAGES:
            async with node.client.get(page) as response:
                assert (response.status, MARK in await response.text()) == (200, False), page


def logged(world, event):
    return [(node, entry) for _, node, entry in world.events if entry["event"] == event]


def produced(document=DOCUMENT, origin_region="eu-west"):
    return events.event(events.put(ENTITY, document, origin_region=origin_region))


def patched(delta, **fields):
    return events.event(events.patch(ENTITY, delta, origin_region="eu-west", **fields))


def refused_values():
    yield json.dumps({"entity": ENTITY, "body": {"name": MARK}}).encode()
    yield json.dumps({"entity": ENTITY, "document": {}, MARK: 1}).encode()
    yield json.dumps({"entity": ENTITY, "patch": {MARK: 1}}).encode()
    yield f'{{"entity": "{MARK}'.encode()
    yield produced().replace(b"name", b"\xff\xfe\xfd\xfc")
    yield produced(f'["{MARK}"]')
    yield produced(origin_region=MARK)
    yield patched({"path": MARK, "operation": "set", "value": 1})
    yield patched(set_field("/name", MARK), base_version=7)


async def test_a_dead_letter_is_logged_by_its_place_in_all_regions():
    async with web_world(["eu-west", "us-east"]) as world:
        await world.start()
        origin = world["eu-west"]
        partition, log = origin.partition_of(ENTITY), origin.open_log()
        records = [NewRecord(ENTITY.encode(), value) for value in refused_values()]
        for record in records:  # of a batch, only the first letter is logged
            await log.append(topics.STATE, partition, [record])
            await asyncio.sleep(0.5)
        misplaced = NewRecord(None, produced())
        await log.append(topics.STATE, partition ^ 1, [misplaced])
        await log.append(topics.REPLICA, partition, [misplaced])

        await assert_unmarked(world)
        lines = logged(world, "deadletter")
        assert {node.region for node, _ in lines} == {*world}
        own = [entry for node, entry in lines if node.region is origin]
        assert len(own) == len(records) + 1  # the record in the wrong partition is rerouted
        for entry in own:
            assert f"dwcp deadletter show {entry['place'].key.decode()}" in entry["detail"]
        letters = (await origin.node.read("/deadletters"))["letters"]
        assert any(DOCUMENT.replace('"', "'") in letter["detail"] for letter in letters)


async def test_only_the_caller_sees_why_a_request_was_refused():
    async with one_node(consensus=ON) as node:
        await node.region.elected()
        await node.write({"entity": ENTITY, "document": {MARK: [1]}})
        requests = [
            ("POST", "/state", {"entity": ENTITY, "body": MARK}),
            ("POST", "/state", {"entity": ENTITY, "patch": {f"/{MARK}/7": 1}}),
            ("POST", "/kv/locks/a", {"value": 1, "ttl_ms": MARK}),
            ("GET", f"/state?where={MARK}", None),
            ("GET", f"/state/vm/{MARK}", None),
        ]
        for method, path, body in requests:
            status, answer = await node.request(method, path, json=body)
            assert (status // 100, MARK in answer["error"]["message"]) == (4, True)

        await assert_unmarked(node.world)


@pytest.mark.parametrize(
    ("stored", "change"),
    [
        ({"pay": MARK}, {"add": {"/pay": 1}}),
        (
            {"ids": [MARK, [[[1]]]]},
            {"patch": {"/ids/1/0/0/0": json.loads("[" * 99 + "]" * 99)}},
        ),
    ],
)
async def test_a_conflict_shows_a_writer_nothing_that_is_stored(stored, change):
    async with one_node() as node:
        await node.write({"entity": "vm", "document": stored})

        status, answer = await node.post("/state", {"entity": "vm", **change})

        assert (status, MARK in json.dumps(answer)) == (409, False), answer


def failing_merge(path, values):
    raise ValueError(f"cannot merge {path}: {values}")


async def test_a_failing_merge_logs_neither_path_nor_values():
    async with one_node(state={"merges": {"job": f"{__name__}:failing_merge"}}) as node:
        await node.write({"entity": "job", "type": "job", "concurrent": {f"/{MARK}": MARK}})
        await node.read("/state/job")
        node.world.crashes.clear()

        await assert_unmarked(node.world)
        assert "in failing_merge" in logged(node.world, "merge.failed")[0][1]["exception"]


async def test_a_value_that_cannot_be_decrypted_is_logged_without_its_id(tmp_path):
    async with one_node(**encrypted(tmp_path, "patients")) as node:
        await node.write({"entity": "patients/17", "document": {"name": MARK}})
        await node.write({"entity": ENTITY, "document": node.region.shown("patients/17")})
        await node.read(f"/state/{ENTITY}")

        await assert_unmarked(node.world)
        assert logged(node.world, "value.unreadable")


async def test_a_region_that_does_not_answer_is_logged_without_the_question():
    web = {"regions": {"us-east": "http://127.0.0.1:1"}}
    async with one_node(web=web, **silent_peers("us-east")) as node:
        assert await node.read(f"/answers/state/{ENTITY}") == {"answers": {"us-east": None}}

        await assert_unmarked(node.world)
        assert logged(node.world, "console.unheard")
