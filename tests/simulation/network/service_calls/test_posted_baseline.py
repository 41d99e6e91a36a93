"""A baseline that a service posts is the one that links use."""

import asyncio
from dataclasses import replace

import pytest

from streams import topics
from streams.links.io.outbound_settings import PeerLinks
from tests.harness.waiting import until
from tests.harness.web_node import put, web_world

DATA = '{"state":"on"}'


async def post(node, body):
    return (await node.post("/baselines", body))[1]


async def test_it_reaches_the_peer_and_outlives_the_timer_and_a_restart_until_withdrawn():
    async with web_world(["east", "west"]) as world:
        east, west = world
        await world.start()
        await east.node.write(*(put(f"vm-{n}", {"text": f"{n} " * 200}) for n in range(200)))
        links = east.node.module("links")
        baselines, (sender,) = links.ends.baselines, links.senders.senders
        name = (await post(east.node, {"id": "vms", "data": DATA}))["baseline"]
        await until(lambda: baselines.baseline(sender) == DATA.encode(), 60, "use")
        held = (await west.node.read("/status"))["baselines"]["held"]
        assert [(row["name"], row["id"]) for row in held] == [(name, "vms")]

        await baselines.review()
        await asyncio.sleep(10)
        assert await west.open_log().end_offsets(topics.BASELINES) == {0: 1}, "it travels once"

        rejoined = replace(sender, links=PeerLinks())
        assert baselines.baseline(rejoined) == DATA.encode()

        node = await east.restart()
        assert await node.module("links").ends.baselines.make() == {"baseline": name}
        assert (await post(node, {}))["baseline"] not in (name, None)


@pytest.mark.parametrize(
    ("body", "message"),
    [
        ({"id": "a"}, "either data or"),
        ({"data": DATA}, "id = None"),
        ({"id": "a", "data": "x"}, "give 8 to"),
        ({"id": "a", "data_base64": "!"}, "base64"),
        ({"id": "a", "content": DATA}, "known are"),
    ],
)
async def test_what_cannot_be_used_is_refused(node, body, message):
    assert message in (await node.post("/baselines", body))[1]["error"]["message"]
