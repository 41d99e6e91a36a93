"""Lists and watches keep tokens and staleness bounds as single reads do, at any node."""

import asyncio
import itertools
import json

import pytest

from tests.harness.events import put as put_event
from tests.harness.web_node import hear, put, silent_peers, web_world

PARTITION = 1  # of the entity "vm-12"; the second node holds it
AHEAD = f"token={PARTITION}.us-east.1"


async def mark(nodes):
    for node in nodes:
        await node.maintenance.mark_time()
    await asyncio.sleep(0.1)


@pytest.mark.parametrize("path", ["/state", "/watch"])
@pytest.mark.parametrize("demand", [AHEAD, f"token=0.eu-west.0&{AHEAD}", "max_staleness_s=3"])
async def test_what_is_not_met_is_refused_before_any_line(path, demand):
    async with web_world(["eu-west"]) as world:
        (region,) = world
        region.place((0, 2), (1, 3))
        nodes = [region.launch(), region.launch(**silent_peers("us-east"))]
        await region.settled()
        for node, on_stale in itertools.product(nodes, ["wait", "fail"]):
            await mark(nodes)

            status, body = await node.get(f"{path}?{demand}&on_stale={on_stale}")

            assert (status, body["error"]["reason"]) == (503, "NotYet")
            assert await node.lines(f"/state?{demand}&on_stale=serve") == []


@pytest.mark.parametrize("asked", [0, 1])
async def test_a_list_waits_for_the_write_that_its_token_names(two_nodes, asked):
    listing = asyncio.ensure_future(two_nodes[asked].lines(f"/state?{AHEAD}"))
    await asyncio.sleep(2)
    await hear(two_nodes[1], 0, put_event("vm-12"))

    assert [line["entity"] for line in await listing] == ["vm-12"]


async def test_a_list_is_forwarded_to_the_region_that_is_ahead():
    async with web_world(["us-east", "eu-west"], edges=()) as world:
        east, west = world
        west.configure(web={"regions": {"us-east": east.urls[0]}})
        await world.start()
        await east.node.write(put("vm-12", {"n": 1}))
        lines = await west.node.lines(f"/state?{AHEAD}&on_stale=forward")

    assert [line["document"] for line in lines] == [{"n": 1}]


@pytest.mark.parametrize("silent", [0, 1])
async def test_a_watch_ends_when_its_bound_is_no_longer_met(two_nodes, silent):
    await mark(two_nodes)
    async with two_nodes[0].client.get("/watch?max_staleness_s=3&on_stale=fail") as answer:
        for _ in range(5):
            await asyncio.sleep(1)
            await mark([two_nodes[1 - silent]])
        (line,) = (await answer.text()).split("\n")[-2:-1]

    assert answer.status == 200
    assert "have not all arrived" in json.loads(line)["error"]["message"]


@pytest.mark.parametrize(
    "target", [f"/watch?from=now&{AHEAD}", "/state?token=x", "/state?token=99.eu-west.1"]
)
async def test_a_token_that_cannot_be_kept_is_refused(node, target):
    status, body = await node.get(target)

    assert (status, body["error"]["message"].split()[0]) == (400, "token")
