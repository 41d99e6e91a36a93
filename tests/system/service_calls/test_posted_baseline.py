"""A baseline that a service posts is the one that links use."""

from dataclasses import replace

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

from streams.links.io.baselines import Baselines
from streams.links.io.outbound_settings import PeerLinks
from streams.web.baselines import add_routes
from streams.web.routes import errors_as_json
from tests.harness.baselines import LIMITS, BaselineRegion
from tests.harness.waiting import until

DATA = '{"state":"on"}'


async def post(node, body):
    app = web.Application(middlewares=[errors_as_json])
    add_routes(app, node.baselines)
    async with (
        TestClient(TestServer(app)) as client,
        client.post("/baselines", json=body) as answer,
    ):
        return await answer.json()


async def test_it_reaches_the_peer_and_outlives_the_timer_and_a_restart_until_withdrawn():
    east, west = BaselineRegion("east"), BaselineRegion("west")
    await east.start()
    await west.start()
    await east.change_all(1)
    async with west.listening(), east.shipping_to(west):
        name = (await post(east, {"id": "vms", "data": DATA}))["baseline"]
        await until(lambda: east.baselines.baseline(east.senders[0]) == DATA.encode(), 60, "use")
    assert [(row["name"], row["id"]) for row in west.baselines.to_json()["held"]] == [(name, "vms")]

    rejoined = replace(east.senders[0], links=PeerLinks())
    assert east.baselines.baseline(rejoined) == DATA.encode()

    east.baselines = Baselines("east", "east-2", east.log, [], LIMITS)
    east.load(east.baselines)
    assert await east.baselines.make() == {"baseline": name}
    assert (await post(east, {}))["baseline"] not in (name, None)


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
async def test_what_cannot_be_used_is_refused(body, message):
    assert message in (await post(BaselineRegion("east"), body))["error"]["message"]
