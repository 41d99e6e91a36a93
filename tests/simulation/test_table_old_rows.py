"""A table stops before an old row that it may have deleted and forgotten."""

import asyncio
from unittest.mock import patch

import pytest

from streams.state.crdt.partition import BUCKET_COUNT
from streams.state.tables.io.partition import TablePartition
from tests.harness.cli import typed
from tests.harness.simulated.tables import DAY_MS, TOPIC, event, sites

OLD_MS = 60 * DAY_MS
QUESTION = f"`dwcp table add {TOPIC} --old-rows skip`"


async def after_days(days, *each):
    """Let time pass while the regions are stopped, and have them collect their garbage."""
    for site in each:
        await site.region.stop()
    await asyncio.sleep(days * DAY_MS / 1_000)
    await asyncio.gather(*(site.region.start() for site in each))
    await asyncio.sleep(10)
    for owned in partitions(*each):
        for bucket in range(BUCKET_COUNT):
            owned.cleaner.collect(bucket)


def partitions(*each):
    nodes = (node for site in each for node in site.region.nodes)
    return [owned for node in nodes for owned in node.manager.active.values()]


def is_remembered(site, key):
    return any(f"{TOPIC}/{key}" in owned.state.entities for owned in partitions(site))


async def asks(site, rows):
    await asyncio.sleep(1)
    await site.region.world.until(lambda: QUESTION in str(site.troubles()), 30, "the question")
    await asyncio.sleep(3)
    assert QUESTION in str(site.troubles())
    assert site.rows() == rows


async def add(site, words="", exit_code=0):
    done = await typed(f"table add {TOPIC} {words}", site.region.node)
    assert done.exit_code == exit_code, done.output
    return " ".join(done.stdout.split())


async def delete_a_row(site):
    """Leave one row, which is all that the table shows afterwards."""
    site.create()
    await site.add()
    site.produce("deleted", {"n": 1})
    site.produce("deleted", None)
    site.produce("kept", {"n": 1})
    await site.shows({"kept": {"n": 1}})
    return site.rows()


@pytest.fixture
async def pair():
    async with sites("east", "west") as (east, west):
        await east.region.world.start()
        west.create()
        yield east, west


async def test_a_backlog_waits_for_a_choice_and_a_later_one_asks_again(pair):
    east, west = pair
    rows = await delete_a_row(east)
    await after_days(16, east, west)
    assert not is_remembered(east, "deleted")
    east.produce("kept", {"n": 1})  # so that no row shows the table's age
    west.produce("deleted", {"n": 0}, age_ms=OLD_MS)
    west.produce("kept", {"n": 0}, age_ms=OLD_MS)
    west.produce("recent", {"n": 1}, age_ms=13 * DAY_MS)
    assert QUESTION in await add(west, exit_code=1)
    assert "deleted" not in east.rows()

    await add(west, "--old-rows skip")
    rows |= {"recent": {"n": 1}}
    await east.shows(rows)
    west.produce("wanted", {"n": 1}, age_ms=OLD_MS)
    await asks(west, rows)
    await add(west, "--old-rows load")
    rows |= {"wanted": {"n": 1}}
    await east.shows(rows)
    west.produce("deleted", {"n": 0}, age_ms=OLD_MS)
    await asks(west, rows)


async def test_a_young_table_never_asks_and_remembers_its_backlog_s_deletes(pair):
    east, west = pair
    east.create()
    east.produce("deleted", None, age_ms=6 * DAY_MS)
    east.produce("deleted long ago", None, age_ms=20 * DAY_MS)
    await add(east)
    await after_days(13, east, west)
    for key in ("deleted", "deleted long ago", "old"):
        west.produce(key, {"n": 1}, age_ms=OLD_MS)
    await add(west)
    await east.shows({"old": {"n": 1}})
    await after_days(2, east, west)
    assert not is_remembered(east, "deleted")


@pytest.mark.long
async def test_a_file_s_choice_holds_once():
    async with sites("east") as (east,):
        await east.region.start()
        rows = await delete_a_row(east)
        await after_days(16, east)
        east.produce("wanted", {"n": 1}, age_ms=OLD_MS)
        await asks(east, rows)
        east.region.configure(state={"tables": [{"topic": TOPIC, "old_rows": "load"}]})
        await after_days(0, east)
        rows |= {"wanted": {"n": 1}}
        await east.shows(rows)

        east.produce("deleted", {"n": 0}, age_ms=OLD_MS)
        await after_days(0, east)
        await asks(east, rows)
        await add(east, "--old-rows skip")
        assert (east.rows(), east.troubles()) == (rows, [])


@pytest.mark.long
async def test_a_new_region_waits_until_it_knows_the_table_s_age():
    async with sites("east", "west") as (east, west):
        await east.region.start()
        rows = await delete_a_row(east)
        await after_days(16, east)
        east.region.world.cut("east", "west")
        west.create()
        west.produce("never seen", {"n": 0}, age_ms=OLD_MS)
        await west.region.start()
        await west.add()
        await asyncio.sleep(30)
        await asks(west, {})
        assert "wait until state has arrived" in west.troubles()[0]
        east.region.world.heal()
        await west.shows(rows, 60)
        await asks(west, rows)
        assert "deleted and forgotten" in west.troubles()[0]


@pytest.mark.long
@pytest.mark.parametrize("is_upgraded", [False, True])
async def test_a_table_is_as_old_as_in_a_release_without_markers(pair, is_upgraded):
    east, west = pair
    with patch.object(TablePartition, "_mark_beginning"):
        rows = await delete_a_row(east)
        await after_days(16, east, west)
        if is_upgraded:  # no row shows the table's age any more
            east.produce("kept", {"n": 1})
            await asyncio.sleep(1)
    if is_upgraded:
        await after_days(0, east)
    west.produce("kept", None, age_ms=OLD_MS)
    for number in range(8):
        west.produce(f"old{number}", {"n": 0}, age_ms=OLD_MS)
    await west.add()
    await asks(west, rows)


@pytest.mark.long
async def test_a_snapshot_asks_only_if_another_region_writes(pair):
    east, west = pair
    east.create()
    east.produce("a", event("r", {"n": 1}))
    await add(east, "--envelope debezium")
    await add(west, "--envelope debezium")
    await after_days(16, east, west)
    east.produce("b", event("r", {"n": 1}))
    rows = {"a": {"n": 1}, "b": {"n": 1}}
    await west.shows(rows)

    west.produce("c", event("r", {"n": 1}))
    await asks(west, rows)
    await add(west, "--old-rows load")
    west.produce("rest of the snapshot", event("r", {"n": 1}))
    await east.shows(rows | {"c": {"n": 1}, "rest of the snapshot": {"n": 1}})


@pytest.mark.long
async def test_a_young_table_does_not_wait_for_a_region_that_nobody_has_heard_of():
    async with sites("east", "west", "north") as (east, west, _):
        await asyncio.gather(east.region.start(), west.region.start())
        east.create()
        east.produce("old", {"n": 1}, age_ms=OLD_MS)
        await east.add()
        await east.shows({"old": {"n": 1}})
