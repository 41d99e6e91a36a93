"""What follows from the declaration of an operation."""

import asyncio
import contextlib
import gzip

from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer
from prometheus_client.parser import text_string_to_metric_families
from yarl import URL

from schemas.errors import InvalidChangeError
from streams.ownership.assignment import Owner
from streams.web.api.operation import Answerer, BodyLimit, Operation, Queue, RawBody
from streams.web.server.dispatcher import bind
from streams.web.server.forwarding import Forwarder, Neighbours
from streams.web.server.statuses import json_error
from tests.harness.waiting import pause_s
from tests.harness.web_node import ON, one_node

LIMIT_BYTES = 8 << 20
CHUNK = bytes(64 << 10)
UPLOAD = Operation(
    "POST",
    "/{log}",
    "",
    body=RawBody(len),
    body_limit=BodyLimit(LIMIT_BYTES, "send less"),
    queue=Queue.LOG,
    is_audited=False,
)


@contextlib.asynccontextmanager
async def serving(operation, handler):
    app = web.Application()
    bind(app, operation, handler)
    async with TestClient(TestServer(app)) as client:
        yield client


async def zeros(size_bytes, then_s=0):
    for _ in range(size_bytes // len(CHUNK)):
        yield CHUNK
        await pause_s(0.001)
    await pause_s(then_s)


async def refuse(call):
    raise InvalidChangeError("body", call.body, "send fewer entries")


async def test_a_body_is_refused_by_its_length_before_it_is_sent():
    async with serving(UPLOAD, refuse) as client:
        headers = {"Content-Length": str(LIMIT_BYTES + 1)}
        answer = await client.post("/a", data=zeros(len(CHUNK), 60), headers=headers)

        assert (answer.status, (await answer.json())["error"]["message"]) == (413, "send less")


async def test_a_body_of_unknown_length_is_refused_before_it_ends():
    async with serving(UPLOAD, refuse) as client:
        chunked = await client.post("/a", data=zeros(LIMIT_BYTES + len(CHUNK), 60))
        packed = gzip.compress(bytes(LIMIT_BYTES + 1))
        unpacked = await client.post("/a", data=packed, headers={"Content-Encoding": "gzip"})

    assert (chunked.status, unpacked.status) == (413, 413)


async def test_senders_that_fall_silent_keep_no_other_body_from_being_read():
    async with serving(UPLOAD, refuse) as client:
        silent = asyncio.gather(*(client.post(f"/{n}", data=zeros(1 << 20, 60)) for n in range(4)))
        await pause_s(0.5)
        async with asyncio.timeout(5):
            assert (await client.post("/a", data=zeros(2 << 20))).status == 400

        assert {answer.status for answer in await silent} == {408}


async def test_a_node_that_refuses_is_not_left_out_of_all():
    async def busy(_):
        return json_error(429, "TooManyRequests", "")

    operation = Operation("GET", "/a", "", answerer=Answerer.STATE_NODES)
    async with serving(operation, busy) as client:
        forwarder = Forwarder(Neighbours("a", lambda: {0: Owner("b", str(client.make_url("")))}))
        assert await forwarder.survey(operation) == ([], ["b"])
        await forwarder.close()


async def test_metrics_count_each_operation_and_leave_waits_out():
    async with one_node(mirror=ON) as node:
        for path in ("/state/a", "/state/b", "/nowhere", "/elsewhere"):
            await node.get(path)
        await node.post("/logs/a", {"entries": [{"term": 1, "index": 1}]})
        await node.get("/logs/a?from=2&wait_s=10")
        async with node.client.get("/watch"):
            await pause_s(1)
        await pause_s(1)
        async with node.client.get("/metrics") as answer:
            families = text_string_to_metric_families(await answer.text())

    values = {
        (sample.name.removeprefix("dwcp_http_"), *sample.labels.values()): sample.value
        for family in families
        for sample in family.samples
    }
    assert values["requests_total", "GET /state/{entity}", "404"] == 2
    assert values["request_duration_seconds_count", "GET /state/{entity}"] == 2
    assert values["requests_total", "other", "404"] == 2
    assert values["requests_total", "GET /logs/{log}", "200"] == 1
    assert values["request_duration_seconds_sum", "GET /logs/{log}"] < 1
    assert values["requests_total", "GET /watch", "200"] == 1
    assert ("request_duration_seconds_count", "GET /watch") not in values
    assert values["connections", "admitted"] == 1


async def test_the_answer_to_head_has_no_lines():
    async with one_node() as node:
        await node.write({"entity": "a", "document": {}})
        address = URL(node.url)
        reader, writer = await asyncio.open_connection(address.host, address.port)
        writer.write(b"HEAD /state HTTP/1.1\r\nHost: localhost\r\n\r\n")
        head, _, body = (await reader.read()).partition(b"\r\n\r\n")
        writer.close()

    assert (head.split()[1], body) == (b"200", b"")
