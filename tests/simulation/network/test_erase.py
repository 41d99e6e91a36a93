"""`dwcp erase` says what it could not erase, and fails then."""

import asyncio

import pytest

from streams import topics
from tests.harness.erasures import erase, finished
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.web_node import ON, encrypted, one_region, web_world

SUBJECT = "patients/17"


async def erased(region, *changes):
    """Post changes at a node, let the command run there; return exit code and report."""
    for change in changes:
        await region.node.write({"entity": SUBJECT, **change})
    return await erase(region.node, SUBJECT)


@pytest.fixture
async def region():
    async with one_region("eu", mirror=ON) as region:
        yield region


async def test_a_region_confirms_only_once_a_node_has_the_master_key(tmp_path):
    with_keys = encrypted(tmp_path, "patients")
    async with one_region("eu", **with_keys) as region:
        await region.node.write({"entity": SUBJECT, "document": {"name": "Ann"}})
        ciphertext = region.shown(SUBJECT)
        await region.restart(encryption={"keys": None, "key_spaces": ()})
        code, report = await erased(region)
        assert (code, report["waiting"], region.shown(SUBJECT)) == (1, ["eu"], None)
        assert "master key" in report["regions"][0]["reason"]

        await region.restart(**with_keys)
        await finished([region])
        encryption = region.node.module("state").encryption
        assert encryption.open_value(SUBJECT, ciphertext) == ciphertext
        assert (await erased(region))[0] == 0


async def test_counters_sets_and_concurrent_values_are_emptied(region):
    fields = {"add": {"/n": 2}, "insert": {"/tags": ["ill"]}, "concurrent": {"/by": "ann"}}
    code, report = await erased(region, fields, {"document": {"name": "Ann"}})
    assert (code, report["keys"], report["left"]) == (1, None, [])  # nothing was encrypted
    assert [row["topic"] for row in report["readable"]] == [topics.STATE, topics.MERGED]

    await region.node.write({"entity": SUBJECT, "document": {}})
    assert region.shown(SUBJECT) == {}


@pytest.mark.parametrize("is_clear_text", [False, True], ids=["plain", "withheld"])
async def test_no_region_lists_an_erased_write_among_the_versions(tmp_path, is_clear_text):
    async def names_by_region():
        await asyncio.sleep(3)
        reads = [await region.node.get(f"/state/{SUBJECT}?versions=5") for region in world]
        return [[one["document"]["name"] for one in read.get("versions", ())] for _, read in reads]

    async with web_world(["eu", "us"]) as world:
        for region in world:
            region.configure(**encrypted(tmp_path, "patients" if is_clear_text else "others"))
        await world.start()
        await world["eu"].produce({"entity": SUBJECT, "document": {"name": "Ann"}})
        assert (await names_by_region())[0] == ["Ann"]

        await erase(world["eu"].node, SUBJECT)
        await finished(world)
        assert await names_by_region() == [[], []]

        await world["eu"].restart()
        await world["us"].node.write({"entity": SUBJECT, "document": {"name": "Bob"}})
        await asyncio.sleep(10)
        assert await names_by_region() == [["Bob"], ["Bob"]]


@pytest.mark.long
async def test_a_region_that_left_is_waited_for_and_one_that_was_evicted_is_not():
    peers = ("linked", "left", "evicted")
    async with web_world(["eu", *peers], edges=[("eu", peer) for peer in peers]) as world:
        await world.start("eu", "linked")
        await world["eu"].node.post("/federation/leave", {"region": "left"})
        await world["eu"].node.post("/federation/evict", {"region": "evicted"})
        await asyncio.sleep(3)

        assert (await erase(world["eu"].node, SUBJECT, 2))[1]["waiting"] == ["left"]


async def test_an_expired_entity_is_erased_too():
    async with one_region("eu", rare=Timers.BESIDE_STATE) as region:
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
