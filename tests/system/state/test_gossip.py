"""Four real regions, first as a line and then as a ring with a cut link and a killed node."""

import asyncio
import json
from collections import Counter

import pytest

from connectors.kafka.log import KafkaLog
from connectors.log import NewRecord, TopicSpec
from dwcp.client.http import get_json, post_json
from dwcp.client.keys import Keys
from dwcp.config.encryption import add_master_key
from dwcp.demo.cluster import ClusterSettings, DemoCluster
from schemas.errors import NodeError
from streams import topics
from streams.replication import read_origin
from tests.harness.cli import dwcp
from tests.harness.waiting import until
from tests.system.state.test_fallback import values

pytestmark = pytest.mark.timeout(600)

WAIT_S = 90


async def add_everywhere(urls):
    body = {"entity": "counter", "add": {"/n": 1}}
    return await asyncio.gather(*(post_json(url, "/state", body) for url in urls))


async def counts_reach(urls, expected):
    async def is_reached():
        try:
            answers = [await get_json(url, "/state/counter") for url in urls]
        except NodeError:
            return False
        return all(answer["document"] == {"n": expected} for answer in answers)

    await until(is_reached, WAIT_S, f"the counter to be {expected} everywhere")


async def route_becomes(url, path):
    async def is_taken():
        rows = (await get_json(url, "/status"))["origins"]
        return [row["path"] for row in rows if row["origin"] == path[0]] == [list(path)]

    await until(is_taken, WAIT_S, f"the route {path}")


async def stored_copies(bootstrap):
    async with KafkaLog({"bootstrap_servers": bootstrap}) as log:
        ends = await log.end_offsets(topics.REPLICA)
        parts = [await log.read(topics.REPLICA, p, 0, end) for p, end in ends.items()]
    return Counter(read_origin(record.headers) for part in parts for record in part.records)


async def check_line(cluster):
    a, *_, d = urls = list(cluster.urls.values())
    written = await add_everywhere(urls)
    await counts_reach(urls, 4)
    await route_becomes(d, "abcd")

    read = await get_json(d, f"/state/counter?max_staleness_s=30&token={written[0]['token']}")
    assert read["document"] == {"n": 4}
    assert (await get_json(a, "/federation/sync/counter?wait_s=40"))["regions"] == list("bcd")
    verified = await post_json(a, "/state/verify", {})
    assert (verified["is_equal"], [row["peer"] for row in verified["peers"]]) == (True, list("bcd"))


async def check_chain_and_consensus_log(cluster):
    a, b, c, d = cluster.regions.values()
    async with KafkaLog({"bootstrap_servers": a.broker.bootstrap}) as log, Keys(a.url) as keys:
        await log.create_topics([TopicSpec("orders", 1)])
        await log.append("orders", 0, [NewRecord(None, b"first")])
        await keys.put("jobs/leader", "a")
    for target, source, topic in ((b, "a", "orders"), (c, "b", "a.orders"), (d, "a", topics.LOG)):
        await post_json(target.url, "/mirror", {"from": source, "topic": topic})

    async def are_mirrored():
        has_key = any(b"jobs/leader" in value for value in await values(d, "a.dwcp.log"))
        return has_key and await values(c, "b.a.orders") == [b"first"]

    await until(are_mirrored, WAIT_S, "the chain and the consensus log")
    append = {"entries": [{"term": 1, "index": 1}], "regions": ["d"], "wait": "all", "wait_s": 50}
    assert (await post_json(a.url, "/logs/raft", append))["held_by"] == ["d"]


async def check_erasure(cluster):
    a, *_, d = cluster.regions.values()
    await post_json(d.url, "/state", {"entity": "staff/17", "document": {"name": "Ada"}})
    await get_json(d.url, "/federation/sync/staff/17?wait_s=40")

    async def is_readable():
        return (await get_json(a.url, "/state/staff%2F17"))["document"] == {"name": "Ada"}

    await until(is_readable, WAIT_S, "d's key in a")
    code, output = await dwcp("erase", "staff/17", "--url", a.url, "--wait-s", "90", "--json")
    assert (code, json.loads(output)["keys"]) == (0, 1), output
    assert b"destroyed" in await values(d, "a.dwcp.keys")


async def close_the_ring(cluster):
    for name, other in ("ad", "da"):
        region = cluster.regions[name]
        await cluster._join(region, cluster.regions[other])
        body = {"region": other, "addresses": region.peers[other]}
        await post_json(region.url, "/federation/join", body)
    await route_becomes(cluster.urls["d"], "ad")


async def check_broken_ring(cluster):
    a, b, _, d = urls = list(cluster.urls.values())
    for link in cluster.links["a", "b"] + cluster.links["b", "a"]:
        link.cut()
    await add_everywhere(urls)
    cluster.regions["c"].kill_node()
    await cluster.regions["c"].stop_node()  # reaps the process
    await add_everywhere([a, b, d])

    async def misses_d():
        health = (await get_json(b, "/status"))["modules"]["links"]
        return "changes of d do not arrive" in health["cause"]

    await until(misses_d, WAIT_S, "b to say that it is cut off")
    code, output = await dwcp("erase", "staff/17", "--url", b, "--wait-s", "0", "--json")
    assert (code, "d" in json.loads(output)["waiting"]) == (1, True)
    await cluster.regions["c"].start_node()
    await counts_reach(urls, 11)
    await route_becomes(b, "adcb")
    for bootstrap in cluster.bootstraps.values():
        assert set((await stored_copies(bootstrap)).values()) == {1}


async def test_a_line_and_a_broken_ring_lose_and_repeat_nothing(tmp_path):
    add_master_key(tmp_path / "keys.json")
    config = {
        "encryption": {"key_spaces": ["staff"], "keys": str(tmp_path / "keys.json")},
        "forecast": {"enabled": False},
        "placement": {"enabled": False},
    }
    settings = ClusterSettings(
        "abcd", tmp_path, partition_count=2, node_config=config, topology="line", gossip=True
    )
    cluster = DemoCluster(settings)
    try:
        await cluster.start()
        await check_line(cluster)
        await asyncio.gather(check_chain_and_consensus_log(cluster), check_erasure(cluster))
        await close_the_ring(cluster)
        await check_broken_ring(cluster)
    finally:
        await cluster.stop()
