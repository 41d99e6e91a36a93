"""A table's output can be joined: its partition count, its keys' places, and its rebuilding."""

import asyncio
import contextlib
from collections import Counter
from unittest import mock

import pytest

from connectors.log import NewRecord, TopicSpec
from connectors.timing import wall_ms
from schemas.partitioning import partition_of
from streams.federation.io.levels import Levels
from streams.state.merged.records import VERSION_HEADER
from streams.state.tables.io.layouts import OutputLayouts
from streams.topics import TABLES
from tests.harness.oracles.key_partitions import java_partition
from tests.harness.simulated.tables import DAY_MS, HOUR_MS, TOPIC, sites

OUTPUT = TABLES + TOPIC
KEYS = [f"key-{number}" for number in range(20)]


def rows(count):
    return {key: {"n": count} for key in KEYS}


async def write(site, count):
    for key, row in rows(count).items():
        site.produce(key, row)
    await site.shows(rows(count))


def partition_count(site):
    return len(site.cluster.offsets(OUTPUT))


def advice(site):
    return site.status()[0]["advice"]


def output_partition(site, key):
    return java_partition(key.encode(), partition_count(site))


def as_with_older_nodes():
    """Keep the region at the level of 0.8.0."""
    return mock.patch.object(Levels, "_update")


def finish_upgrade(site):
    site.region.node.module("tables").tables.context.levels.assign(())


@contextlib.asynccontextmanager
async def loaded(input_count, node_count=1, **options):
    async with sites("east", node_count=node_count) as (east,):
        await east.region.start()
        east.create(input_count)
        await east.add(**options)
        await write(east, 1)
        yield east


@pytest.mark.parametrize(("input_count", "named", "wanted"), [(5, 0, 5), (1, 0, 1), (3, 7, 7)])
async def test_the_output_has_the_input_s_or_the_named_count(input_count, named, wanted):
    async with loaded(input_count, partitions=named) as east:
        assert (partition_count(east), advice(east)) == (wanted, "")


async def test_a_record_has_its_row_s_time_also_after_a_rebuild():
    """Kafka Streams joins in the order of timestamps, so it would miss a row with a later one."""
    async with loaded(1) as east:
        now_ms = wall_ms()
        east.produce("recent", {"n": 1}, age_ms=HOUR_MS)
        east.produce("old", {"n": 1}, age_ms=10 * DAY_MS)
        east.cluster.delete(OUTPUT)
        await east.shows(rows(1) | {"recent": {"n": 1}, "old": {"n": 1}})
        times_ms = {record.key: record.record_time_ms for record in east.records()}
        assert times_ms[b"recent"] == now_ms - HOUR_MS
        assert times_ms[b"old"] == now_ms - now_ms % HOUR_MS - 10 * DAY_MS


async def test_nodes_share_the_partitions_and_a_takeover_repeats_no_row():
    async with loaded(3, node_count=2) as east:
        await asyncio.sleep(11)
        east.region.nodes[1].kill()
        await asyncio.sleep(30)
        assert len(east.records()) == len(KEYS)
        await write(east, 2)


async def test_a_region_without_the_input_waits_for_the_count_of_the_others():
    async with sites("east", "west") as (east, west):
        await east.region.world.start()
        await west.add(read_only=True)
        await asyncio.sleep(35)
        assert OUTPUT not in west.cluster.topics()
        assert (west.troubles(), west.status()[0]["publishing"]["waiting"]) == ([], [])
        assert "is created once a region has the input" in advice(west)

        east.create(5)
        await east.add()
        await write(east, 1)
        await west.shows(rows(1), within_s=5)
        assert (partition_count(west), advice(west)) == (5, "")


async def test_rows_are_published_with_advice_if_no_region_tells_a_count():
    with mock.patch.object(OutputLayouts, "_describe_topics", autospec=True) as describe:

        async def no_input(layouts):
            layouts._input_count = 0

        describe.side_effect = no_input
        async with sites("east") as (east,):
            await east.region.start()
            east.create(5)
            await east.add()
            east.produce("a", {"n": 1})
            await east.shows({"a": {"n": 1}}, within_s=30)
            assert "--partitions" in advice(east)


async def test_an_output_keeps_its_count_until_it_is_deleted():
    async with loaded(3) as east:
        east.cluster.grow(TOPIC, 5)
        await asyncio.sleep(36)
        await write(east, 2)
        assert partition_count(east) == 3
        assert f"a join needs 5: stop the consumers of {OUTPUT}" in advice(east)

        east.cluster.delete(OUTPUT)
        await east.shows(rows(2))
        assert (partition_count(east), advice(east)) == (5, "")


async def test_no_key_moves_to_partitions_that_were_added_to_the_output():
    async with loaded(3) as east:
        east.is_joinable = False
        east.cluster.grow(OUTPUT, 5)
        await east.remove()
        await asyncio.sleep(1)
        await east.add()
        await write(east, 2)
        assert east.cluster.offsets(OUTPUT)[3:] == [(0, 0), (0, 0)]
        assert "partitions were added" in advice(east)


