"""Three real regions in a line, a - b - c, which the last test closes to a ring."""

import asyncio
import json
import os
import subprocess
from collections import Counter

import pytest
from dwcp_client import Client

from dwcp.client.http import get_json, post_json
from dwcp.config.encryption import add_master_key
from streams import topics
from streams.state.records.previews import PREVIEW_OFFSET
from streams.state.records.replication import read_origin
from tests.harness.asking import eventually, shown, until_document
from tests.harness.cli import dwcp
from tests.harness.client_keys import client_keys
from tests.harness.faults.proxy import FaultyLink
from tests.harness.faults.schedule import Strike
from tests.harness.regions import running_regions
from tests.harness.repository import ROOT
from tests.harness.servers import call
from tests.harness.stock import StockKafka
from tests.soak.kills import counts

pytestmark = pytest.mark.long(
    "`make demo`, simulation/test_gossip.py and simulation/test_merged_topic.py"
)


@pytest.fixture(scope="module")
def line(tmp_path_factory, broker_pool):
    folder = tmp_path_factory.mktemp("line")
    add_master_key(folder / "keys.json")
    encryption = {"key_spaces": ["staff"], "keys": str(folder / "keys.json")}
    config = counts.node_config() | {"encryption": encryption}
    with running_regions(
        folder,
        "abc",
        make_link=lambda port: FaultyLink("127.0.0.1", port, delay_ms=2.0),
        partition_count=2,
        make_broker=broker_pool.lend,
        node_config=config,
        topology="line",
        gossip=True,
    ) as line:
        call(route_becomes(line.urls["a"], "cba"))
        yield line


async def add_everywhere(urls, counter):
    body = {"entity": counter, "add": {"/n": 1}}
    return await asyncio.gather(*(post_json(url, "/state", body) for url in urls))


async def counts_reach(line, counter, expected):
    for region in line.regions.values():
        await until_document(region, counter, {"n": expected})


async def route_becomes(url, path):
    def is_taken(status):
        return [row["path"] for row in status["origins"] if row["origin"] == path[0]] == [[*path]]

    await shown(url, "/status", is_taken)


def records(region, topic):
    partitions = StockKafka(region.broker.bootstrap).records(topic).values()
    return [record for partition in partitions for record in partition]


async def test_changes_tokens_and_comparisons_cross_the_line(line):
    a, _, c = urls = line.urls.values()
    written = await add_everywhere(urls, "counter")
    await counts_reach(line, "counter", 3)
    await route_becomes(c, "abc")

    read = await get_json(c, f"/state/counter?max_staleness_s=30&token={written[0]['token']}")
    assert read["document"] == {"n": 3}
    assert (await get_json(a, "/federation/sync/counter?wait_s=50"))["regions"] == ["b", "c"]
    verified = await post_json(a, "/state/verify", {})
    assert (verified["is_equal"], [row["peer"] for row in verified["peers"]]) == (True, ["b", "c"])


async def test_a_chain_of_mirrors_and_the_logs_reach_the_far_end(line):
    a, b, c = line.regions.values()
    kafka = StockKafka(a.broker.bootstrap)
    kafka.create("orders")
    kafka.write("orders", [b"first"])
    async with client_keys(a.url) as keys:
        await keys.put("jobs/leader", "a")
    for target, source, topic in ((b, "a", "orders"), (c, "b", "a.orders"), (c, "a", topics.LOG)):
        await post_json(target.url, "/mirror", {"from": source, "topic": topic})

    async def are_mirrored():
        has_key = any(b"jobs/leader" in record.value for record in records(c, "a.dwcp.log"))
        return has_key and [record.value for record in records(c, "b.a.orders")] == [b"first"]

    await eventually(are_mirrored, "the chain and the consensus log")
    append = {"entries": [{"term": 1, "index": 1}], "regions": ["c"], "wait": "all", "wait_s": 50}
    assert (await post_json(a.url, "/logs/raft", append))["held_by"] == ["c"]


