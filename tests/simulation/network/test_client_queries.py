"""Queries, expiry and conditions through `dwcp_client`: the same from a node and from the fake."""

import asyncio
import contextlib
import json
import math
from unittest.mock import AsyncMock

import pytest
from dwcp_client import Client, DwcpError, FakeClient

from streams.state.live.positions import PositionExpiredError
from streams.state.live.source import PublishersReport
from tests.harness.simulated.web_region import WebRegion


@pytest.fixture
async def server():
    async with WebRegion() as region:
        yield region.nodes[0]


@pytest.fixture(params=["node", "fake"])
async def dwcp(request):
    if request.param == "fake":
        yield FakeClient()
        return
    async with WebRegion() as region, Client(region.node.url) as dwcp:
        yield dwcp


async def advance(dwcp, seconds):
    if isinstance(dwcp, FakeClient):
        dwcp.advance(seconds)
    else:
        await asyncio.sleep(seconds)


async def ids(dwcp, *prefix, **options):
    return [entity.entity async for entity in dwcp.query(*prefix, **options)]


async def reason(call):
    with pytest.raises(DwcpError) as caught:
        await call
    return caught.value.reason


async def next_table(tables):
    async with asyncio.timeout(60):
        return sorted(await anext(tables))


async def test_a_query_compares_json_values(dwcp):
    values = [1, True, "1", None, "a=b&c+ü %41", [1], [True], {"a": 1, "b": 2}]
    token = await dwcp.put("without", {})
    for number, value in enumerate(values):
        token = await dwcp.put(f"vm-{number}", {"a/b": value}, token=token)

    for number, value in enumerate(values):
        assert await ids(dwcp, where={"/a~1b": value}, token=token) == [f"vm-{number}"]
    assert await ids(dwcp, where={"/a~1b/0": 1.0}) == ["vm-5"]
    for where in ({"host": 1}, {"/a=b": 1}, {"/a": math.nan}):
        assert await reason(ids(dwcp, where=where)) == "InvalidChange"


@pytest.mark.long_except("fake")
async def test_pages_leave_nothing_out(dwcp):
    names, token = ["vm %41", "vm&1", "vm+1", "vm/..", "vm\uffff", "vm😀"], None
    for name in [*reversed(names), "other"]:
        token = await dwcp.put(name, {}, type="vm", token=token)
    token = await dwcp.put("vm-host", {}, type="host", token=token)

    for size in (1, 3, 4, 20_000):
        assert await ids(dwcp, "vm", type="vm", page_size=size, token=token) == names
    assert await ids(dwcp, type="vm", after="vm+1") == names[3:]
    assert await reason(ids(dwcp, page_size=0)) == "InvalidChange"


@pytest.mark.long_except("fake")
async def test_a_lifetime_is_renewed_ends_and_can_be_removed(dwcp):
    assert await reason(dwcp.renew("host", 5)) == "Conflict"
    assert await reason(dwcp.put("host", {}, ttl_s=0)) == "InvalidChange"
    await dwcp.put("host", {"cpus": 4}, ttl_s=5)
    await advance(dwcp, 3)
    await dwcp.add("host", {"/beats": 1})
    await advance(dwcp, 4)
    assert (await dwcp.get("host")).ttl_s == 5
    await advance(dwcp, 3)
    assert (await dwcp.get("host"), await ids(dwcp)) == (None, [])

    await dwcp.renew("host", math.inf)
    await advance(dwcp, 7)
    assert (await dwcp.get("host")).document == {"cpus": 4, "beats": 1}

    await dwcp.renew("host", 1)
    await advance(dwcp, 3)
    successor = await dwcp.get("host", token=await dwcp.put("host", {}, if_absent=True))
    assert (successor.document, successor.ttl_s) == ({}, None)


