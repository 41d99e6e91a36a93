"""A table under faults: single ones, and those of a seeded schedule."""

import asyncio

import pytest

from schemas.errors import LogUnavailableError
from streams.state.merged.records import version_of
from streams.topics import TABLES
from tests.harness.simulated.merged import aborting_shared_transactions
from tests.harness.simulated.table_schedule import run_schedule
from tests.harness.simulated.tables import TOPIC, sites


@pytest.fixture
async def east():
    async with sites("east") as (site,):
        await site.region.start()
        site.create(1)
        await site.add()
        site.produce("a", {"n": 1})
        await site.shows({"a": {"n": 1}})
        await asyncio.sleep(1)
        yield site


async def test_a_fetch_that_faust_drops_in_a_rebalance_is_loaded(east):
    east.produce("a", {"n": 2})
    east.cluster.appended.set()
    for _ in range(100):
        east.region.node.app.flow_control.clear()
        await asyncio.sleep(0)
    await east.shows({"a": {"n": 2}})


async def test_a_table_stops_even_if_an_error_meets_its_removal(east):
    async def fail_when_cancelled(call):
        if call[:2] == ("fetch", (TOPIC,)) and not is_removed.is_set():
            is_removed.set()
            try:
                await east.remove()
                await asyncio.sleep(5)
            except asyncio.CancelledError:
                raise LogUnavailableError("the connection is closed") from None

    is_removed = asyncio.Event()
    east.region.node.on_call = fail_when_cancelled
    east.produce("b", {"n": 2})
    await asyncio.sleep(5)
    assert (await east.region.node.get(f"/state/{TOPIC}/b"))[0] == 404
    await east.add()
    await east.shows({"a": {"n": 1}, "b": {"n": 2}})


async def test_rows_behind_an_open_transaction_count_as_lag(east):
    east.cluster.open_transactions[TOPIC, 0] = 1
    east.produce("b", {"n": 2})
    await asyncio.sleep(35)
    assert east.status()[0]["lag"] == 1
    assert f"open transaction at offset 1 of {TOPIC}/0" in east.troubles()[0]
    east.cluster.open_transactions.clear()
    await east.shows({"a": {"n": 1}, "b": {"n": 2}})
    assert not east.troubles()


async def test_rows_and_tombstones_of_an_aborted_shared_transaction_get_new_versions():
    keys = [f"key-{number}" for number in range(12)]
    async with sites("east") as (east,):
        await east.region.start()
        east.create(1)
        await east.add()
        for count in (1, 2):  # the second opens the shared writer
            for key in keys:
                east.produce(key, {"n": count})
            await east.shows({key: {"n": count} for key in keys})
        rows = {key: {"n": 3} for key in keys[::2]}

        with aborting_shared_transactions(east.cluster) as aborted:
            for key in keys:
                east.produce(key, rows.get(key))
            await east.shows(rows, within_s=2)  # before a check of the topic would mend it

        lost = [record for one in aborted if one.topic.startswith(TABLES) for record in one.records]
        versions = {record.key: version_of(record.headers) for record in east.records()}
        assert {record.value is None for record in lost} == {False, True}
        assert all(versions[record.key] > version_of(record.headers) for record in lost)


@pytest.mark.long
@pytest.mark.parametrize("seed", range(20, 36))
async def test_two_regions_agree_with_the_model_after_a_storm(seed):
    await run_schedule(seed, is_brief=True)


@pytest.mark.long("the storms, test_tables.py and unit/tables/test_stamps.py")
@pytest.mark.parametrize("seed", range(8))
async def test_late_regions_agree_with_the_model_and_health_shows_missing_rows(seed):
    await run_schedule(seed)


@pytest.mark.long("test_tables.py")
async def test_thirty_tables_load_through_a_kill_and_a_stuck_one():
    topics = [f"t{number}" for number in range(30)]
    async with sites("east", "west", node_count=2) as (east, west):
        await east.region.world.start()
        for topic in topics:
            east.create(topic=topic)
            for site in (east, west):
                await site.add(topic)
        east.cluster.leaderless |= {(f"dwcp.table.{topic}", 0) for topic in topics[:5]}
        for number in range(10):
            for topic in topics:
                east.produce(f"k{number}", {topic: number}, topic=topic)
            await asyncio.sleep(0.3)
            if number == 5:
                east.region.node.kill()

        def have_all_rows(site, topics):
            return all(site.rows(t) == {f"k{n}": {t: n} for n in range(10)} for t in topics)

        world = east.region.world
        await world.until(lambda: have_all_rows(west, topics), 60, "rows in west")
        await world.until(lambda: have_all_rows(east, topics[5:]), 20, "rows in east")
        east.cluster.leaderless.clear()
        await world.until(lambda: have_all_rows(east, topics), 60, "the other rows")
