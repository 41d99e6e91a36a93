"""An entity that has outgrown a Kafka record or a link's unit is stored, given and repaired."""

import asyncio
import itertools
import json
import uuid
from random import Random
from unittest.mock import patch

import pytest

from connectors.log import NewRecord
from connectors.memory import MemoryLog
from schemas.errors import RecordTooLargeError
from schemas.levels import LOWEST_LEVEL
from schemas.partitioning import partition_of
from streams import topics
from streams.state.crdt import entity_records
from streams.state.crdt.documents import compact_texts
from streams.state.crdt.partition import PartitionState, bucket_of
from streams.state.repair import carriers, comparing, giver, taker
from streams.state.snapshots.format import SnapshotReader
from streams.state.snapshots.pieces import is_piece
from streams.web.server import forwarding
from tests.harness.events import event
from tests.harness.reviewed_regions import avro_change
from tests.harness.simulated.aged import Aged
from tests.harness.simulated.topology import enter, simulated
from tests.harness.stepped_sites import switched_sites
from tests.harness.waiting import pause_s
from tests.harness.web_node import one_region, put
from transport.session import control, inbound

LIMIT_BYTES = 20_000
FLEET = "fleet"


def members(seed, count=1_000):
    dice = Random(seed)
    return [str(uuid.UUID(int=dice.getrandbits(128))) for _ in range(count)]


async def write(region, change):
    record = NewRecord(change["entity"].encode(), event(avro_change(region.name, change)))
    partition = partition_of(change["entity"], region.world.partition_count)
    await MemoryLog(region.cluster).append(topics.STATE, partition, [record])
    await region.world.sleep(0.2)


async def grow(region, seed, entity_id=FLEET):
    await write(region, {"entity": entity_id, "insert": {"/ids": members(seed)}})


def limit_snapshots(region, limit_bytes=LIMIT_BYTES):
    settings = region.cluster.inspect(topics.SNAPSHOTS).effective_settings
    changed = {**settings, "max.message.bytes": str(limit_bytes)}
    region.cluster.set_settings(topics.SNAPSHOTS, changed)


def standing(region):
    """Return the values that compaction leaves of the first partition's buckets."""
    region.cluster.compact((topics.SNAPSHOTS, 0))
    records = region.records(topics.SNAPSHOTS)
    return [one.value for one in records if one.key.startswith(b"bucket/") and one.value]


def in_pieces(region):
    return region.node.status()["ownership"]["in_pieces"]


async def alone():
    """Return a world whose region `a` has a small limit, and the fleet after one insert."""
    world = await enter(Aged(["an"], {}))
    limit_snapshots(world["a"])
    await world["a"].start()
    await write(world["a"], {"entity": "small", "document": {"n": 1}})
    await grow(world["a"], 1)
    return world, world["a"]


@pytest.fixture
def small_links(monkeypatch):
    """Both ends of a link take 40 kB where they took 40 or 16 MiB."""
    monkeypatch.setattr(taker, "BUCKET_UNIT_BYTES_MAX", 40_000)
    monkeypatch.setattr(control, "LONG_MESSAGE_BYTES_MAX", 40_000)
    monkeypatch.setattr(giver, "CHUNK_BYTES_MAX", 39_000)
    monkeypatch.setattr(comparing, "OLD_COPIES_BYTES_MAX", 39_000)
    for module in (giver, carriers):
        monkeypatch.setattr(module, "PIECE_BYTES", 10_000)


@simulated
async def test_a_partition_outlives_its_log_whatever_the_size_of_an_entity():
    world, region = await alone()
    for seed in (2, 3):
        await region.node.snapshot()
        await grow(region, seed)
    await world.expire_logs()
    assert 10 < sum(map(is_piece, standing(region))) < 30  # of the last version only

    await world.restart("a")

    everyone = sorted(members(1) + members(2) + members(3))
    assert world.documents("a") == {"small": {"n": 1}, FLEET: {"ids": everyone}}
    assert in_pieces(region) == [0]


