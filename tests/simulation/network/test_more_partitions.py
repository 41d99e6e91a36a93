"""Regions move into a new federation with more partitions, each from its own dump."""

import asyncio
import contextlib
import json
from random import Random

import pytest

from connectors.log import RecordRange
from connectors.regions import claim_region
from dwcp.client.dumps import complete_dump, restore_dump
from dwcp.client.http import NodeAccess
from dwcp.config.encryption import add_master_key
from dwcp.config.region import parse_config
from schemas.errors import ConfigError, InvalidChangeError, NodeError
from streams import topics
from streams.state.gossip.directory import RegionEntry
from streams.state.gossip.directory_store import DirectoryStore
from tests.harness.growing import LATER_WRITE, RESIDENCY, WRITES, assert_expected
from tests.harness.memory_region import MemoryRegion, in_background, new_cluster
from tests.harness.random_changes import any_change
from tests.harness.web_node import WebNode


class Federation:
    """Nodes whose logs are copied to each other, as residency allows, unless it `is_cut`."""

    def __init__(self, stack, folder):
        self.nodes, self.configs, self.is_cut = {}, {}, False
        self._stack, self._folder = stack, folder

    async def start(self, partition_count, merge_rules, residencies):
        for name, residency in residencies.items():
            encryption = {"keys": self._folder / "keys.json", "key_spaces": ["secrets"]}
            settings = {"region": name, "residency": residency}
            config = parse_config(settings | ({"encryption": encryption} if name == "eu" else {}))
            region = MemoryRegion(name, new_cluster(partition_count))
            await claim_region(region.log, name)
            if keys := config.encryption.open(region.log):
                await self._stack.enter_async_context(keys)
            region.replace_node(encryption=keys)
            node = await self._stack.enter_async_context(WebNode(region, encryption=keys))
            node.status["merge_rules"] = {}
            node.manager.view.set_regions(residencies.keys() - {name}, set())
            for partition in node.manager.active.values():
                self._stack.push_async_callback(node.manager.release, partition.number)
                if merge_rules == 2:
                    await partition.switch_rules()
            directory = DirectoryStore(name, region.log, lambda: None)
            for origin, rules in residencies.items():
                directory.directory.announce(origin, RegionEntry(**rules), 1)
            await directory.save()
            self.nodes[name], self.configs[name] = node, config
        await self._stack.enter_async_context(in_background(self._run()))
        return self

    async def _run(self):
        shipped = {}
        while True:
            await asyncio.sleep(0.5)
            for origin, node in self.nodes.items():
                await node.manager.maintenance.mark_time()
                for number in () if self.is_cut else node.region.partitions:
                    records, start = (
                        node.region.stored(topics.STATE, number),
                        shipped.get((origin, number), 0),
                    )
                    shipped[origin, number] = end = node.region.cluster.offsets(topics.STATE)[
                        number
                    ][1]
                    part = RecordRange(
                        number, start, end, [r for r in records if r.offset >= start]
                    )
                    for peer in self.nodes.keys() - {origin}:
                        (allowed,), _ = (
                            self.configs[origin].residency.rules().withhold([part], peer)
                        )
                        await self.nodes[peer].manager.get(number).append_replica(origin, allowed)

    async def write(self, *writes):
        for name, change in writes:
            await self.nodes[name].write(change)
            await asyncio.sleep(1)

    async def lines(self, name):
        return [line async for line in complete_dump(self.nodes[name].url, NodeAccess())]

    async def dump(self):
        for name in self.nodes:
            text = "".join(json.dumps(line) + "\n" for line in await self.lines(name))
            (self._folder / name).write_text(text)

    async def restore(self, name, dump=None):
        node, path = self.nodes[name], self._folder / (dump or name)
        restored = await restore_dump(path, self.configs[name], node.log, node.url, NodeAccess())
        self.replaced = restored.replaced
        return restored.written


@pytest.fixture
async def federation(tmp_path):
    add_master_key(tmp_path / "keys.json")

    async def start(partition_count, merge_rules=2, **residencies):
        residencies = residencies or {"eu": RESIDENCY, "us": RESIDENCY}
        return await Federation(stack, tmp_path).start(partition_count, merge_rules, residencies)

    async with contextlib.AsyncExitStack() as stack:
        yield start


RULES = pytest.mark.parametrize(("old_rules", "new_rules"), [(1, 1), (1, 2), (2, 2)])


@RULES
async def test_each_region_gets_what_it_had(federation, old_rules, new_rules):
    old, new = await federation(1, old_rules), await federation(3, new_rules)
    await old.write(*WRITES)
    await old.dump()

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


@RULES
async def test_any_entity_is_restored(federation, old_rules, new_rules):
    old, new = await federation(1, old_rules, eu={}), await federation(3, new_rules, eu={})
    dice = Random(1)
    for number in range(120):
        await old.nodes["eu"].post("/state", {"entity": f"vm/{number % 20}"} | any_change(dice))
    await old.dump()

    assert [await new.restore("eu") > 0 for _ in range(2)] == [True, False]
    dumps = await old.lines("eu"), await new.lines("eu")
    before, after = ({line["entity"]: line["document"] for line in lines} for lines in dumps)
    assert after == before


async def test_dumps_that_disagree_name_the_entity(federation):
    old, new = await federation(1), await federation(2)
    await old.write(("eu", {"entity": "vm/1", "add": {"/restarts": 1}}))
    await old.dump()
    assert (await new.restore("eu"), new.replaced) == (1, [])
    await old.write(("us", {"entity": "vm/1", "add": {"/restarts": 1}}))
    await old.dump()

    assert (await new.restore("us"), new.replaced) == (1, ["vm/1"])


async def test_a_region_that_may_lack_writes_gives_no_dump(federation):
    old = await federation(1)
    await old.write(*WRITES[:3])
    old.is_cut = True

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


async def test_a_restore_does_not_pass_on_what_its_origin_withholds(federation):
    residencies = {"eu": {"key_spaces": {"patients": ["ch"]}}, "ch": {}, "us": {}}
    old, new = await federation(1, **residencies), await federation(2, **residencies)
    await old.write(("eu", {"entity": "patients/1", "document": {}}))
    await old.dump()

    with pytest.raises(InvalidChangeError, match="eu keeps patients from us, but ch would send"):
        await new.restore("ch")
    assert [await new.restore(name) for name in residencies] == [1, 0, 0]
    assert [len(await new.lines(name)) for name in residencies] == [1, 1, 0]
