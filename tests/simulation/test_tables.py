"""A keyed topic becomes a table that all regions share."""

import asyncio

import pytest

from connectors.log import NewRecord
from streams.topics import STATE
from tests.harness.simulated.tables import DAY_MS, HOUR_MS, TOPIC, sites


def schema(*fields):
    return {"type": "record", "name": "Order", "fields": [{"name": "n", "type": "long"}, *fields]}


FIRST = schema()
SECOND = schema({"name": "note", "type": "string", "default": ""})
OTHER = {"type": "record", "name": "Order", "fields": [{"name": "n", "type": "string"}]}


@pytest.fixture
async def pair():
    async with sites("east", "west") as (east, west):
        await east.region.world.start()
        east.create(3)
        west.create(1)
        yield east, west


@pytest.mark.long
async def test_the_later_record_wins_and_within_a_partition_the_next(pair):
    east, west = pair
    east.produce("backlog", {"n": 1}, age_ms=HOUR_MS)
    west.produce("backlog", {"n": 2}, age_ms=60_000)
    east.produce("slow clock", {"n": 1})
    east.produce("slow clock", {"n": 2}, age_ms=30 * DAY_MS)
    east.produce("moved", {"n": 1}, age_ms=HOUR_MS, partition=1)
    east.produce("moved", {"n": 2}, age_ms=60_000, partition=0)
    east.produce("deleted", {"n": 1}, age_ms=HOUR_MS)
    west.produce("deleted", None, age_ms=60_000)
    east.produce("fast clock", {"n": 1}, age_ms=-DAY_MS)
    await west.add()
    await west.shows({"backlog": {"n": 2}})
    await east.add()
    rows = {key: {"n": 2} for key in ("backlog", "slow clock", "moved")}
    await west.shows(rows | {"fast clock": {"n": 1}})

    await asyncio.sleep(1)
    west.produce("fast clock", {"n": 2})
    for site in pair:
        await site.shows(rows | {"fast clock": {"n": 2}})
        assert not await site.letters()
        assert not site.troubles()
    assert (await west.region.node.read(f"/state/{TOPIC}/moved"))["document"] == {"n": 2}
    assert east.region.node.app.monitor.events_by_agent["load_tables"] == 7


async def test_old_rows_load_and_replace_nothing_newer_even_across_a_cut(pair):
    east, west = pair
    world = east.region.world
    east.produce("seen", {"n": 2}, age_ms=30 * DAY_MS)
    east.produce("seen deleted", None, age_ms=30 * DAY_MS)
    await east.add()
    await west.add(read_only=True)
    await west.shows({"seen": {"n": 2}})
    assert (await west.region.node.read("/status"))["visible_ms"]["p99"] < 5_000
    world.cut("east", "west")
    east.produce("unseen", {"n": 2}, age_ms=30 * DAY_MS)
    east.produce("unseen deleted", None, age_ms=30 * DAY_MS)
    await east.shows({"seen": {"n": 2}, "unseen": {"n": 2}})
    for region in world:
        await region.stop()
    await asyncio.sleep(3_600)
    await world.start()

    for key in ("seen", "seen deleted", "unseen", "unseen deleted", "only here"):
        west.produce(key, {"n": 1}, age_ms=60 * DAY_MS)
    await west.add()
    unheard = {key: {"n": 1} for key in ("unseen", "unseen deleted", "only here")}
    await west.shows({"seen": {"n": 2}} | unheard)
    world.heal()
    for site in pair:
        await site.shows({"seen": {"n": 2}, "unseen": {"n": 2}, "only here": {"n": 1}}, 60)
        assert not await site.letters()


async def test_rows_keep_compatible_schemas_and_a_misfit_holds_up_no_other(pair):
    east, west = pair
    for site in pair:
        await site.add()
    east.produce("a", {"n": 1}, schema=FIRST)
    west.produce("b", {"n": 2**62, "note": "new"}, schema=SECOND)
    rows = {"a": {"n": 1}, "b": {"n": 2**62, "note": "new"}}
    for site in pair:
        await site.shows(rows)

    west.produce("c", {"n": "text"}, schema=OTHER)
    west.produce("d", {"n": 4}, schema=FIRST)
    await east.shows(rows | {"d": {"n": 4}})
    await asyncio.sleep(1)
    (trouble,) = east.troubles()
    assert "does not fit" in trouble

    west.produce("c", None)
    east.registry.lose_data()
    await asyncio.sleep(15)
    await east.shows(rows | {"d": {"n": 4}})
    assert not east.troubles()


async def test_a_record_is_not_published_under_another_record_s_name(pair):
    east, west = pair
    for site in pair:
        await site.add()
    west.produce("a", {"n": 1}, schema=FIRST)
    await east.shows({"a": {"n": 1}})
    east.produce("b", {"n": 2}, schema=FIRST | {"name": "OrderClosed"})
    east.produce("c", {"n": 3})
    await west.shows({"a": {"n": 1}, "c": {"n": 3}})
    await asyncio.sleep(20)
    assert "b" not in west.rows()
    assert "'OrderClosed' would become 'Order'" in west.troubles()[0]


