"""A dump restores counters, sets and concurrent fields as such, however often it is loaded."""

import asyncio
import json

import pytest

from connectors.log import RecordRange
from connectors.producer import StateProducer
from dwcp.inputs.documents import read_jsonl
from schemas.errors import InvalidChangeError, LogError
from streams import topics
from streams.state.admin.backup import shown_fields
from streams.state.admin.dump_restorer import DumpRestorer
from streams.state.reads.documents import entity_json
from tests.harness.memory_region import (
    MemoryRegion,
    new_cluster,
)
from tests.harness.odd_entities import GROWN, nested

WRITES = ({"add": {"/n": 41}}, {"insert": {"/tags": ["a"]}}, {"patch": {"/power": "on"}})
old_or_new = pytest.mark.parametrize("is_old", [True, False], ids=["old", "new"])


class Dumped(MemoryRegion):
    """A log with one partition and one entity."""

    @classmethod
    async def holding(cls, name, *changes, is_old=False):
        """With `is_old`, all that is written before its first restart follows merge rules 1."""
        region = cls(name, new_cluster(1, is_switched=not is_old))
        await region.write(*changes)
        return region

    async def write(self, *changes):
        async with StateProducer(self.log, region=self.name, name="service") as producer:
            for change in changes:
                await producer.write_fields("vm", change)

    async def restored(self):
        return (await self.restart()).manager

    async def receive(self, other):
        records = other.stored(topics.STATE)
        await (
            (await self.restored())
            .get(0)
            .replicas.append(other.name, RecordRange(0, 0, len(records), records))
        )

    async def dump(self):
        manager = await self.restored()
        return entity_json(manager.view.store.partitions[0].read("vm"), manager.view)

    async def document(self):
        return json.loads(await self.dump())["document"]

    async def load(self, *lines):
        await asyncio.sleep(0.002)  # without an owner, append times say what came first
        async with StateProducer(self.log, region=self.name, name="restore") as producer:
            restorer = DumpRestorer(self.log, producer, self.name)
            for item in read_jsonl(lines):
                await (await restorer.restore(item.entity, "", item.document, item.typed_fields))


@old_or_new
async def test_restored_counters_and_sets_go_on(is_old):
    dump = await (await Dumped.holding("eu", *WRITES, is_old=is_old)).dump()
    target = await Dumped.holding("us")

    await target.load(dump, dump)
    await target.load(dump)
    await target.write({"add": {"/n": 1}, "insert": {"/tags": ["b"]}})

    assert await target.document() == {"n": 42, "tags": ["a", "b"], "power": "on"}


@pytest.mark.parametrize("has_snapshot", [False, True])
@old_or_new
async def test_a_restore_undoes_later_writes_of_any_region(has_snapshot, is_old):
    region = await Dumped.holding("eu", *WRITES, is_old=is_old)
    dump = await region.dump()
    later = {"add": {"/n": 5}, "insert": {"/tags": [1]}}
    await region.receive(await Dumped.holding("us", later, is_old=is_old))
    if has_snapshot:
        await (await region.restored()).snapshot_all()
    await region.write({"add": {"/n": 2}, "insert": {"/tags": [2]}, "discard": {"/tags": ["a"]}})

    await region.load(dump)

    assert await region.dump() == dump


async def test_a_large_set_is_restored_in_few_changes():
    members = [f"{number:0500}" for number in range(1_000)]
    dump = await (await Dumped.holding("eu", {"insert": {"/ids": members}})).dump()
    target = await Dumped.holding("us")

    await target.load(dump)

    assert await target.dump() == dump
    (stored,) = target.manager.view.store.entities()
    assert len({slot[1:3] for slot in stored.fields["/ids", "members"].slots.values()}) == 4


async def test_a_restore_ends_the_counters_and_sets_that_the_dump_lacks():
    region = await Dumped.holding("eu", {"patch": {"/tags": "none"}})
    dump = await region.dump()
    await region.write(*WRITES, {"concurrent": {"/a/owner": "ann"}})

    await region.load(dump, dump)
    assert await region.document() == {"tags": "none"}
    await region.write({"add": {"/n": 1}})
    assert await region.document() == {"tags": "none", "n": 1}


async def test_plain_documents_are_restored_without_read_permission(monkeypatch):
    async def refuse(topic, *partitions):
        if topic == topics.SNAPSHOTS:
            raise LogError("not authorised")
        return await start_offsets(topic, *partitions)

    region = await Dumped.holding("eu", {"patch": {"/later": 1}})
    start_offsets = region.log.start_offsets
    with monkeypatch.context() as patched:
        patched.setattr(region.log, "start_offsets", refuse)
        await region.load(json.dumps({"entity": "vm", "document": {"a": 1}}))

    assert await region.document() == {"a": 1}


@old_or_new
async def test_unusual_fields_survive(is_old):
    source = await Dumped.holding(
        "eu",
        *[{"add": {"/big": 2**53}}] * 3,
        {"add": {"/zero": 0, "/hidden": 1, "/gone/n": 1, "/a~1b": -0.5}},
        {"patch": {"/hidden": "text"}, "remove": ["/gone"]},
        {"discard": {"/empty": ["x"]}, "insert": {"/mixed": [1, True, None, {"a": []}]}},
        {"concurrent": {"/owner": "ann"}},
        is_old=is_old,
    )
    await source.receive(
        await Dumped.holding("us", {"concurrent": {"/owner": "bob"}}, is_old=is_old)
    )
    target = await Dumped.holding("ap", {"concurrent": {"/owner": "eve"}})

    await target.load(await source.dump())

    assert (await target.document())["owner"] == ["ann", "bob"]
    restored, dumped = read_jsonl([await target.dump(), await source.dump()])
    assert restored.document == dumped.document
    assert sorted(restored.typed_fields) == sorted(shown_fields(dumped.typed_fields))


@pytest.mark.parametrize(
    "typed",
    [
        7,
        [{"path": "/n", "type": "counter", "value": "1"}],
        [{"path": "n", "type": "set", "value": []}],
    ],
)
def test_a_damaged_dump_is_refused_by_line(typed):
    with pytest.raises(InvalidChangeError, match=r"typed_fields.*line 1"):
        list(read_jsonl([json.dumps({"entity": "vm", "document": {}, "typed_fields": typed})]))


@pytest.mark.long_except("wide", "deep", "large-counter")
@pytest.mark.parametrize("name", GROWN)
async def test_an_entity_that_no_single_change_could_write_is_restored(name):
    source = await Dumped.holding("eu", *GROWN[name]())
    target = await Dumped.holding("us", {"patch": {"/later": 1}})

    await target.load(*[await source.dump()] * 2)

    assert json.loads(await target.dump()) == json.loads(await source.dump())


@pytest.mark.parametrize("value", ["x" * (17 << 20), [nested(100)]], ids=["large", "deep"])
async def test_a_value_that_cannot_be_split_leaves_the_entity_as_it_was(value):
    region = await Dumped.holding("eu", *WRITES)
    before = await region.dump()

    with pytest.raises((LogError, InvalidChangeError)):
        await region.load(
            json.dumps({"entity": "vm", "document": {"a": "x" * 200_000, "b": value}})
        )

    assert await region.dump() == before
