"""A partition with much state moves only once its successor has loaded it."""

import asyncio
import contextlib
import json
import time

import pytest

from schemas.errors import LogUnavailableError
from schemas.framing import merged_entity
from streams.state.merged.records import TopicContents
from streams.state.partitions.owning import handover
from streams.state.snapshots.loading import SnapshotLoad
from streams.topics import MERGED
from tests.harness.simulated.nodes.kafka import Outage
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.simulated.nodes.world import LEAN, World
from tests.harness.waiting import pause_s

LOAD_S = 6
IDS = [f"vm-{number}" for number in range(12)]


@pytest.fixture
async def east(monkeypatch):
    load = SnapshotLoad.load

    async def load_slowly(snapshot):
        await load(snapshot)
        await pause_s(LOAD_S)

    monkeypatch.setattr(handover, "LARGE_ENTITIES", 1)
    state = {"partition_count": 2, "snapshot_interval_s": 2, "indexes": ["/n"]}
    settings = LEAN | {"state": state}
    async with World(["east"], node_count=2, settings=settings, rare=Timers.BESIDE_STATE) as world:
        await world.start()
        await pause_s(2)
        changes = [{"entity": id_, "document": {}} for id_ in IDS]
        await world["east"].node.post("/state", {"changes": changes})
        monkeypatch.setattr(SnapshotLoad, "load", load_slowly)
        yield world["east"]


@contextlib.asynccontextmanager
async def counting(node, wait_s_max):
    """Add to all entities through one node; no addition may wait long, be lost or count twice."""
    waits_s = []
    is_over = asyncio.Event()
    changes = {"changes": [{"entity": id_, "add": {"/n": 1}} for id_ in IDS]}

    async def count():
        while not is_over.is_set():
            began_s = time.monotonic()
            key = {"Idempotency-Key": str(len(waits_s))}
            while (await node.post("/state", changes, key))[0] == 503:
                await pause_s(0.1)
            waits_s.append(time.monotonic() - began_s)
            await pause_s(1)

    async with asyncio.timeout(100), asyncio.TaskGroup() as tasks:
        tasks.create_task(count())
        yield
        await node.region.settled()
        is_over.set()
    await node.post("/state", changes, {"Idempotency-Key": "0"})  # its receipt has moved too
    await pause_s(1)
    documents = [line["document"] for line in await node.lines("/state")]
    assert documents == [{"n": len(waits_s)}] * len(IDS)
    assert len(await node.lines(f"/state?where=/n={len(waits_s)}")) == len(IDS)
    assert published(node.region) == await listed(node)
    assert not node.manager.view.preloaded
    assert max(waits_s) < wait_s_max


async def listed(node):
    return {line["entity"]: line["document"] for line in await node.lines("/state")}


def published(region):
    cluster = region.kafka.cluster
    values = {
        record.key.decode(): record.value
        for partition, bounds in enumerate(cluster.offsets(MERGED))
        for record in cluster.read(MERGED, partition, *bounds).records
    }
    return {id_: json.loads(merged_entity(v)["document"]) for id_, v in values.items() if v}


def logged(east, event):
    return [entry for _, _, entry in east.world.events if entry["event"] == event]


@pytest.mark.long
@pytest.mark.parametrize("slot", [0, 1])
async def test_a_restart_does_not_wait_for_a_load(east, slot):
    async with counting(east.slots[1 - slot], 2):
        await east.slots[slot].stop()
        await east.start()

    assert [len(node.manager.active) for node in east.nodes] == [1, 1]
    assert not logged(east, "partition.lost")