async def test_an_erasure_destroys_the_key_of_the_far_end(line):
    a, _, c = line.regions.values()
    await post_json(c.url, "/state", {"entity": "staff/17", "document": {"name": "Ada"}})
    await get_json(c.url, "/federation/sync/staff/17?wait_s=50")
    await shown(a.url, "/state/staff%2F17", lambda staff: staff["document"] == {"name": "Ada"})

    code, output = await dwcp("erase", "staff/17", "--url", a.url, "--wait-s", "120", "--json")

    assert (code, json.loads(output)["keys"]) == (0, 1), output
    assert b"destroyed" in [record.value for record in records(c, "a.dwcp.keys")]


async def test_a_region_says_that_the_far_end_is_cut_off(line):
    def misses_c(status):
        return "changes of c do not arrive" in status["modules"]["links"]["cause"]

    a = line.urls["a"]
    line.cut("c")
    try:
        await shown(a, "/status", misses_c)
        code, output = await dwcp("erase", "staff/17", "--url", a, "--wait-s", "0", "--json")
    finally:
        line.heal("c")

    assert (code, "c" in json.loads(output)["waiting"]) == (1, True)


async def test_a_stock_consumer_s_table_equals_http_in_each_region(line):
    strikes = [
        Strike(0, 0.0, "cut links", "c", 2.0),
        Strike(1, 0.0, "kill node", "b/0", 0.0),
        Strike(2, 1.0, "kill node", "a/0", 0.0),
    ]

    report = await counts.run(line, strikes, seed=1, before_s=2.0)

    assert report["wrong"] == {}
    assert report["acknowledged"] > 0
    assert report["merged_records"] > 0
    assert {"read", "list", "watch", "dwcp.merged"} <= report["judged"].keys()


async def check_rejoined(url):
    await route_becomes(url, "cba")
    await shown(url, "/status", lambda status: status["modules"]["links"]["health"] == "ok")
    assert [peer["region"] for peer in (await get_json(url, "/federation"))["peers"]] == ["b"]


async def take_out(client, url):
    await client.leave("c")
    await shown(url, "/status", lambda status: status["origins"][-1]["state"] == "left")


async def test_a_distant_region_rejoins_from_every_client(line):
    url = line.urls["a"]
    async with Client(url) as client:
        await take_out(client, url)
        await client.join("c", [])
        await check_rejoined(url)

        await take_out(client, url)
        code, output = await dwcp("federation", "join", "c", "--url", url)
        assert (code, "c rejoined" in output) == (0, True), output
        await check_rejoined(url)

    await asyncio.to_thread(
        subprocess.run,
        ["go", "test", "-tags=live", "-count=1", "-run=TestADistantRegion"],
        cwd=ROOT / "clients" / "go",
        env=os.environ | {"EAST_URL": url, "DISTANT_REGION": "c"},
        check=True,
    )
    await check_rejoined(url)
    await line.regions["a"].stop_node()
    await line.regions["a"].start_node()
    await check_rejoined(url)


async def test_a_broken_ring_loses_and_repeats_nothing(line):
    a, b, c = urls = line.urls.values()
    await line.link("a", "c")
    await route_becomes(c, "ac")
    for link in line.links["a", "b"] + line.links["b", "a"]:
        link.cut()
    await add_everywhere(urls, "rounds")
    line.regions["c"].kill_node()
    await line.regions["c"].stop_node()  # reaps the process
    await add_everywhere([a, b], "rounds")
    await line.regions["c"].start_node()

    await counts_reach(line, "rounds", 5)
    await route_becomes(b, "acb")
    for region in line.regions.values():
        origins = (read_origin(record.headers) for record in records(region, topics.REPLICA))
        copies = Counter(origin for origin in origins if origin.offset != PREVIEW_OFFSET)
        assert set(copies.values()) == {1}
