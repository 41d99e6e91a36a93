"""What a node asks the other nodes of its region."""

import asyncio

import pytest
from aiohttp import TCPConnector, web
from aiohttp.test_utils import TestServer

from schemas.errors import OutcomeUnknownError
from streams.ownership.assignment import Owner
from streams.web.api.mirror import STATUS
from streams.web.server.forwarding import Forwarder, Neighbours


async def test_a_neighbour_that_is_frozen_is_left_out() -> None:
    is_over = asyncio.Event()

    async def answer(_: web.Request) -> web.Response:
        return web.json_response({"topics": []})

    async def freeze(_: web.Request) -> web.Response:
        await is_over.wait()
        return web.Response()

    servers = []
    for handler in (answer, freeze):
        app = web.Application()
        app.router.add_get("/mirror", handler)
        servers.append(TestServer(app))
        await servers[-1].start_server()
    urls = [str(server.make_url("")) for server in servers]
    owners = {number: Owner(f"node-{number}", url) for number, url in enumerate(urls)}
    forwarder = Forwarder(Neighbours("ours", lambda: owners))
    stateless = Forwarder(Neighbours("ours", nodes=lambda: {"mirror": [*owners.values()]}))
    try:
        assert await forwarder.survey(STATUS, within_s=0.2) == ([{"topics": []}], ["node-1"])
        assert await stateless.survey(STATUS, within_s=1) == ([{"topics": []}], ["node-1"])
    finally:
        await stateless.close()
        is_over.set()
        await forwarder.close()
        for server in servers:
            await server.close()


@pytest.fixture
async def forwarder():
    """Its group has no other member, so any node that it asks has been replaced."""
    forwarder = Forwarder(Neighbours("ours"))
    yield forwarder
    await forwarder.close()


async def never_answer(*_arguments, **_options):
    await asyncio.Event().wait()


async def test_a_write_that_never_reached_a_replaced_node_may_be_sent_again(forwarder, monkeypatch):
    monkeypatch.setattr(TCPConnector, "connect", never_answer)  # as a deleted pod's address does

    assert (
        await forwarder.post("http://127.0.0.1:6066", {"changes": []}, {}, is_dry_run=False) is None
    )


async def test_a_write_that_has_reached_a_replaced_node_has_an_unknown_outcome(forwarder):
    app = web.Application()
    app.router.add_post("/state", never_answer)

    async with TestServer(app) as server:
        with pytest.raises(OutcomeUnknownError, match="replaced"):
            await forwarder.post(str(server.make_url("")), {"changes": []}, {}, is_dry_run=False)
