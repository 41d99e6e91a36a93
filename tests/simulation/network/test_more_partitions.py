"""Regions move into a new federation with more partitions, each from its own dump."""

import asyncio
import contextlib
import json
from random import Random
from unittest.mock import AsyncMock

import pytest

from dwcp.client.dumps import complete_dump, restore_dump
from dwcp.client.http import NodeAccess
from schemas.errors import ConfigError, InvalidChangeError, NodeError, NotYetError
from streams import topics
from streams.state.partitions.appending.amender import Amender
from tests.harness.growing import LATER_WRITE, RESIDENCY, WRITES, assert_expected
from tests.harness.random_changes import any_change
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.web_node import encrypted, web_world


class Federation:
    def __init__(self, world, folder):
        self.world = world
        self.nodes = {region.name: region.node for region in world}
        self._folder = folder

    async def write(self, *writes):
        for name, change in writes:
            await self.nodes[name].write(change)
            await asyncio.sleep(0.3)

    async def lines(self, name):
        return [line async for line in complete_dump(self.nodes[name].url, NodeAccess())]

    async def dump(self, *names):
        for name in names or self.nodes:
            text = "".join(json.dumps(line) + "\n" for line in await self.lines(name))
            (self._folder / name).write_text(text)

    async def restore(self, name, dump=None):
        node, path = self.nodes[name], self._folder / (dump or name)
        restored = await restore_dump(path, node.config, node.log, node.url, NodeAccess())
        self.replaced = restored.replaced
        return restored.written


@pytest.fixture
async def federation(tmp_path):
    """Starts one, after the previous one has ended. `logged` writes follow merge rules 1."""

    async def start(partition_count, logged=(), **residencies):
        await stack.aclose()
        residencies = residencies or {"eu": RESIDENCY, "us": RESIDENCY}
        world = await stack.enter_async_context(web_world(residencies, Timers.BESIDE_STATE))
        state = {"partition_count": partition_count}
        for name, residency in residencies.items():
            world[name].configure(state=state, residency=residency)
        world["eu"].configure(**encrypted(tmp_path, "secrets"))
        for name, change in logged:
            await world[name].log_before_switch(change)
        await world.start()
        await asyncio.sleep(2)
        return Federation(world, tmp_path)

    async with contextlib.AsyncExitStack() as stack:
        yield start


@pytest.mark.long
@pytest.mark.parametrize("old_count", [0, 2, 10], ids="{} before the switch".format)
async def test_each_region_gets_what_it_had(federation, old_count):
    old = await federation(1, WRITES[:old_count])
    await old.write(*WRITES[old_count:])
    await old.dump()
    new = await federation(3)

    with pytest.raises(InvalidChangeError, match=r"secrets/1.*ciphertext.*Nothing was written"):
        await new.restore("us")
    assert await new.lines("us") == []
    # What `us` writes of its patients reaches `eu`, which must then correct it.
    assert [await new.restore(name) for name in ("eu", "us") * 3] == [6, 2, 2, 0, 0, 0]
    await new.write(("us", LATER_WRITE))
    await new.nodes["us"].post("/state", {"entity": "vm/gone", "patch": {"/late": 1}})

    assert_expected({name: await new.lines(name) for name in new.nodes})
    stored = [r for p in range(3) for r in new.nodes["eu"].region.stored(topics.STATE, p)]
    assert not [record for record in stored if b"open sesame" in record.value]


@pytest.mark.long
@pytest.mark.parametrize("old_count", [0, 60, 120], ids="{} before the switch".format)
async def test_any_entity_is_restored(federation, old_count):
    dice = Random(1)
    changes = [{"entity": f"vm/{number % 20}"} | any_change(dice) for number in range(120)]
    old = await federation(1, [("eu", change) for change in changes[:old_count]], eu={})
    for change in changes[old_count:]:
        await old.nodes["eu"].post("/state", change)
    await old.dump()
    old_lines = await old.lines("eu")
    new = await federation(3, eu={})

    assert [await new.restore("eu") > 0 for _ in range(2)] == [True, False]
    dumps = old_lines, await new.lines("eu")
    before, after = ({line["entity"]: line["document"] for line in lines} for lines in dumps)
    assert after == before


