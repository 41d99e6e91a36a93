"""Nodes that ask each other over HTTP keep to `residency.key_spaces`."""

import asyncio
import contextlib
from collections.abc import AsyncIterator
from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer
from prometheus_client import CollectorRegistry

from connectors.producer import StateProducer
from dwcp.config.region import RegionConfig
from dwcp.node.access import neighbours_of
from streams import topics
from streams.node import Gossip
from streams.ownership.io.rebalance_signal import RebalanceSignal
from streams.state.io.replica import Replica
from streams.web.console import Console, ConsoleSettings, Sources
from streams.web.routes import Routes
from tests.harness.console import status
from tests.system.web.test_console import Node

RULES = {"key_spaces": {"patients": ["north"]}}
AHEAD = "token=0.east.1&on_stale=forward"


@contextlib.asynccontextmanager
async def serving(region: str, residency: Any, **others: Any) -> AsyncIterator[Node]:
    urls = {name: str(server.make_url("")) for name, server in others.items()}
    config = RegionConfig.model_validate(
        {"region": region, "residency": residency, "web": {"regions": urls}}
    )
    neighbours = neighbours_of(config, dict, RebalanceSignal())
    node = Node()
    replica = node.replica = Replica(region, 1, node.log)
    await node.log.create_topics(topics.topic_specs(topics.TopicSettings(partition_count=1)))
    await replica.restore()
    sources = Sources(None, replica, node.log, Gossip(replica.store), [], lambda: status(5, 5))
    async with StateProducer(node.log, region=region, name="http") as producer:
        routes = Routes(replica, producer, dict, dict, CollectorRegistry(), neighbours)
        routes.add_to(node.app)
        Console(sources, neighbours, ConsoleSettings(urls, "", 3_600)).add_to(node.app)
        folding = asyncio.ensure_future(node.fold(topics.STATE))
        try:
            async with TestClient(TestServer(node.app)) as node.client:
                yield node
        finally:
            folding.cancel()
            await asyncio.gather(folding, routes.close(), return_exceptions=True)


@pytest.mark.parametrize(
    ("region", "entity", "expected"),
    [("west", "patients/1", 403), ("north", "patients/1", 200), ("west", "vm/1", 200)],
)
async def test_a_forwarded_read_gets_only_what_its_region_may_have(
    region: str, entity: str, expected: int
) -> None:
    async with serving("east", RULES) as east, serving(region, {}, east=east.client) as other:
        await east.put(entity, {"name": "Ann"})

        async with other.client.get(f"/state/{entity}?{AHEAD}") as answer:
            assert (answer.status, "Ann" in await answer.text()) == (expected, expected == 200)
        assert (await east.get(f"/state/{entity}"))["document"] == {"name": "Ann"}


@pytest.mark.parametrize("path", ["state/patients%2F1", "state", "entities", "deadletters"])
@pytest.mark.parametrize("region", ["west", "north"])
async def test_the_console_gets_only_what_its_region_may_have(region: str, path: str) -> None:
    async with serving("east", RULES) as east, serving(region, {}, east=east.client) as other:
        await east.put("patients/1", {"name": "Ann"})

        answers = (await other.get(f"/answers/{path}"))["answers"]

    assert (answers["east"] is not None) == (region == "north")


async def test_a_region_is_not_asked_for_an_entity_that_it_must_not_have(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("streams.web.state.reading.WAIT_S", 0.0)
    asked = []

    async def note(request: web.Request) -> web.Response:
        asked.append(request.path)
        return web.json_response({})

    app = web.Application()
    app.router.add_get("/{path:.+}", note)
    async with TestServer(app) as east, serving("north", RULES, east=east) as north:
        await north.get("/answers/state/vm%2F1")
        await north.get("/answers/state/patients%2F1")
        async with north.client.get(f"/state/patients/1?{AHEAD}") as answer:
            assert (asked, answer.status) == (["/state/vm/1"], 503)