async def test_an_output_of_0_8_0_keeps_its_layout_until_it_is_deleted():
    async with sites("east") as (east,):
        east.is_joinable = False
        with as_with_older_nodes():
            await east.region.start()
            east.create(3)
            await east.add()
            await write(east, 1)
            assert not advice(east)  # a rebuild would not help yet
        await east.remove()
        finish_upgrade(east)
        await asyncio.sleep(1)
        await east.add()
        await write(east, 2)
        for number in range(2):
            for record in east.cluster.read_uncommitted((OUTPUT, number)):
                assert partition_of(f"{TOPIC}/{record.key.decode()}", 2) == number
                assert len(dict(record.headers)[VERSION_HEADER]) == 16  # as 0.8.0 requires
        assert "as in 0.8.0, so a KTable join misses rows: stop the consumers of" in advice(east)

        east.cluster.delete(OUTPUT)
        east.is_joinable = True
        await east.shows(rows(2))
        assert (partition_count(east), advice(east)) == (3, "")


async def test_an_output_that_is_empty_at_the_end_of_the_upgrade_is_keyed():
    async with sites("east") as (east,):
        with as_with_older_nodes():
            await east.region.start()
            east.create(2)
            await east.add()
            await asyncio.sleep(2)
            assert OUTPUT in east.cluster.topics()
        finish_upgrade(east)
        await write(east, 1)


async def test_an_output_that_a_consumer_has_created_is_to_be_deleted_again():
    async with loaded(3) as east:
        east.cluster.delete(OUTPUT)
        east.cluster.create(TopicSpec(OUTPUT, 1, settings={"cleanup.policy": "delete"}))
        await asyncio.sleep(60)
        assert east.troubles()
        assert all("stop its consumers, and delete it" in one for one in east.troubles())

        east.cluster.delete(OUTPUT)
        await east.shows(rows(1), within_s=60)
        assert partition_count(east) == 3


@pytest.mark.parametrize("has_takeover", [False, True])
async def test_foreign_and_aborted_records_are_superseded_once(has_takeover):
    async with loaded(3) as east:
        if has_takeover:
            await east.remove()
            await asyncio.sleep(1)
        ours = next(record for record in east.records() if record.key == b"key-2")
        for key, value, headers in (
            ("key-0", b"theirs", ()),
            ("key-1", None, ()),
            ("stranger", b"theirs", ()),
            ("key-2", b'{"n":0}', ours.headers),
        ):
            tp = (OUTPUT, output_partition(east, key))
            offset = east.cluster.append(*tp, NewRecord(key.encode(), value, headers))
        east.cluster.abort(tp, offset)
        await east.add()
        await asyncio.sleep(11)

        assert east.rows() == rows(1)
        seen = {record.key: record.value for record in east.cluster.read_uncommitted(tp)}
        assert seen[b"key-2"] == ours.value
        ends = east.cluster.offsets(OUTPUT)
        await east.remove()
        await asyncio.sleep(1)
        await east.add()
        await asyncio.sleep(11)
        assert east.cluster.offsets(OUTPUT) == ends


async def test_a_key_in_the_wrong_partition_is_reported_and_deletes_nothing():
    async with loaded(3) as east:
        wrong = (output_partition(east, "key-0") + 1) % 3
        east.cluster.append(OUTPUT, wrong, NewRecord(b"key-0", b"theirs"))
        east.is_joinable = False
        await asyncio.sleep(6)
        assert f"cannot mend partition {wrong}" in east.troubles()[0]
        assert all(record.value for record in east.records())


async def test_each_idle_partition_gets_a_record_after_a_delete_so_that_it_is_compacted():
    def tombstone_counts():
        tombstones = (record for record in east.records() if record.value is None)
        return Counter(java_partition(record.key, 3) for record in tombstones)

    async with loaded(3) as east:
        settings = east.cluster.describe(OUTPUT).settings
        east.cluster.set_settings(OUTPUT, {**settings, "max.compaction.lag.ms": "10000"})
        for key in KEYS:
            east.produce(key, None)
        await east.shows({})
        before = tombstone_counts()
        await asyncio.sleep(20)
        assert (tombstone_counts() - before).keys() == {0, 1, 2}


async def test_lost_rows_return_though_other_records_have_taken_their_offsets():
    async with loaded(1) as east:
        ((_, end),) = east.cluster.offsets(OUTPUT)
        east.cluster.cut_end(OUTPUT, 0, 0)
        for _ in range(end):
            east.cluster.append(OUTPUT, 0, NewRecord(None, None), is_aborted=True)
        await east.shows(rows(1))


async def test_an_empty_output_of_ours_does_not_refuse_its_table_s_return():
    async with sites("east") as (east,):
        await east.region.start()
        node = east.region.node
        await node.post("/tables", {"topic": TOPIC, "partitions": 3})
        await asyncio.sleep(2)
        await node.post("/tables/remove", {"topic": TOPIC})
        await asyncio.sleep(2)
        east.create(5)

        assert (await node.post("/tables", {"topic": TOPIC}))[0] == 200

        await write(east, 1)
        assert "has 3 partitions, but a join needs 5" in advice(east)
