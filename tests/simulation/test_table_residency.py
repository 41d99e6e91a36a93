"""The restrictions of a table's input bind its rows, their schemas and its output."""

import asyncio
import json

import pytest

from connectors.log import TopicSpec
from dwcp.client.dumps import complete_dump, restore_dump
from dwcp.client.http import NodeAccess
from streams.mirror.model.origin_rules import OriginKey, OriginRule
from streams.mirror.topics.origin_upkeep import LOOK_S
from streams.security.gate import Restrictions
from streams.security.io.lease import NOTICE_S
from streams.settings_topic import SettingsView
from streams.topics import REPLICA, SETTINGS, STATE, TABLES
from tests.harness.simulated.tables import TOPIC, sites

ORDER = {"type": "record", "name": "Secret", "fields": [{"name": "n", "type": "long"}]}
ROW = {"n": 1}
MIRROR = {"mirror": {"enabled": True}}
GOSSIP = {"gossip": {"enabled": True}}
SLOW = pytest.mark.long("it starts regions several times, or runs their mirrors")


def allow(site, *regions, pattern=TOPIC):
    site.region.configure(residency={"topics": {pattern: [*regions]}})


async def share(site, *others, topic=TOPIC):
    for one in (site, *others):
        await one.add(topic)
    site.produce("a", ROW, schema=ORDER, topic=topic)
    await site.region.world.until(lambda: site.rows(topic) == {"a": ROW}, 30, "the row")


async def has_nothing(site):
    """Tell whether neither a row nor its schema has come, by a log or by repair."""
    await asyncio.sleep(5)
    values = b"".join(record.value or b"" for record in site.records(REPLICA))
    entities = await site.region.node.lines("/state")
    return not entities and b"orders/" not in values and b"Secret" not in values


def bound(site):
    return dict(site.region.node.membership.residency.key_spaces)


def problems(site):
    rows = site.region.node.product.verdict()["problems"]
    return [row for row in rows if row["kind"].startswith("restriction")]


@SLOW
async def test_the_inputs_rule_binds_rows_at_a_third_region_and_after_removal():
    async with sites("east", "hub", "far", settings=GOSSIP) as (east, hub, far):
        east.region.peers.remove("far")
        far.region.peers.remove("east")
        for site in (east, hub, far):
            allow(site, "east", "hub", pattern="ord*")
        await east.region.world.start()
        east.create()
        await share(east, hub, far)
        await hub.shows({"a": ROW})
        assert await has_nothing(far)
        assert not any(map(problems, (east, hub, far)))

        await east.remove()
        await east.region.stop()
        east.cluster.delete(TOPIC)
        await east.region.start()
        assert await has_nothing(far)

        await east.region.stop()
        allow(east, "east", "hub", "far", pattern="ord*")
        await east.region.start()
        await far.shows({"a": ROW}, 60)


async def test_neither_a_row_nor_its_schema_goes_where_the_input_must_not():
    async with sites("east", "far") as (east, far):
        allow(east)
        await east.region.world.start()
        east.create()
        await share(east)
        assert await has_nothing(far)


async def test_a_refused_table_binds_nothing_and_a_free_one_does_not_wait():
    async with sites("east") as (east,):
        allow(east)
        await east.region.start()
        await east.region.node.post("/state", {"changes": [{"entity": "orders/1", "document": {}}]})
        for topic in (TOPIC, "free"):
            east.create(topic=topic)
            east.produce("a", ROW, topic=topic)
            await east.add(topic)
        await east.region.world.until(lambda: east.rows("free"), NOTICE_S - 1, "the free row")
        await asyncio.sleep(5)
        assert east.region.node.module("tables").tables.refusal(TOPIC)
        assert bound(east) == {}


async def test_no_row_is_written_until_all_nodes_obey_a_rule_that_a_mirror_elsewhere_stored():
    async with sites("east") as (east,):
        await east.region.start()
        east.create()
        await share(east)
        rule = OriginRule("home", "sales", Restrictions({"sales": ["east"]}))
        key = OriginKey(TOPIC, east.cluster.topic_id(TOPIC), "home", "sales")
        await SettingsView(east.region.open_log()).save({str(key): rule.to_setting()})
        east.produce("late", ROW)
        await asyncio.sleep(NOTICE_S - 0.1)
        assert not any(b"orders/late" in (one.value or b"") for one in east.records(STATE))
        await east.shows({"a": ROW, "late": ROW})
        assert bound(east) == dict.fromkeys([TABLES + TOPIC, TOPIC], ("east", "home"))


async def test_a_key_spaces_rule_binds_the_schemas_even_if_the_settings_are_lost():
    async with sites("east") as (east,):
        east.region.configure(residency={"key_spaces": {TOPIC: []}})
        await east.region.start()
        east.create()
        await share(east)
        await east.region.stop()
        east.cluster.recreate(SETTINGS)
        await east.region.start()
        assert bound(east) == {TABLES + TOPIC: (), TOPIC: ()}
        await asyncio.sleep(1)
        assert b"table-rows/orders" in {record.key for record in east.records(SETTINGS)}


@SLOW
async def test_a_copys_rule_binds_its_rows_when_the_copy_is_gone_and_follows_the_origin():
    async with sites("home", "east", "far", settings=MIRROR) as (home, east, far):
        copy = "sales"
        allow(home, "east")
        east.region.configure(mirror={"topics": [{"from": "home", "topic": TOPIC, "as": copy}]})
        home.create()
        home.produce("a", ROW)
        await home.region.world.start()
        for site in (home, east, far):
            await site.add(copy)
        await home.region.world.until(lambda: home.rows(copy), 60, "the row at its origin")
        assert await has_nothing(far)

        await east.region.stop()
        east.region.configure(mirror={"topics": []})
        east.cluster.delete(copy)
        await east.region.start()
        await asyncio.sleep(3 * LOOK_S)
        assert await has_nothing(far)

        await home.region.stop()
        allow(home, "east", "far")
        await home.region.start()
        await home.region.world.until(lambda: far.rows(copy), 90, "the row that is now allowed")


@SLOW
async def test_an_output_is_mirrored_under_the_rules_of_all_who_write_its_table():
    async with sites("east", "hub", "far", settings=MIRROR) as (east, hub, far):
        allow(east, "hub")
        wanted = [TABLES + TOPIC, TABLES + "free", "*"]
        far.region.configure(mirror={"topics": [{"from": "hub", "topic": one} for one in wanted]})
        await east.region.world.start()
        for topic in (TOPIC, "free", "unwanted"):
            east.cluster.create(TopicSpec(topic, 1))
            await share(east, hub, topic=topic)
        await hub.shows({"a": ROW})
        await east.region.world.until(lambda: far.records(f"hub.{TABLES}free"), 60, "the copy")
        await asyncio.sleep(10)
        assert [name for name in far.cluster.topics() if TABLES in name] == [f"hub.{TABLES}free"]


@SLOW
async def test_restored_rows_are_bound_and_published_without_their_input(tmp_path):
    dump = tmp_path / "east"
    async with sites("east") as (east,):
        await east.region.start()
        east.create()
        await share(east)
        lines = complete_dump(east.region.node.url, NodeAccess())
        dump.write_text("".join([json.dumps(line) + "\n" async for line in lines]))

    async with sites("east", "far") as (east, far):
        allow(east)
        await east.region.world.start()
        node = east.region.node
        await restore_dump(dump, node.config, node.log, node.url, NodeAccess())
        assert await has_nothing(far)
        await east.add()
        await east.shows({"a": ROW})