@pytest.mark.long
async def test_a_region_without_the_topic_reads():
    async with sites("east", "west", settings={"state": {"tables": [TOPIC]}}) as (east, west):
        east.create()
        east.produce("a", {"n": 1}, schema=FIRST)
        await east.region.world.start()
        await west.shows({"a": {"n": 1}})
        assert TOPIC not in west.cluster.topics()
        assert [site.status()[0]["stage"] for site in (east, west)] == ["loading", "reading"]


async def test_each_record_is_loaded_once_through_a_kill_and_a_removal():
    async with sites("east", node_count=2) as (east,):
        await east.region.start()
        east.create()
        await east.add()
        for number in range(60):
            east.produce(f"k{number}", {"n": number}, partition=number % 2)
            await asyncio.sleep(0.05)
            if number == 30:
                east.region.node.kill()
        rows = {f"k{number}": {"n": number} for number in range(60)}
        await east.shows(rows, 60)
        await east.remove()
        await asyncio.sleep(1)
        east.produce("late", {"n": 0})
        await asyncio.sleep(5)
        assert east.rows() == rows
        await east.add()
        await east.shows(rows | {"late": {"n": 0}})
        loaded = b"".join(one.value or b"" for one in east.records(STATE))
        assert loaded.count(b"orders/") - loaded.count(b"dwcp.table.orders/") == 61


async def test_a_key_space_in_use_is_refused_until_it_is_free():
    async with sites("east") as (east,):
        await east.region.start()
        east.create()
        east.produce("a", {"n": 1})
        async with east.region.client() as dwcp:
            await dwcp.put(f"{TOPIC}/a", {"mine": True})
            await east.add()
            await asyncio.sleep(15)
            assert "entities that no table wrote" in east.troubles()[0]
            assert (await east.region.node.read(f"/state/{TOPIC}/a"))["document"] == {"mine": True}
            await dwcp.delete(f"{TOPIC}/a")
        east.produce("b", {"n": 2})
        await east.shows({"b": {"n": 2}})


async def test_an_input_that_is_grown_cut_or_recreated_and_an_unreadable_record():
    async with sites("east") as (east,):
        await east.region.start()
        east.create(1)
        await east.add()
        east.produce("a", {"n": 1})
        east.produce("bad", b"no JSON")
        await east.shows({"a": {"n": 1}})
        east.cluster.grow(TOPIC, 2)
        east.produce("b", {"n": 2}, partition=1)
        await east.shows({"a": {"n": 1}, "b": {"n": 2}})
        assert [*await east.letters()] == [f"{TOPIC}/0/1/-1"]

        east.cluster.recreate(TOPIC)
        east.produce("a", {"n": 0}, age_ms=HOUR_MS)
        east.produce("c", {"n": 3})
        rows = {"a": {"n": 1}, "b": {"n": 2}, "c": {"n": 3}}
        await east.shows(rows)

        await east.remove()
        await asyncio.sleep(1)
        east.produce("lost", {"n": 4})
        east.cluster.truncate(TOPIC, 0, 3)
        east.produce("e", {"n": 5})
        await east.add()
        await east.shows(rows | {"e": {"n": 5}})
        assert (await east.letters())[f"{TOPIC}/0/2/-1"]["reason"] == "InputRecordsLost"


async def test_the_output_copied_into_the_input_does_not_loop():
    async with sites("east") as (east,):
        await east.region.start()
        east.create(1)
        await east.add()
        for number in (1, 2):
            east.produce("a", {"n": number})
            await east.shows({"a": {"n": number}})
        first = east.records()[0]
        east.cluster.append(TOPIC, 0, NewRecord(first.key, first.value, first.headers))
        east.produce("b", {"n": 3})
        await east.shows({"a": {"n": 2}, "b": {"n": 3}})


@pytest.mark.parametrize(("away_s", "letter_count"), [(20, 0), (120, 1)])
async def test_deletes_that_compaction_may_have_removed_unread_are_reported(away_s, letter_count):
    async with sites("east") as (east,):
        await east.region.start()
        east.create(1, **{"cleanup.policy": "compact", "delete.retention.ms": "60000"})
        east.produce("a", {"n": 1}, age_ms=30 * DAY_MS)
        await east.add()
        await east.shows({"a": {"n": 1}})
        await east.region.stop()
        east.produce("b", {"n": 2}, age_ms=30 * DAY_MS)
        await asyncio.sleep(away_s)
        await east.region.start()
        await east.shows({"a": {"n": 1}, "b": {"n": 2}})
        reasons = [letter["reason"] for letter in (await east.letters()).values()]
        assert reasons == ["InputRecordsLost"] * letter_count
