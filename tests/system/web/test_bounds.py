"""Requests that wait take no place from others."""

import asyncio
import contextlib
from types import SimpleNamespace

from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

from streams.web.server.bounds import Bounds, WebLimits
from streams.web.server.log_queues import outside_queue
from tests.harness.waiting import until


@contextlib.asynccontextmanager
async def server_with_two_places():
    entered = []
    release = asyncio.Event()

    async def handle(request):
        entered.append(len(await request.read()))
        if "leave" in request.query:
            async with outside_queue():
                await release.wait()
        if "stuck" in request.query:
            await release.wait()
        return web.Response()

    async def post(path, size_bytes=10):
        async def body():
            yield bytes(size_bytes)

        headers = {"Content-Length": str(size_bytes)}
        async with client.post(path, data=body(), headers=headers) as response:
            return response.status

    app = web.Application()
    app.router.add_post("/logs/{log}", handle)
    app.router.add_post("/kv/{key:.+}", handle)
    Bounds(WebLimits(writes_max=2)).add_to(app)
    async with TestClient(TestServer(app)) as client:
        try:
            yield SimpleNamespace(post=post, entered=entered, release=release)
        finally:
            release.set()


async def test_a_stuck_key_space_keeps_no_other_from_renewing_its_locks(monkeypatch):
    monkeypatch.setattr("streams.web.server.bounds.QUEUE_S", 0.05)
    async with server_with_two_places() as server:
        stuck = asyncio.gather(*(server.post(f"/kv/regional/{n}?stuck") for n in range(2)))
        await until(lambda: len(server.entered) == 2, 10, "both writes")

        assert await server.post("/kv/regional/lock") == 429
        assert await server.post("/kv/local/lock") == 200
        server.release.set()
        await stuck


async def test_appends_queue_and_give_up_their_place_while_they_wait_for_targets():
    async with server_with_two_places() as server:
        waiting = asyncio.gather(*(server.post("/logs/a?leave") for _ in range(10)))
        await until(lambda: len(server.entered) == 10, 10, "all waiting appends")
        storing = asyncio.gather(*(server.post(f"/logs/b{n}?stuck") for n in range(10)))
        await until(lambda: len(server.entered) >= 12, 10, "two more appends")

        assert await server.post("/kv/a/b", 5_000) == 200
        assert len(server.entered) == 13
        server.release.set()
        assert await waiting + await storing == [200] * 20
