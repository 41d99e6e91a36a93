"""Lifetimes, live queries and guarded writes on two real regions, beside stock Kafka producers."""

import asyncio
import contextlib
import json

import pytest
from confluent_kafka import Producer

from dwcp.client.http import NodeAccess, get_json, get_lines, post_json
from dwcp.client.writes import write_changes
from schemas.errors import NodeError
from streams.topics import STATE
from tests.harness.asking import WAIT_S, eventually, increment, shown, until_document
from tests.harness.cli import dwcp
from tests.harness.memory_region import in_background
from tests.harness.regions import running_regions
from tests.harness.waiting import pause_s

pytestmark = pytest.mark.long("test_service_calls.py and simulation/network/test_lifetimes.py")

CONFIG = {"state": {"indexes": ["/rack"]}}
RACK = {"where": ["/rack=7"]}


@pytest.fixture(scope="module")
def cluster(tmp_path_factory, broker_pool):
    with running_regions(
        tmp_path_factory.mktemp("expiry"), make_broker=broker_pool.lend, node_config=CONFIG
    ) as cluster:
        yield cluster


def stock_producer(region, **settings):
    address = {"bootstrap.servers": region.broker.bootstrap}
    return Producer({**address, "partitioner": "murmur2_random", **settings})


async def produce(producer, change):
    producer.produce(STATE, json.dumps(change), change["entity"])
    assert await asyncio.to_thread(producer.flush, WAIT_S) == 0


async def rack_of(region):
    return [line["document"] async for line in get_lines(region.url, "/state", RACK)]


async def test_a_cut_hides_a_live_host_for_a_while_and_a_dead_one_stays_hidden(cluster, east, west):
    producer, whole = stock_producer(east), {"rack": 7, "vms": 2}
    await write_changes(west.url, [{"entity": "h", "add": {"/vms": 2}}], NodeAccess())
    await write_changes(
        east.url, [{"entity": "h", "document": {"rack": 7}, "ttl_s": 600}], NodeAccess()
    )
    await until_document(west, "h", whole)
    lines = get_lines(west.url, "/watch", {"from": "start", **RACK})

    async def beat():
        while True:
            await produce(producer, {"entity": "h", "ttl_s": 2})
            await pause_s(0.2)

    async def until_watched(expected):
        async for line in lines:
            if expected in (line.get("document"), line.get("absence")):
                return
        pytest.fail("the watch has ended")

    async with contextlib.aclosing(lines), asyncio.timeout(WAIT_S):
        await until_watched(whole)
        async with in_background(beat()):
            await shown(west.url, "/state/h", lambda read: read["ttl_s"] == 2, refusals=NodeError)
            for link in cluster.links_of("east"):
                link.cut()
            await until_watched("unheard")
            await until_document(east, "h", whole)
            with pytest.raises(NodeError, match="have not all arrived"):
                await get_json(west.url, "/state/h?max_staleness_s=1&on_stale=fail")
            await post_json(west.url, "/state", {"entity": "h", "document": {"rack": 7}})
            for link in cluster.links_of("east"):
                link.heal()
            await until_watched(whole)
        await until_watched("expired")

    async def is_gone():
        return await rack_of(east) == await rack_of(west) == []

    await eventually(is_gone, "the expiry in both regions")
    assert (await post_json(west.url, "/state/verify", {}))["peers"][0]["repaired"] == 0


async def test_a_dump_replaces_an_entity_and_another_line_only_puts_it(east, tmp_path):
    path = tmp_path / "lines.jsonl"
    await post_json(east.url, "/state", {"entity": "kept", "document": {"a": 1}})
    await until_document(east, "kept", {"a": 1})
    _, dump = await dwcp("state", "dump", "--prefix", "kept", "--url", east.url)
    await post_json(east.url, "/state", {"entity": "kept", "add": {"/n": 1}, "ttl_s": 600})

    for text, expected in (('{"entity": "kept", "document": {}}', {"n": 1}), (dump, {"a": 1})):
        path.write_text(text)
        await dwcp("produce", "--input", path, "--bootstrap", east.broker.bootstrap)
        await until_document(east, "kept", expected)
    await shown(east.url, "/state/kept", lambda read: "ttl_s" not in read)


async def test_a_condition_does_not_overlook_a_write_behind_an_open_transaction(east):
    producer = stock_producer(east, **{"transactional.id": "slow"})
    await asyncio.to_thread(producer.init_transactions)
    producer.begin_transaction()
    await produce(producer, {"entity": "lock", "document": {"by": "nobody"}})
    await post_json(east.url, "/state", {"entity": "lock", "document": {"by": "first"}})

    async def refusal():
        change = {"entity": "lock", "document": {"by": "second"}}
        with pytest.raises(NodeError) as raised:
            await post_json(east.url, "/state", change, headers={"If-None-Match": "*"})
        return raised.value.answered_reason

    assert await refusal() == "NotYet"
    await asyncio.to_thread(producer.abort_transaction)
    assert await refusal() == "PreconditionFailed"


async def test_keys_and_expiry_outlast_a_kill(east, west):
    add = [{"entity": "n", "add": {"/n": 1}}, {"entity": "brief", "document": {}, "ttl_s": 0.1}]
    first = await write_changes(east.url, add, NodeAccess(), key="k")
    await asyncio.gather(*(increment(east.url, "n") for _ in range(4)))
    east.nodes[0].kill()
    await east.nodes[0].stop()
    await east.start_node(0)

    assert (await write_changes(east.url, add, NodeAccess(), key="k"))["stored"] == first["stored"]
    with pytest.raises(NodeError, match="there is no entity"):
        await get_json(east.url, "/state/brief")
    await until_document(west, "n", {"n": 5})
