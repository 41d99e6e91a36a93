"""Which requests reach the audit log."""

from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

from connectors.memory import MemoryCluster, MemoryLog
from streams.security.audit import read_acts
from streams.topics import TopicSettings, topic_specs
from streams.web.server.audit import add_audit


async def test_a_request_is_recorded_unless_its_route_only_checks() -> None:
    log = MemoryLog(MemoryCluster(lambda: 0))
    await log.create_topics(topic_specs(TopicSettings()))
    app = web.Application()

    async def answer(_: web.Request) -> web.Response:
        return web.Response()

    for path in ("/mirror", "/mirror/failover", "/deadletters/{number:[0-9]+}/replay", "/state"):
        app.router.add_post(path, answer)
    add_audit(app, log, ("eu", "eu-1"), lambda _: "token")
    async with TestClient(TestServer(app)) as client:
        for path in ("/mirror", "/mirror/failover", "/deadletters/7/replay", "/state", "/none"):
            await client.post(f"{path}?dry_run=true")
        await client.post("/mirror/failover")

    assert [act["act"] for act in await read_acts(log)] == ["POST /mirror", "POST /mirror/failover"]
