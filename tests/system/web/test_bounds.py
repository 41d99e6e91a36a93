"""Requests that wait take no place from others, and little memory."""

import asyncio
import contextlib
import tracemalloc
from types import SimpleNamespace

from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

from schemas.errors import InvalidChangeError
from streams.web.api.operation import BodyLimit, Operation, Queue, RawBody
from streams.web.server.bounds import Bounds, WebLimits
from streams.web.server.dispatcher import bind, dispatcher_of
from tests.harness.waiting import until


@contextlib.asynccontextmanager
async def server_with_two_places():
    entered = []
    release = asyncio.Event()

    async def handle(call):
        entered.append(len(call.raw_body))
        if "leave" in call.url.query:
            async with call.outside_queue():
                await release.wait()
        if "stuck" in call.url.query:
            await release.wait()
        return web.Response()

    async def post(path, size_bytes=10):
        async def body():
            yield bytes(size_bytes)

        headers = {"Content-Length": str(size_bytes)}
        async with client.post(path, data=body(), headers=headers) as response:
            return response.status

    app = web.Application()
    bind(app, Operation("POST", "/logs/{log}", "", queue=Queue.LOG), handle)
    bind(app, Operation("POST", "/kv/{key:.+}", "", queue=Queue.KEY_SPACE), handle)
    dispatcher_of(app).bounds = Bounds(WebLimits(writes_max=2))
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


async def test_forty_large_bodies_that_their_handler_refuses_are_not_held_together(monkeypatch):
    monkeypatch.setattr("streams.web.server.body.TURN_S", 120)
    size_bytes, chunk = 8 << 20, bytes(64 << 10)

    async def refuse(call):
        raise InvalidChangeError("body", call.body, "send fewer entries")

    async def zeros():
        for _ in range(size_bytes // len(chunk)):
            yield chunk

    app, limit = web.Application(), BodyLimit(size_bytes, "")
    append = Operation(
        "POST", "/{log}", "", body=RawBody(len), body_limit=limit, queue=Queue.LOG, is_audited=False
    )
    bind(app, append, refuse)
    async with TestClient(TestServer(app)) as client:
        tracemalloc.start()
        try:
            answers = await asyncio.gather(*(client.post(f"/{n}", data=zeros()) for n in range(40)))
            _, peak_bytes = tracemalloc.get_traced_memory()
        finally:
            tracemalloc.stop()

    assert {answer.status for answer in answers} == {400}
    assert peak_bytes < 16 * size_bytes