async def test_a_successor_compares_only_what_has_changed_since_its_load(east, monkeypatch):
    staying, leaving = east.nodes
    late_ids, has_document = set(), TopicContents.has_document

    def note_if_late(contents, entity, *arguments):
        if len(staying.manager.assigned) == 2:
            late_ids.add(entity.entity_id)
        return has_document(contents, entity, *arguments)

    monkeypatch.setattr(TopicContents, "has_document", note_if_late)
    (partition,) = leaving.manager.active.values()
    changed_id, deleted_id, *_ = partition.state.entities
    stopping = asyncio.create_task(leaving.stop())
    await pause_s(LOAD_S - 2)
    monkeypatch.setattr(partition.state, "listeners", [])  # the owner publishes nothing more
    changes = [{"entity": changed_id, "add": {"/n": 1}}, {"entity": deleted_id, "document": None}]
    assert (await staying.post("/state", {"changes": changes}))[0] == 200
    await stopping
    await pause_s(3)

    assert late_ids == {changed_id}
    assert published(east) == await listed(staying)


@pytest.mark.long
@pytest.mark.parametrize("loss", ["recreated", "cut", "truncated"])
async def test_a_successor_notices_records_that_are_lost_after_its_load(east, loss):
    staying, leaving = east.nodes
    cluster = east.kafka.cluster

    async def lose_records(state):
        _, end = cluster.offsets(MERGED)[state.partition]
        match loss:
            case "recreated":
                cluster.recreate(MERGED)
            case "cut":
                cluster.cut_end(MERGED, state.partition, 1)
            case "truncated":
                cluster.truncate(MERGED, state.partition, end)

    staying.manager.preloads.preparations.append(lose_records)
    await leaving.stop()
    await pause_s(10)

    assert published(east) == {id_: {} for id_ in IDS}


async def test_a_snapshot_that_was_written_meanwhile_is_loaded_instead(east):
    staying, leaving = east.nodes
    (partition,) = leaving.manager.active.values()
    async with counting(staying, LOAD_S + 2):
        stopping = asyncio.create_task(leaving.stop())
        await pause_s(LOAD_S)
        assert await leaving.spawn(partition.snapshot())
        await stopping

    assert logged(east, "preload.outdated")


@pytest.mark.long
async def test_the_owner_dies_while_its_successor_loads(east):
    staying, leaving = east.nodes
    async with counting(staying, 8):
        stopping = asyncio.create_task(leaving.stop())
        await pause_s(4)
        leaving.kill()
        stopping.cancel()


async def test_the_owner_goes_on_if_its_successor_dies(east):
    await east.slots[1].stop()
    async with counting(east.node, 8):
        joining = east.launch()
        await pause_s(5)
        assert not joining.is_ready
        joining.kill()

    assert len(east.node.manager.to_snapshot) == 2


async def test_a_failed_load_does_not_keep_the_owner(east, monkeypatch):
    load = SnapshotLoad.load

    async def fail_once(_snapshot):
        monkeypatch.setattr(SnapshotLoad, "load", load)
        raise LogUnavailableError("no leader")

    monkeypatch.setattr(SnapshotLoad, "load", fail_once)
    async with counting(east.node, LOAD_S + 2):
        await asyncio.wait_for(east.slots[1].stop(), 5)


@pytest.mark.long
async def test_a_load_that_outlasts_the_stop_is_still_used(east, monkeypatch):
    monkeypatch.setattr(handover, "LEAVE_S", LOAD_S - 1)
    async with counting(east.node, LOAD_S - 1):
        await east.slots[1].stop()

    assert logged(east, "handover.unprepared")


async def test_nodes_that_all_stop_wait_for_no_load(east):
    await asyncio.wait_for(east.stop(), 3)


async def test_a_node_does_not_wait_long_for_a_silent_group(east):
    east.kafka.outage = Outage.SILENT
    await asyncio.wait_for(east.node.module("state").prepare_stop(), handover.GROUP_S + 1)
    east.kafka.outage = None


async def test_an_older_successor_takes_over_at_once(east, monkeypatch):
    older, leaving = east.nodes
    monkeypatch.setattr(older.module("state")._handover, "report", lambda: None)
    async with counting(older, LOAD_S + 2):
        await asyncio.wait_for(leaving.stop(), 3)
