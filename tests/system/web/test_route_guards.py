"""A route runs the guards that were chosen for it at the start, and no others."""

from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

from streams.web.server.route_guards import add_route_guard


async def test_guards_are_chosen_once_and_run_in_order():
    app = web.Application()
    offered, passed = [], []

    def guard_named(name):
        async def guard(request, handler):
            passed.append((name, request.path))
            return await handler(request)

        return guard

    def for_writes(operation):
        offered.append(operation.name)
        return None if operation.is_read else guard_named("writes")

    async def answer(_):
        return web.Response()

    app.router.add_get("/status", answer, allow_head=False)
    add_route_guard(app, lambda _: guard_named("all"))
    add_route_guard(app, for_writes)
    app.router.add_post("/kv/{key:.+}", answer)
    async with TestClient(TestServer(app)) as client:
        await client.post("/kv/a")
        await client.get("/status")
        missing = await client.get("/missing")

    assert offered == ["GET /status", "POST /kv/{key}"]
    assert passed == [("all", "/kv/a"), ("writes", "/kv/a"), ("all", "/status")]
    assert missing.status == 404
