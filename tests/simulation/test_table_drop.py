"""`dwcp table drop` deletes a removed table everywhere, and a later one has only its own rows."""

import asyncio
import contextlib
import json
from unittest.mock import patch

import pytest

from connectors.log import NewRecord
from dwcp.cli import terminal
from schemas.levels import LOWEST_LEVEL
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.tables.io import clearing
from streams.state.writes import deciding
from streams.topics import REPLICA
from tests.harness.cli import typed
from tests.harness.simulated.tables import DAY_MS, HOUR_MS, TOPIC, event, sites

ORDER = {"type": "record", "name": "Order", "fields": [{"name": "n", "type": "long"}]}
REFUSED = 3
SLOW = pytest.mark.long("test_a_dropped_table_leaves_nothing_to_a_later_one")


async def run(site, line, exit_code=0):
    done = await typed(f"table {line} --json", site.region.nodes[0])
    assert done.exit_code == exit_code, done.output
    return json.loads(done.stdout.splitlines()[-1])


async def refusal(site, line):
    return json.dumps(await run(site, line, REFUSED))


async def ids(site):
    return {line["entity"] for line in await site.region.nodes[0].lines("/state")}


def recreate(site):
    site.cluster.delete(TOPIC)
    site.create()


@contextlib.asynccontextmanager
async def started(*names, **options):
    async with sites(*names, **options) as each:
        await each[0].region.world.start()
        for site in each:
            site.create()
        yield each


async def share(each, rows):
    """Load what was produced, and remove the table again."""
    for site in each:
        await site.add()
    for site in each:
        await site.shows(rows)
    for site in each:
        await site.remove()


async def test_a_dropped_table_leaves_nothing_to_a_later_one():
    async with started("east", "west") as (east, west):
        east.produce("a", {"n": 1}, schema=ORDER)
        east.produce("old", {"n": 2}, age_ms=30 * DAY_MS)
        east.produce("broken", b"{")
        west.produce("b", {"n": 3})
        await share([east, west], {"a": {"n": 1}, "old": {"n": 2}, "b": {"n": 3}})
        counted = {"entity": "orders/a", "add": {"/n": 5}}
        with patch.object(deciding, "_check_row"):  # a Kafka producer's change passes no check
            assert (await east.region.node.post("/state", counted))[0] == 200
        await east.region.node.post("/state", {"entity": "orders/mine", "document": {}})
        inputs = [east.records(TOPIC), west.records(TOPIC)]

        plan = await run(west, "drop orders --dry-run")
        assert [one["rows"] for one in plan["regions"]] == [3, 3]
        unconfirmed = await typed("table drop orders", west.region.node)
        assert (unconfirmed.exit_code, "Give --yes" in unconfirmed.output) == (2, True)
        with (
            patch.object(terminal, "is_at_terminal", return_value=True),
            patch("click.confirm", side_effect=[False, True]),
        ):
            assert (await typed("table drop orders", west.region.node)).exit_code == 1
            assert "orders/a" in await ids(east)
            done = await typed("table drop orders", west.region.node)
        assert "orders is dropped, with 3 rows in east, 3 rows in west" in done.stdout
        assert await ids(east) == await ids(west) == {"orders/mine"}
        assert east.rows() == west.rows() == await east.letters() == {}
        assert [east.records(TOPIC), west.records(TOPIC)] == inputs

        await east.region.node.post("/state", {"entity": "orders/mine", "document": None})
        await asyncio.sleep(1)
        for site in (east, west):
            recreate(site)
        east.produce("a", {"m": 1})
        west.produce("old", {"m": 2})
        for site in (east, west):
            added = await run(site, "add orders")
            assert (added["warnings"], added["status"]["troubles"]) == ([], [])
        for site in (east, west):
            await site.shows({"a": {"m": 1}, "old": {"m": 2}})