async def test_a_large_set_is_stored_in_steps_as_it_was_at_first_and_loaded_in_steps(monkeypatch):
    def encode(values):
        has_begun.set()
        return compact_texts(values)

    has_begun = asyncio.Event()
    monkeypatch.setattr(entity_records, "STEP_SLOTS", 10)
    async with switched_sites() as (ams, _):
        await ams.produce({"insert": {"/ids": members(1)}}, FLEET)
        await ams.settle()
        with patch.object(entity_records, "compact_texts", side_effect=encode) as encoded:
            storing = asyncio.ensure_future(ams.partition.snapshot())
            await asyncio.wait_for(has_begun.wait(), 60)
            await ams.produce({"discard": {"/ids": members(1)[-1:]}}, FLEET)
            await ams.fold()
            assert encoded.call_count < 100
            await storing
        reader = SnapshotReader(state := PartitionState(0, 1))
        for record in ams.stored(topics.SNAPSHOTS):
            reader.feed(record.key, record.value)

        assert len(counts := [*reader.steps()]) > 100
        assert sum(counts) == 1
        assert state.entities[FLEET].materialise() == {"ids": sorted(members(1))}
        assert (await ams.restart()).shown(FLEET) == {"ids": sorted(members(1)[:-1])}


@pytest.mark.parametrize("written_count", [1, 5, 10])
@simulated
async def test_a_kill_between_pieces_leaves_the_last_whole_snapshot(written_count):
    world, region = await alone()
    await world.expire_logs()
    whole_count = len(standing(region))
    await grow(region, 2)
    writer, counted = region.node.manager.get(0)._core.writer, itertools.count()
    append, is_held = writer.append, asyncio.Event()

    async def held(topic, partition, records, **options):
        if is_piece(records[0].value) and next(counted) == written_count:
            is_held.set()
            await asyncio.Event().wait()
        return await append(topic, partition, records, **options)

    writer.append = held
    writing = asyncio.ensure_future(region.node.snapshot())
    await asyncio.wait_for(is_held.wait(), 5)
    world.kill("a")
    writing.cancel()
    assert len(standing(region)) == whole_count + written_count
    await region.start()

    assert world.documents("a")[FLEET] == {"ids": sorted(members(1) + members(2))}
    limit_snapshots(region, 1 << 20)
    await region.node.snapshot()
    assert not any(map(is_piece, standing(region)))


@simulated
async def test_a_higher_limit_and_a_restart_lead_back_to_what_0_8_0_reads():
    world, region = await alone()
    await world.expire_logs()
    limit_snapshots(region, 1 << 20)

    await world.restart("a")
    await region.node.snapshot()

    assert not any(map(is_piece, standing(region)))
    assert in_pieces(region) == []


@simulated
async def test_no_piece_is_stored_while_a_node_of_0_8_0_may_take_the_partition():
    world = await enter(Aged(["an"], {}))
    region = world["a"]
    limit_snapshots(region)
    older = region.launch()
    older.level = LOWEST_LEVEL
    await older.ready()
    await write(region, {"entity": FLEET, "document": {"n": 1}})
    await older.snapshot()
    before = standing(region)
    await grow(region, 1)

    with pytest.raises(RecordTooLargeError, match=r"written at offset \d+ of .* upgrade a-0"):
        await older.snapshot()

    assert standing(region) == before
    await world.restart("a")
    await region.node.snapshot()
    assert in_pieces(region) == [0]


async def aged_with_fleet(partition_count=1):
    world = await enter(Aged(["an"], {}, partition_count))
    await world["a"].start()
    await world.write("a", 8)
    await grow(world["a"], 1)
    await world.expire_logs()
    return world


@pytest.mark.usefixtures("small_links")
@simulated
async def test_a_new_region_gets_an_entity_that_is_larger_than_a_unit():
    world = await aged_with_fleet()
    limit_snapshots(world["n"])

    await world["n"].start()
    await grow(world["a"], 2)

    await world.until(lambda: world.documents("n") == world.documents("a"), 20, "the transfer")
    assert len(world.documents("n")[FLEET]["ids"]) == 2_000


