"""`ttl_s` over HTTP: what is refused, and what new owners, backlogs and dumps make of it."""

import asyncio
import json

import pytest

from dwcp.cli.produce import _write
from dwcp.inputs.documents import read_jsonl
from streams import topics
from streams.clear_text.entities import holds_clear_text
from streams.security.residency import Residency
from streams.state.admin.dump_restorer import DumpRestorer
from streams.state.crdt.compression import CompressedEntity
from tests.harness.simulated.web_region import WebRegion
from tests.harness.web_node import encrypted, put

HOST = put("h", {"cpus": 8}) | {"ttl_s": 5}


@pytest.mark.parametrize(
    "change", [{"document": None}, *({"ttl_s": s} for s in (0, "5", True, 10**400))]
)
async def test_a_lifetime_that_cannot_be_kept_stores_nothing(change):
    async with WebRegion() as region:
        changes = [*(put(name, {}) for name in "abcd"), HOST | change]
        status, body = await region.nodes[0].post("/state", {"changes": changes})
        await asyncio.sleep(1)

        assert (status, body["error"]["message"][:8]) == (400, "ttl_s = ")
        assert await region.nodes[0].lines("/state") == []


async def test_a_heartbeat_needs_its_entity_and_a_dry_run_renews_nothing():
    async with WebRegion() as region:
        node = region.nodes[0]
        assert (await node.post("/state", {"entity": "h", "ttl_s": 5}))[0] == 409
        await node.post("/state", HOST)
        await asyncio.sleep(3)
        await node.post("/state?dry_run=true", {"entity": "h", "add": {"/n": 1}, "ttl_s": 99})
        read = await node.read("/state/h?versions=1")

    assert read["ttl_s"] == read["versions"][0]["ttl_s"] == 5
    assert read["expires_at_ms"] == read["version"]["wall_ms"] + 5_000


@pytest.mark.long_except("False")
@pytest.mark.parametrize("with_snapshot", [False, True])
async def test_a_new_owner_keeps_the_deadline_and_revives_nothing(with_snapshot):
    async with WebRegion() as region:
        partition = region.partition_of("h")
        await region.produce(HOST)
        for wait_s, status in ((4, 200), (2, 404), (2, 404)):
            await asyncio.sleep(wait_s)
            await region.move(partition, with_snapshot=with_snapshot)
            assert (await region.owner(partition).get("/state/h"))[0] == status
        await asyncio.sleep(2)
        published = region.stored(topics.MERGED, partition)

    assert [record.value is None for record in published] == [False, True]


async def test_nothing_expires_while_its_renewals_wait_in_the_log(monkeypatch):
    async with WebRegion() as region:
        await region.produce(HOST)
        await asyncio.sleep(1)
        manager = region.owner(region.partition_of("h")).manager
        monkeypatch.setattr(manager, "apply", lambda *_: asyncio.sleep(0))
        for _ in range(5):
            await region.produce({"entity": "h", "ttl_s": 5})
            await asyncio.sleep(2)
            assert await region.document("h") == {"cpus": 8}


@pytest.mark.long
async def test_a_lifetime_survives_chained_patches_and_a_dump():
    async with WebRegion() as region:
        node = region.nodes[0]
        for n, ttl_s in enumerate((None, 5, None, None)):
            await (await node.producer.put("h", {"text": "x" * 999, "n": n}, ttl_s=ttl_s))
        assert (await region.document("h"))["n"] == 3
        (item,) = read_jsonl(map(json.dumps, await node.lines("/state")))
        restorer = DumpRestorer(node.log, node.producer, "eu-west")
        await (await restorer.restore("copy", "", item.document, (), item.ttl_s))
        await asyncio.sleep(6)
        lines = await node.lines("/state?expired=true")

    assert {line["entity"]: line["document"] for line in lines} == {"h": None, "copy": None}


async def test_a_produced_line_ends_a_lifetime_as_a_posted_one_does():
    lines = [put("kept", {}), put("ended", {}) | {"ttl_s": None}]
    async with WebRegion() as region:
        node = region.nodes[0]
        restorer = DumpRestorer(node.log, node.producer, "eu-west")
        for item in read_jsonl(map(json.dumps, lines)):
            await node.write(put(item.entity, {}) | {"ttl_s": 60})
            await (await _write(item, node.producer, restorer, plain_values=False))
        await asyncio.sleep(1)
        dumped = await node.lines("/state")

    assert {line["entity"]: line.get("ttl_s") for line in dumped} == {"kept": 60, "ended": None}


async def test_a_lifetime_is_no_clear_text(tmp_path):
    rules = Residency(clear_text=["patients"])
    async with WebRegion(**encrypted(tmp_path, "patients")) as region:
        node = region.owner(partition := region.partition_of("patients/1"))
        await region.produce({"entity": "patients/1", "ttl_s": 7})  # refused, and undone
        for ttl_s in (5, 9):
            await node.write(put("patients/1", {"name": "Ann"}) | {"ttl_s": ttl_s})

        assert all(map(rules.is_free, node.region.stored(topics.STATE, partition)))
        assert not holds_clear_text(node.manager.view.store.get("patients/1"))
        assert await node.lines("/state?merged=true") == []


@pytest.mark.long
async def test_an_expired_entity_stays_compressed_until_a_heartbeat_restores_it(monkeypatch):
    async with WebRegion(indexes=["/cpus"]) as region:
        partition = region.partition_of("h")
        await region.produce(HOST)
        await region.produce({"entity": "h", "add": {"/vms": 2}, "insert": {"/tags": ["ssd"]}})
        await asyncio.sleep(7)
        assert region.owner(partition).manager.view.store.get("h").is_compressed
        with monkeypatch.context() as patched:
            patched.delattr(CompressedEntity, "expand")
            patched.setattr("streams.state.partitions.owning.maintenance.COMPRESSION_STEPS", 0)
            await region.move(partition, with_snapshot=True)
            await asyncio.sleep(2)
            owned = region.owner(partition).manager.active[partition]
            entity = owned.entity("h")
            owned.cleaner.collect(entity.bucket)
            assert await region.nodes[0].lines("/state?where=/vms=2") == []
            assert len(await region.nodes[0].lines("/state?expired=true")) == 1
            assert (entity.rehashed(), entity.is_compressed) == (owned.state.fingerprint, True)

        await region.nodes[0].write({"entity": "h", "ttl_s": 5})
        assert await region.document("h") == {"cpus": 8, "vms": 2, "tags": ["ssd"]}