async def test_a_drop_is_refused_without_proof_from_every_region():
    async with started("east", "west") as (east, west):
        world = east.region.world
        assert "no region has a trace" in await refusal(east, "drop orders --yes")
        east.produce("a", {"n": 1})
        await share([east, west], {"a": {"n": 1}})
        await west.add()
        assert "dwcp table remove orders --region west" in await refusal(east, "drop orders --yes")
        await west.remove()
        with patch.object(east.region.node.membership, "levels", lambda: {"west": LOWEST_LEVEL}):
            assert "west" in await refusal(east, "drop orders --yes")
        world.cut("east", "west")
        assert "west has not answered" in await refusal(east, "drop orders --yes")
        assert "orders/a" in await ids(east) & await ids(west)
        await run(east, "add orders")


async def test_only_the_heir_loads_records_from_before_the_drop_unasked():
    async with started("east", "west") as (east, west):
        east.produce("a", {"n": 1}, age_ms=HOUR_MS)
        east.produce("a", {"n": 2}, age_ms=2 * HOUR_MS)
        east.produce("old", {"n": 3}, age_ms=30 * DAY_MS)
        east.produce("deleted", {"n": 4}, age_ms=HOUR_MS)
        west.produce("deleted", None)
        rows = {"a": {"n": 2}, "old": {"n": 3}}
        await share([east, west], rows)
        assert (await run(west, "drop orders --yes"))["heir"] == "east"

        assert "wait until" in await refusal(west, "add orders --dry-run")
        assert (await run(east, "add orders"))["status"]["rows"] == 3
        recreate(west)
        west.produce("b", {"n": 5})
        await run(west, "add orders")
        rows |= {"deleted": {"n": 4}, "b": {"n": 5}}
        await west.shows(rows)

        west.produce("a", {"n": 6}, age_ms=HOUR_MS // 2)
        await east.region.world.until(west.troubles, 20, "the stop")
        assert "cannot be ordered against other regions'" in west.troubles()[0]
        west.produce("c", {"n": 7})
        await run(west, "add orders --old-rows skip")
        await east.shows(rows | {"c": {"n": 7}})


@SLOW
async def test_new_snapshots_load_in_every_region():
    async with started("east", "west") as (east, west):
        for site in (east, west):
            site.produce(site.region.name, event("c", {"n": 1}))
            await run(site, "add orders --envelope debezium")
        for site in (east, west):
            await run(site, "remove orders")
        await run(east, "drop orders --yes")
        for site in (east, west):
            recreate(site)
            site.produce(site.region.name, event("r", {"n": 2}))
            await run(site, "add orders --envelope debezium")
        for site in (east, west):
            await site.shows({"east": {"n": 2}, "west": {"n": 2}})


@SLOW
async def test_a_drop_frees_the_key_format_and_leaves_tombstones_that_spring_can_read():
    async with started("east") as (east,):
        key, key_type = (17).to_bytes(8), ("__Key_TypeId__", b"shop.Id")
        east.cluster.append(TOPIC, 0, NewRecord(key, b"{}", (key_type,)))
        await run(east, "add orders --key-format bytes")
        await run(east, "remove orders")
        await refusal(east, "add orders --key-format long")
        await run(east, "drop orders --yes")
        row, tombstone = east.records()
        assert (tombstone.key, tombstone.value) == (row.key, None)
        assert key_type in tombstone.headers

        await run(east, "add orders --key-format long")
        assert {one for one in await ids(east) if one.startswith(TOPIC)} == {"orders/17"}
        assert east.rows() == {key.decode(): {}}


@SLOW
async def test_a_region_without_the_drops_setting_learns_it_from_a_tombstone():
    async with started("east", "west") as (east, west):
        east.produce("a", {"n": 1})
        await share([east], {"a": {"n": 1}})
        await run(east, "drop orders --yes")
        west.region.node.module("tables").tables.context.drops.clear()
        west.produce("a", {"n": 2}, age_ms=HOUR_MS)
        added = await run(west, "add orders", exit_code=1)
        assert "cannot be ordered" in added["status"]["troubles"][0]


@SLOW
async def test_a_drop_is_refused_while_rows_are_in_flight():
    async with started("east", "west") as (east, west):
        apply, may_arrive = OwnedPartition.apply, asyncio.Event()

        async def late(owned, topic, *rest):
            if topic == REPLICA:
                await may_arrive.wait()
            await apply(owned, topic, *rest)

        with patch.object(OwnedPartition, "apply", late):
            east.produce("a", {"n": 1})
            await share([east], {"a": {"n": 1}})
            text = await refusal(east, "drop orders --yes")
            may_arrive.set()
        assert "west has yet to receive changes of east" in text
        await run(east, "drop orders --yes")
        assert await ids(west) == set()


@SLOW
@pytest.mark.parametrize("days", [0, 4, 15])
async def test_an_old_table_s_successor_is_young_and_loads_an_old_backlog(days):
    async def after_days(count):
        await asyncio.gather(east.region.stop(), west.region.stop())
        await asyncio.sleep(count * DAY_MS / 1_000)
        await east.region.world.start()
        await asyncio.sleep(10)

    async with started("east", "west") as (east, west):
        west.produce("a", {"n": 1})
        west.produce("deleted", None)
        east.produce("b", {"n": 1})
        await share([east, west], {"a": {"n": 1}, "b": {"n": 1}})
        await after_days(16)
        await run(east, "drop orders --yes")
        await after_days(days)
        recreate(west)
        east.cluster.delete(TOPIC)
        east.create(3)
        rows = {key: {"n": 2} for key in ("a", "deleted", "new")}
        for key, row in rows.items():
            east.produce(key, row, age_ms=60 * DAY_MS)
        for site in (west, east):
            await run(site, "add orders")
        await asyncio.sleep(5)
        assert east.rows() == west.rows() == rows


async def test_add_says_that_a_new_topic_keeps_the_rows_and_remove_names_the_drop():
    async with started("east") as (east,):
        east.produce("a", {"n": 1})
        await run(east, "add orders")
        removed = await typed("table remove orders", east.region.node)
        assert "dwcp table drop orders" in removed.stdout
        recreate(east)
        (warning,) = (await run(east, "add orders"))["warnings"]
        assert "keeps its rows from an earlier topic" in warning


@SLOW
async def test_a_drop_survives_a_killed_node_and_a_cut_link():
    async with started("east", "west", "south", node_count=2) as each:
        east, west, south = each
        world = east.region.world
        rows = {f"k{n}": {"n": n} for n in range(30)}
        for key, row in rows.items():
            each[row["n"] % 3].produce(key, row)
        await share(each, rows)
        delete, has_begun = clearing.Clearing._delete, asyncio.Event()

        async def slowly(*arguments):
            has_begun.set()
            await asyncio.sleep(5)
            await delete(*arguments)

        with (
            patch.object(clearing, "STEP_ENTITIES", 2),
            patch.object(clearing.Clearing, "_delete", slowly),
        ):
            dropping = asyncio.ensure_future(run(east, "drop orders --yes", exit_code=1))
            await has_begun.wait()
            west.region.nodes[0].kill()
            world.cut("east", "south")
            assert "south has not answered" in (await dropping)["waiting"]
        for site in each:
            assert "its drop is not finished" in await refusal(site, "add orders")

        world.heal()
        east.region.nodes[0].kill()
        await asyncio.gather(east.region.settled(), west.region.settled())
        await asyncio.sleep(15)  # for the links
        assert (await run(south, "drop orders --yes"))["is_dropped"]
        for site in each:
            assert (await ids(site), site.rows()) == (set(), {})
        for site in each:
            recreate(site)
            site.produce("k0", {"by": site.region.name})
            await run(site, "add orders")
        for site in each:
            await site.shows({"k0": {"by": "south"}})


@SLOW
async def test_a_drop_spreads_no_id_that_residency_keeps_from_a_region():
    async with sites("east", "west", "far") as (east, west, far):
        east.region.configure(residency={"topics": {TOPIC: ["east", "west"]}})
        await east.region.world.start()
        east.create()
        east.produce("secret", {"n": 1})
        await share([east, west], {"secret": {"n": 1}})

        dropped = await run(far, "drop orders --yes")
        rows = {one["region"]: one["rows"] for one in dropped["regions"]}
        assert rows == {"east": 1, "west": 1, "far": 0}
        await asyncio.sleep(5)
        assert await ids(east) == await ids(west) == set()
        assert not any(b"secret" in (record.value or b"") for record in far.records(REPLICA))
        for site in (east, west):
            await site.add()
        east.produce("new", {"n": 2})
        await west.shows({"secret": {"n": 1}, "new": {"n": 2}})
