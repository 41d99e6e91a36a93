"""`dwcp erase` says what it could not erase, and fails then."""

import asyncio
import json

import pytest
from aiohttp import web
from click.testing import CliRunner

from connectors.ciphertext.jwe import Key
from connectors.encryption import Encryption
from connectors.producer import StateProducer
from dwcp.cli.erase import erase
from streams import topics
from streams.clear_text.io.search import RemainsSearch
from streams.mirror.mirror import Mirror
from streams.mirror.protocol.queries import Queries
from streams.mirror.settings import MirrorSettings
from streams.web import remains
from streams.web.keys import add_routes
from tests.harness.memory_region import (
    MemoryRegion,
)
from tests.harness.waiting import until
from tests.harness.web_node import WebNode

SUBJECT = "patients/17"


async def erased(region, encryption, *changes, peers=()):
    """Post changes at a node, let the command run there; return exit code and report."""

    async def federation(_):
        return web.json_response({"peers": peers})

    async def mirror(_):
        return web.json_response({"topics": []})

    node, log = WebNode(region, is_folding=False, encryption=encryption), region.log
    node.app.router.add_get("/federation", federation)
    node.app.router.add_get("/mirror", mirror)
    add_routes(node.app, encryption, log, 168)
    search = RemainsSearch("eu", log, Mirror(MirrorSettings("eu", (), 4), log), Queries())
    remains.add_routes(node.app, search.search, list)
    async with node:
        for change in changes:
            await node.write({"entity": SUBJECT, **change})
        line = [SUBJECT, "--wait-s", "0", "--json", "--url", node.url]
        done = await asyncio.to_thread(CliRunner().invoke, erase, line)
    return done.exit_code, json.loads(done.stdout.splitlines()[-1])


@pytest.fixture
async def region():
    region = await MemoryRegion("eu").restart()
    async with region.folding():
        yield region


async def test_a_node_without_keys_erases_nothing_that_is_encrypted(region):
    document = {"document": {"name": "Ann"}}
    async with Encryption(region.log, lambda: [Key("m", bytes(32))], ["patients"]) as encryption:
        async with StateProducer(
            region.log, region="eu", name="y", encryption=encryption
        ) as states:
            await (await states.put(SUBJECT, document))
        await until(lambda: region.shown(SUBJECT), 60, "the fold")
        code, report = await erased(region, None)
        assert (code, "has no encryption.keys" in report["error"]["message"]) == (3, True)

        code, report = await erased(region, encryption)
    assert (code, report["entities"], report["keys"]) == (0, 1, 1)


async def test_counters_sets_and_concurrent_values_are_named_until_they_are_empty(region):
    fields = {"add": {"/n": 2}, "insert": {"/tags": ["ill"]}, "concurrent": {"/by": "ann"}}
    code, report = await erased(region, None, fields, {"document": {"name": "Ann"}})
    assert (code, report["keys"]) == (1, None)
    assert report["left"] == [
        {"entity": SUBJECT, "merged": {"/n": 2, "/tags": ["ill"], "/by": ["ann"]}}
    ]

    nothing = {"add": {"/n": -2}, "discard": {"/tags": ["ill"]}, "concurrent": {"/by": None}}
    code, report = await erased(region, None, nothing)
    assert (code, report["left"]) == (1, [])  # the old records were never encrypted
    assert [row["topic"] for row in report["readable"]] == [topics.STATE]


async def test_a_region_that_left_is_waited_for_and_one_that_was_evicted_is_not(region):
    up, states = {"state": "up"}, ("linked", "left", "evicted")
    peers = [{"region": state, "state": state, "links": []} for state in states]
    peers[0]["links"] = [up]

    assert (await erased(region, None, peers=peers))[1]["waiting"] == ["left"]


async def test_an_expired_entity_is_erased_too(region):
    store = region.manager.view.store
    partition = region.manager.get(store.partition_of(SUBJECT))
    await partition.switch_rules()
    async with StateProducer(region.log, region="eu", name="y") as states:
        await (await states.put(SUBJECT, {"name": "Ann"}, ttl_s=1))
    await partition.catch_up()
    assert partition.state.expire(store.get(SUBJECT).deadline_ms, 1)

    _, report = await erased(region, None)
    await partition.catch_up()

    assert (report["entities"], store.get(SUBJECT).document) == (1, None)


async def test_a_subject_whose_id_begins_alike_stays(region):
    changes = [{"entity": SUBJECT + rest, "document": {}} for rest in ("", "/visits", "0", "0/x")]

    _, report = await erased(region, None, *changes)

    assert report["entities"] == 2
