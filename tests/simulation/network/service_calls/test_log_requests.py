"""Requests about logs that wait, are stuck, or bring an unusual body."""

import asyncio
import base64
import contextlib
import gc
import gzip
import json
import random

import aiohttp
import pytest
from aiohttp import web

from schemas.errors import LogError
from streams.web.api.logs import LOG_BODY_BYTES_MAX, AppendRequest
from tests.harness.waiting import until
from tests.harness.web_node import added_middleware

PLACES = 2
GZIP = {"Content-Encoding": "gzip"}
SNAPSHOT = "a/snapshot?index=1&term=1&trim=true"
LONG_POLL = "a?from=2&wait_s=50"


class Server:
    """East's node, and the requests that it is serving."""

    def __init__(self, url):
        self.requests = []
        self._url = url

    @web.middleware
    async def count(self, request, handler):
        self.requests.append(request.path)
        try:
            return await handler(request)
        finally:
            self.requests.remove(request.path)

    async def call(self, method, path, **options):
        url = f"{self._url}/logs/{path}"
        async with asyncio.timeout(30), aiohttp.request(method, url, **options) as response:
            await response.read()
            return response.status

    async def append(self, log, index, size_bytes=1, **fields):
        return await self.call("POST", log, data=chunked(body(index, size_bytes, **fields)))

    async def serves(self, count):
        await until(lambda: len(self.requests) == count, 15, f"{count} requests")


def body(index, size_bytes, **fields):
    entry = {"term": 1, "index": index, "data": base64.b64encode(bytes(size_bytes)).decode()}
    return json.dumps({"entries": [entry], **fields}).encode()


async def chunked(data, then=None):
    yield data
    if then:
        await then.wait()


@pytest.fixture
async def server(world):
    server = Server(world.east.url)
    with added_middleware(server.count):
        await world.restart(world.east, web={"reads_max": PLACES, "writes_max": PLACES})
    assert await server.append("a", 1, failover=True, regions=[]) == 200
    return server


@pytest.mark.long
async def test_a_stuck_log_holds_up_no_other(world, server):
    logs = world.east.node.module("services")._logs
    async with logs.catalog.own("a").writing:  # as behind an open transaction
        stuck = asyncio.gather(*(server.append("a", 2, regions=[]) for _ in range(5)))
        await server.serves(5)

        assert await server.append("b", 1, regions=[]) == 200
    assert await stuck == [200] * 5


async def test_large_appends_that_wait_for_a_target_hold_up_no_other(world, server):
    await world.cut(world.east)
    appends = (server.append("b", 1, 900_000, wait="one", wait_s=50) for _ in range(5))
    waiting = asyncio.gather(*appends)
    await server.serves(5)

    assert await server.append("b", 2) == 200
    gc.collect()
    assert not any(type(held) is AppendRequest for held in gc.get_objects())
    await world.heal()
    assert await waiting == [200] * 5


@pytest.mark.long
async def test_long_polls_end_with_their_client_and_with_the_server(world, server):
    abandoned = [asyncio.create_task(server.call("GET", LONG_POLL)) for _ in range(5)]
    await server.serves(5)
    assert await server.call("GET", "a") == 200
    for poll in abandoned:
        poll.cancel()
    await server.serves(0)

    poll = asyncio.create_task(server.call("GET", LONG_POLL))
    await server.serves(1)
    await world.east.node.stop()
    assert await poll == 200


@pytest.mark.long
async def test_the_limit_of_an_append_applies_to_its_decompressed_body(server):
    large = gzip.compress(body(2, 8 << 20, regions=[]))
    too_large = gzip.compress(bytes(LOG_BODY_BYTES_MAX + 1))

    assert await server.call("POST", "a", data=large, headers=GZIP) == 200
    assert await server.call("POST", "a", data=too_large, headers=GZIP) == 413


@pytest.mark.parametrize("target", ["b", "b?dry_run=true"])
async def test_an_entry_that_no_log_takes_is_refused_before_any_step(server, target):
    assert await server.append(target, 1, 10 << 20, failover=True, regions=[]) == 413
    assert await server.call("GET", "b") == 404


async def test_a_part_of_a_snapshot_is_not_stored(server):
    half = gzip.compress(random.Random(1).randbytes(2_000))[:1_000]
    for headers in (GZIP, {"Content-Range": "bytes 0-999/2000"}):
        assert await server.call("PUT", SNAPSHOT, data=half, headers=headers) == 400
    upload = asyncio.create_task(server.call("PUT", SNAPSHOT, data=chunked(half, asyncio.Event())))
    await server.serves(1)
    upload.cancel()
    await server.serves(0)

    assert await server.call("GET", "a/snapshot") == 404


async def test_a_deleted_log_is_gone_before_its_reader_notices(world, server, monkeypatch):
    tail = world.east.log.tail

    async def patient_tail(*arguments, **options):  # on Kafka it looks for the topic for seconds
        with contextlib.suppress(LogError):
            async for ranges in tail(*arguments, **options):
                yield ranges
        await asyncio.Event().wait()

    monkeypatch.setattr(world.east.log, "tail", patient_tail)
    for index in (7, 8, 1):
        assert await server.append("b", index, regions=[]) == 200
        world.east.cluster.delete("dwcp.wal.b")
    assert await server.call("GET", "b") == 404


@pytest.mark.long
async def test_an_opt_in_that_may_wait_outlasts_a_reconnection(world, server):
    await world.cut(world.east)
    opt_in = asyncio.create_task(server.append("b", 1, failover=True, wait="one", wait_s=50))
    assert await server.append("c", 1, failover=True, wait="one", wait_s=0.3) == 503

    await world.heal()
    assert await opt_in == 200