async def test_conditions_and_a_caller_s_own_key(dwcp):
    read = await dwcp.get("vm", token=await dwcp.put("vm", {}, if_absent=True))
    for _ in range(2):
        token = await dwcp.add("vm", {"/n": 1}, if_match=read.etag, idempotency_key="start-1")

    assert await reason(dwcp.put("vm", {}, if_absent=True)) == "PreconditionFailed"
    assert await reason(dwcp.delete("vm", if_match=read.etag)) == "PreconditionFailed"
    assert await reason(dwcp.delete("vm", idempotency_key="start-1")) == "IdempotencyKeyReused"
    for no_etag in ("", None):
        assert await reason(dwcp.delete("vm", if_match=no_etag)) == "InvalidChange"
    with pytest.raises(TypeError, match="if_matches"):
        await dwcp.delete("vm", if_matches=read.etag)
    assert (await dwcp.get("vm", token=token)).document == {"n": 1}


@pytest.mark.long_except("fake")
async def test_a_followed_table_loses_what_stops_matching_or_expires(dwcp):
    for name, host in (("a", "h1"), ("b", "h1"), ("c", "h2")):
        await dwcp.put(name, {"host": host}, type="vm", ttl_s=10 if name == "b" else None)
    await advance(dwcp, 2)

    async with contextlib.aclosing(dwcp.follow(type="vm", where={"/host": "h1"})) as tables:
        assert await next_table(tables) == ["a", "b"]
        await dwcp.patch("a", {"/host": "h2"})
        assert await next_table(tables) == ["b"]
        await advance(dwcp, 10)
        assert await next_table(tables) == []


@pytest.mark.long_except("True")
@pytest.mark.parametrize("has_expired", [False, True])
async def test_a_followed_table_is_whole_after_a_break(server, monkeypatch, has_expired):
    watches, starts = server.routes.resumable, []
    open_watch = watches.open

    async def open_or_refuse(start, *arguments, **options):
        starts.append(start)
        if has_expired and start != "start":
            raise PositionExpiredError("it is too old")
        # As after compaction, which has removed the deletion.
        return await open_watch(after_deletion if has_expired else start, *arguments, **options)

    async with Client(server.url) as dwcp, contextlib.aclosing(dwcp.follow(type="vm")) as tables:
        await dwcp.put("a", {}, type="vm")
        await advance(dwcp, 2)
        assert await next_table(tables) == ["a"]
        await watches.stop(None)
        await dwcp.delete("a")
        await advance(dwcp, 2)
        async with server.client.get("/watch?from=now&type=vm") as watch:
            after_deletion = json.loads(await watch.content.readline())["position"]
        monkeypatch.setattr(watches, "open", open_or_refuse)
        for name in "bc":
            await dwcp.put(name, {}, type="vm")
        await advance(dwcp, 2)

        assert await next_table(tables) == ["b", "c"]
        assert ("start" in starts) == has_expired


@pytest.mark.long
async def test_a_resumed_table_names_its_ids(server, monkeypatch):
    watches, name = server.routes.resumable, "é &id=+%"
    monkeypatch.setattr(watches, "open", AsyncMock(wraps=watches.open))
    async with Client(server.url) as dwcp, contextlib.aclosing(dwcp.follow(type="vm")) as tables:
        await dwcp.put(name, {}, type="vm")
        await advance(dwcp, 2)
        assert await next_table(tables) == [name]
        await watches.stop(None)
        await dwcp.delete(name)
        await advance(dwcp, 2)

        assert await next_table(tables) == []
        assert watches.open.call_args.args[-1] == [name]


@pytest.mark.long
async def test_the_live_queries_of_one_client_leave_it_connections(server):
    async with Client(server.url) as dwcp, contextlib.AsyncExitStack() as stack:
        queries = [dwcp.follow(where={"/host": host}) for host in range(120)]
        for tables in queries:
            stack.push_async_callback(tables.aclose)
        await asyncio.gather(*map(next_table, queries))

        await dwcp.put("a", {"host": 119})

        assert await next_table(queries[119]) == ["a"]


async def test_a_query_that_was_served_but_never_caught_up_is_resumed(server, monkeypatch):
    watches = server.routes.resumable
    report = AsyncMock(return_value=PublishersReport())
    monkeypatch.setattr(watches._source, "ask_publishers", report)
    async with Client(server.url, retry_s=2) as dwcp, contextlib.aclosing(dwcp.follow()) as tables:
        first_table = asyncio.ensure_future(anext(tables))
        await asyncio.sleep(5)
        await watches.stop(None)
        report.return_value = PublishersReport(lag_s=0)

        assert await first_table == {}