@pytest.mark.long
async def test_dumps_that_disagree_name_the_entity(federation):
    old = await federation(1)
    for name in old.nodes:
        await old.write((name, {"entity": "vm/1", "add": {"/restarts": 1}}))
        await old.dump(name)
    new = await federation(2)

    assert (await new.restore("eu"), new.replaced) == (1, [])
    assert (await new.restore("us"), new.replaced) == (1, ["vm/1"])


@pytest.mark.long
async def test_a_region_that_may_lack_writes_gives_no_dump(federation):
    old = await federation(1)
    await old.write(*WRITES[:3])
    old.world.cut("eu", "us")

    with pytest.raises(NodeError, match="changes from us have not all arrived"):
        await old.lines("eu")


async def test_a_dump_that_does_not_fit_the_region_changes_nothing(federation):
    regions = await federation(1)
    await regions.write(*WRITES[:3])
    await regions.dump()
    await regions.write(("eu", LATER_WRITE), WRITES[3])
    before = await regions.lines("eu")

    with pytest.raises(InvalidChangeError, match="has printed in eu"):
        await regions.restore("eu", dump="us")
    with pytest.raises(ConfigError, match=r"lacks entities that eu has \(1, such as vm/gone\)"):
        await regions.restore("eu")
    assert await regions.lines("eu") == before


def earlier(**change):
    return "eu", {"entity": "vm/1", **change}


async def test_a_restore_replaces_the_fields_from_before_the_switch(federation):
    dumped = earlier(add={"/n": 5}, insert={"/tags": ["a"]}, concurrent={"/by": "ann"})
    old = await federation(1, [dumped], eu={})
    await old.dump()
    other = earlier(add={"/n": 2, "/x/m": 1}, insert={"/tags": ["b"]}, concurrent={"/by": "bob"})
    new = await federation(1, [other], eu={})

    assert [await new.restore("eu") for _ in range(2)] == [1, 0]

    await new.write(("eu", LATER_WRITE))
    document = await new.world["eu"].document("vm/1")
    assert document == {"n": 6, "tags": ["a", "c"], "by": ["ann"]}


@pytest.mark.parametrize("counter_is_in", ["dump", "region"])
async def test_a_log_without_a_switch_takes_no_part_of_a_dump_that_concerns_counters(
    federation, monkeypatch, counter_is_in
):
    changes = [earlier(add={"/n": 5}), earlier(document={})]
    dumped, held = changes if counter_is_in == "dump" else changes[::-1]
    old = await federation(1, eu={})
    await old.write(("eu", {"entity": "a/plain", "document": {}}), dumped)
    await old.dump()
    assert (await old.lines("eu"))[0]["entity"] == "a/plain"
    monkeypatch.setattr(Amender, "switch", AsyncMock())  # as a node of 0.8.0
    new = await federation(1, [held], eu={})
    before = await new.lines("eu")

    with pytest.raises(NotYetError, match=r"'vm/1'.* follows merge rules 1.* upgrade"):
        await new.restore("eu")

    assert await new.lines("eu") == before


async def test_a_restore_does_not_pass_on_what_its_origin_withholds(federation):
    residencies = {"eu": {"key_spaces": {"patients": ["ch"]}}, "ch": {}, "us": {}}
    old = await federation(1, **residencies)
    await old.write(("eu", {"entity": "patients/1", "document": {}}))
    await old.dump()
    new = await federation(2, **residencies)

    with pytest.raises(InvalidChangeError, match="eu keeps patients from us, but ch would send"):
        await new.restore("ch")
    assert [await new.restore(name) for name in residencies] == [1, 0, 0]
    assert [len(await new.lines(name)) for name in residencies] == [1, 1, 0]