@pytest.mark.usefixtures("small_links")
@simulated
async def test_a_new_region_of_0_8_0_gets_the_other_partitions_and_status_says_why():
    world = await aged_with_fleet(partition_count=2)
    stuck = partition_of(FLEET, 2)

    with patch.object(inbound, "OWN_LEVEL", LOWEST_LEVEL):
        await world["n"].start()
        await world.sleep(10)
        await world.write("a", 8)
        others = {name for name in world.written if partition_of(name, 2) != stuck}
        await world.until(lambda: others <= world["n"].entities(), 20, "the other partition")
        assert FLEET not in world["n"].entities()
        assert "cannot take an entity of this size: upgrade n" in repr(world["a"].node.status())

    await world.restart("n")
    await world.until(lambda: world.documents("n") == world.documents("a"), 30, "the transfer")


def lose(region, entity_id):
    state = region.node.manager.view.store.partitions[0]
    entity = state.entities[entity_id]
    state.account(entity, -entity.fingerprint, was_visible=True)
    state.visible_count -= 1
    state.buckets[bucket_of(entity_id)].remove(entity)
    del state.entities[entity_id]


async def pair_with(*entity_ids):
    world = await enter(Aged(["an"], {}))
    await asyncio.gather(world["a"].start(), world["n"].start())
    for seed, entity_id in enumerate(entity_ids):
        await grow(world["a"], seed, entity_id)
    await world.sleep(8)
    return world


@pytest.mark.parametrize("damaged", ["a", "n"])
@pytest.mark.usefixtures("small_links")
@simulated
async def test_a_repair_brings_back_entities_that_are_larger_than_a_message(damaged):
    world = await pair_with(FLEET, "other")
    expected = world.documents("a")
    for entity_id in expected:
        lose(world[damaged], entity_id)

    (verdict,) = await world["a"].node.exchange.verifier.verify()

    assert (verdict["repaired"], verdict["unsettled"]) == (2, 0)
    assert world.documents("a") == world.documents("n") == expected


@pytest.mark.parametrize("damaged", ["a", "n"])
@pytest.mark.usefixtures("small_links")
@simulated
async def test_a_repair_with_0_8_0_leaves_such_an_entity_unsettled_and_keeps_the_link(damaged):
    with patch.object(inbound, "OWN_LEVEL", LOWEST_LEVEL):
        world = await pair_with(FLEET)
        lose(world[damaged], FLEET)

        (verdict,) = await world["a"].node.exchange.verifier.verify()

    assert (verdict["repaired"], verdict["unsettled"]) == (0, 1)


async def test_any_node_names_what_another_cannot_publish():
    async with one_region(shares=[(0, 2), (1, 3)]) as region:
        await region.node.write(put(FLEET, {}))
        await pause_s(2)
        settings = region.cluster.inspect(topics.MERGED).effective_settings
        region.cluster.set_settings(topics.MERGED, {**settings, "max.message.bytes": "1000"})
        await region.restart()
        await region.node.write(put(FLEET, {"ids": members(1, 100)}, "group"))
        await pause_s(5)

        for node in region.nodes:
            _, answer = await node.get(f"/tables/left-out?topic={topics.MERGED}")
            assert [(row["entity"], row["type"]) for row in answer["rows"]] == [(FLEET, "group")]


async def test_a_list_passes_on_a_line_that_is_longer_than_its_buffer(monkeypatch):
    monkeypatch.setattr(forwarding, "BUFFER_BYTES", 10_000)
    async with one_region(shares=[(0, 2), (1, 3)]) as region:
        await region.node.write(put(FLEET, {"ids": members(1, 10_000)}))

        async with region.other(region.partition_of(FLEET)).client.get("/state") as answer:
            assert json.loads(await answer.read())["document"] == {"ids": members(1, 10_000)}
