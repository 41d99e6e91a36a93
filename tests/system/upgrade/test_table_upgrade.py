"""A table beside nodes of the previous release, as a peer and as a member of its own region."""

import asyncio
import itertools

import pytest
from confluent_kafka import Producer

from connectors.timing import wall_ms
from dwcp.client.http import get_json, post_json
from schemas.partitioning import partition_of
from tests.harness.asking import shown, until_document
from tests.harness.oracles.key_partitions import check_partitions
from tests.harness.polling import eventually
from tests.harness.regions import Regions, running
from tests.harness.releases import CURRENT, PREVIOUS, cached_release
from tests.harness.simulated.nodes.world import LEAN
from tests.harness.stock import StockKafka
from tests.harness.upgrade.released_node import ReleasedNode
from tests.harness.waiting import until

OUTPUT = "dwcp.table.orders"


async def restart(region, number, release):
    await region.nodes[number].stop()
    region.nodes[number].release = release
    await region.start_node(number)


def contents(region, topic):
    return [*itertools.chain(*StockKafka(region.broker.bootstrap).records(topic).values())]


async def until_rows(region, count):
    def has_rows():
        return len({content.key for content in contents(region, OUTPUT)}) == count

    await asyncio.to_thread(eventually, has_rows, f"{count} rows in {region.name}")


@pytest.mark.long("simulation/test_tables.py, without an earlier release")
async def test_an_old_peer_merges_rows_and_a_rollback_loses_no_offset(tmp_path, broker_pool):
    old = cached_release(PREVIOUS)
    regions = Regions(
        tmp_path, node_class=ReleasedNode, make_broker=broker_pool.lend, node_config=LEAN
    )
    east, west = regions.regions.values()
    west.nodes[0].release = old
    with running(regions):
        kafka = StockKafka(east.broker.bootstrap)
        kafka.create("orders")
        kafka.write("orders", [(b"a", b'{"n":1}')], config={"linger.ms": 0})
        await post_json(east.url, "/tables", {"topic": "orders"})
        await until_document(west, "orders/a", {"n": 1})

        east.nodes.append(regions.new_node("east", 2))
        await restart(east, 1, old)
        await east.nodes[0].stop()
        kafka.write("orders", [(b"b", b'{"n":2}')], config={"linger.ms": 0})
        await until_document(east.nodes[1], "orders/a", {"n": 1})
        await east.nodes.pop().stop()
        await east.start_node(0)
        await until_rows(east, 2)
        loaded = b"".join(content.value or b"" for content in contents(east, "dwcp.state"))
        assert (loaded.count(b"orders/a"), loaded.count(b"orders/b")) == (1, 1)

        await restart(west, 0, CURRENT)
        await post_json(west.url, "/tables", {"topic": "orders"})
        await until_rows(west, 2)


@pytest.mark.long("simulation/test_table_layout.py, without an earlier release")
async def test_no_node_writes_one_layout_into_an_output_of_the_other(tmp_path, broker_pool):
    old = cached_release(PREVIOUS)
    regions = Regions(
        tmp_path, node_class=ReleasedNode, make_broker=broker_pool.lend, node_config=LEAN
    )
    east, _ = regions.regions.values()
    east.nodes[0].release = old
    with running(regions):
        kafka = StockKafka(east.broker.bootstrap)
        state_count = kafka.partition_count("dwcp.state")
        kafka.create("orders", state_count)  # so that 0.8.0 has no count to object to

        def write(count):
            rows = [(b"key-%d" % number, b'{"n":%d}' % count) for number in range(count)]
            kafka.write("orders", rows, config={"linger.ms": 0})

        async def until_said(field, text):
            async def says():
                (table,) = (await get_json(east.url, "/tables"))["tables"]
                return text in str(table[field])

            await until(says, 60, text)

        write(20)
        await post_json(east.url, "/tables", {"topic": "orders"})
        await until_rows(east, 20)
        await restart(east, 0, CURRENT)
        write(30)
        await until_rows(east, 30)
        for partition, records in kafka.records(OUTPUT).items():
            assert {partition_of(f"orders/{one.key.decode()}", state_count) for one in records} == {
                partition
            }
        await until_said("advice", f"stop the consumers of {OUTPUT}, delete it")

        kafka.delete(OUTPUT)
        await until_said("troubles", OUTPUT)
        await until_said("state", "up")
        await until_rows(east, 30)
        rebuilt = kafka.records(OUTPUT)
        check_partitions(rebuilt, state_count)

        await restart(east, 0, old)
        write(40)
        await until_said("troubles", "has records of another application")
        assert kafka.records(OUTPUT) == rebuilt
        await restart(east, 0, CURRENT)
        await until_rows(east, 40)
        check_partitions(kafka.records(OUTPUT), state_count)


@pytest.mark.long("simulation/test_table_order.py, without an earlier release")
async def test_a_record_that_follows_an_old_peer_s_row_wins_there_too(tmp_path, broker_pool):
    regions = Regions(
        tmp_path, node_class=ReleasedNode, make_broker=broker_pool.lend, node_config=LEAN
    )
    each = east, west = [*regions.regions.values()]
    west.nodes[0].release = cached_release(PREVIOUS)

    def until_published(region, value):
        def is_last():
            return [one.value for one in contents(region, "dwcp.table.orders")][-1:] == [value]

        eventually(is_last, f"{value} in {region.name}")

    with running(regions):
        for region in each:
            StockKafka(region.broker.bootstrap).create("orders")
            await post_json(region.url, "/tables", {"topic": "orders"})
        StockKafka(west.broker.bootstrap).write("orders", [(b"a", b'{"n":1}')])
        await asyncio.to_thread(until_published, east, b'{"n":1}')
        await shown(east.url, "/tables", lambda answer: answer["tables"][0]["state"] == "up")
        producer = Producer(StockKafka(east.broker.bootstrap).config)
        producer.produce("orders", b'{"n":2}', b"a", timestamp=wall_ms() - 30_000)
        assert await asyncio.to_thread(producer.flush, 30) == 0
        for region in each:
            await asyncio.to_thread(until_published, region, b'{"n":2}')
