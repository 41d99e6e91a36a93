"""Nodes that ask each other over HTTP keep to `residency.key_spaces`."""

from typing import Any

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from dwcp.config.region import RegionConfig
from dwcp.node.access import neighbours_of
from streams.ownership.io.rebalance_signal import RebalanceSignal
from tests.harness.console import status
from tests.harness.memory_region import (
    MemoryRegion,
    new_cluster,
)
from tests.harness.web_node import WebNode, put

RULES = {"key_spaces": {"patients": ["north"]}}
AHEAD = "token=0.east.1&on_stale=forward"


def serving(region: str, residency: Any, **others: Any) -> WebNode:
    urls = {name: str(server.make_url("")) for name, server in others.items()}
    config = RegionConfig.model_validate(
        {"region": region, "residency": residency, "web": {"regions": urls}}
    )
    neighbours = neighbours_of(config, dict, RebalanceSignal())
    node = WebNode(MemoryRegion(region, new_cluster(1)), neighbours)
    node.add_console(status(5, 5), urls)
    return node


@pytest.mark.parametrize(
    ("region", "entity", "expected"),
    [("west", "patients/1", 403), ("north", "patients/1", 200), ("west", "vm/1", 200)],
)
async def test_a_forwarded_read_gets_only_what_its_region_may_have(
    region: str, entity: str, expected: int
) -> None:
    async with serving("east", RULES) as east, serving(region, {}, east=east.client) as other:
        await east.write(put(entity, {"name": "Ann"}))

        async with other.client.get(f"/state/{entity}?{AHEAD}") as answer:
            assert (answer.status, "Ann" in await answer.text()) == (expected, expected == 200)
        assert (await east.read(f"/state/{entity}"))["document"] == {"name": "Ann"}


@pytest.mark.parametrize("path", ["state/patients%2F1", "state", "entities", "deadletters"])
@pytest.mark.parametrize("region", ["west", "north"])
async def test_the_console_gets_only_what_its_region_may_have(region: str, path: str) -> None:
    async with serving("east", RULES) as east, serving(region, {}, east=east.client) as other:
        await east.write(put("patients/1", {"name": "Ann"}))

        answers = (await other.read(f"/answers/{path}"))["answers"]

    assert (answers["east"] is not None) == (region == "north")


async def test_a_region_is_not_asked_for_an_entity_that_it_must_not_have(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("streams.web.state.freshness.WAIT_S", 0.0)
    asked = []

    async def note(request: web.Request) -> web.Response:
        asked.append(request.path)
        return web.json_response({})

    app = web.Application()
    app.router.add_get("/{path:.+}", note)
    async with TestServer(app) as east, serving("north", RULES, east=east) as north:
        await north.read("/answers/state/vm%2F1")
        await north.read("/answers/state/patients%2F1")
        async with north.client.get(f"/state/patients/1?{AHEAD}") as answer:
            assert (asked, answer.status) == (["/state/vm/1"], 503)
