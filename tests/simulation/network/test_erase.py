"""`dwcp erase` says what it could not erase, and fails then."""

import asyncio
import contextlib
import json

import pytest
from click.testing import CliRunner

from dwcp.cli.erase import erase
from streams import topics
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.web_node import ON, encrypted, one_region, web_world

SUBJECT = "patients/17"


@pytest.fixture(autouse=True)
def _without_spinner(monkeypatch):
    """It needs a real thread."""
    monkeypatch.setattr("rich.console.Console.status", lambda *_: contextlib.nullcontext())


async def erased(region, *changes):
    """Post changes at a node, let the command run there; return exit code and report."""
    for change in changes:
        await region.node.write({"entity": SUBJECT, **change})
    line = [SUBJECT, "--wait-s", "0", "--json", "--url", region.node.url]
    done = await asyncio.to_thread(CliRunner().invoke, erase, line)
    return done.exit_code, json.loads(done.stdout.splitlines()[-1])


@pytest.fixture
async def region():
    async with one_region("eu", mirror=ON) as region:
        yield region


async def test_a_node_without_keys_erases_nothing_that_is_encrypted(tmp_path):
    with_keys = encrypted(tmp_path, "patients")
    async with one_region("eu", **with_keys) as region:
        await region.node.write({"entity": SUBJECT, "document": {"name": "Ann"}})
        await region.restart(encryption={"keys": None, "key_spaces": ()})
        code, report = await erased(region)
        assert (code, "has no encryption.keys" in report["error"]["message"]) == (3, True)

        await region.restart(**with_keys)
        code, report = await erased(region)
    assert (code, report["entities"], report["keys"]) == (0, 1, 1)


async def test_counters_sets_and_concurrent_values_are_named_until_they_are_empty(region):
    fields = {"add": {"/n": 2}, "insert": {"/tags": ["ill"]}, "concurrent": {"/by": "ann"}}
    code, report = await erased(region, fields, {"document": {"name": "Ann"}})
    assert (code, report["keys"]) == (1, None)
    assert report["left"] == [
        {"entity": SUBJECT, "merged": {"/n": 2, "/tags": ["ill"], "/by": ["ann"]}}
    ]

    nothing = {"add": {"/n": -2}, "discard": {"/tags": ["ill"]}, "concurrent": {"/by": None}}
    code, report = await erased(region, nothing)
    assert (code, report["left"]) == (1, [])  # the old records were never encrypted
    assert [row["topic"] for row in report["readable"]] == [topics.STATE]


async def test_a_region_that_left_is_waited_for_and_one_that_was_evicted_is_not():
    peers = ("linked", "left", "evicted")
    async with web_world(["eu", *peers], edges=[("eu", peer) for peer in peers]) as world:
        await world.start("eu", "linked")
        await world["eu"].node.post("/federation/leave", {"region": "left"})
        await world["eu"].node.post("/federation/evict", {"region": "evicted"})
        await asyncio.sleep(3)

        assert (await erased(world["eu"]))[1]["waiting"] == ["left"]


async def test_an_expired_entity_is_erased_too():
    async with one_region("eu", state={"merge_rules": 2}, rare=Timers.BESIDE_STATE) as region:
        await region.node.write({"entity": SUBJECT, "document": {"name": "Ann"}, "ttl_s": 1})
        await asyncio.sleep(2)
        assert await region.document(SUBJECT) is None

        _, report = await erased(region)
        await asyncio.sleep(1)

        stored = region.node.manager.view.store.get(SUBJECT)
        assert (report["entities"], stored.document) == (1, None)


async def test_a_subject_whose_id_begins_alike_stays(region):
    changes = [{"entity": SUBJECT + rest, "document": {}} for rest in ("", "/visits", "0", "0/x")]

    _, report = await erased(region, *changes)

    assert report["entities"] == 2
