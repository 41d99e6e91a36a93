"""What a node answers about state when the other node of its region is older, slow or broken."""

import asyncio
import contextlib
import time
from functools import partial

import pytest
from aiohttp import ClientError, web

from streams.web.server.call import FORWARDED, REGION
from tests.harness.web_node import added_middleware, one_region, put, web_world

SHARES = [(0, 2), (1, 3)]


def refusing_nodes(path, text):
    """A proxy answers in place of the node that another one asks."""

    @web.middleware
    async def refuse(request, handler):
        if FORWARDED in request.headers and request.path == path:
            return web.json_response(text=text, status=502)
        return await handler(request)

    return added_middleware(refuse)


@contextlib.asynccontextmanager
async def east_and_west():
    async with web_world(["east", "west"], node_count=2) as world:
        east, west = world
        east.place(*SHARES)
        await world.start()
        yield east, west


async def test_a_clients_dry_run_of_a_list_is_not_passed_on_to_another_region():
    queries = []

    @web.middleware
    async def note(request, handler):
        if REGION in request.headers and request.path == "/state":
            queries.append(set(request.query))
        return await handler(request)

    with added_middleware(note):
        async with web_world(["east", "west"], edges=()) as world:
            east, west = world
            west.configure(web={"regions": {"east": east.urls[0]}})
            await world.start()
            await west.node.client.get("/state?token=0.east.1&on_stale=forward&dry_run=True")

    assert queries == [{"token", "on_stale"}]


@pytest.mark.parametrize("text", ["<html>", '{"error": "bad gateway"}'])
async def test_the_answer_of_a_proxy_counts_as_none(text):
    with refusing_nodes("/state", text):
        async with one_region(shares=SHARES) as region:
            partition = region.partition_of("a")
            node = region.other(partition)
            answers = (
                await node.get(f"/state?token={partition}.eu-west.1"),
                await node.post("/state", put("a", {})),
            )

    reasons = [(status, body["error"]["reason"]) for status, body in answers]
    assert reasons == [(503, "PartitionNotHeld"), (503, "OutcomeUnknown")]


async def test_a_comparison_names_the_silent_node():
    with refusing_nodes("/state/verify", ""):
        async with east_and_west() as (east, _):
            _, verdict = await east.owner(0).post("/state/verify")

    assert not verdict["is_equal"]
    assert "no answer from east-1" in verdict["peers"][0]["reason"]


@pytest.mark.long
async def test_a_long_wait_for_other_regions_is_not_taken_for_a_dead_owner():
    async with east_and_west() as (east, west):
        await west.stop()
        await east.node.write(put("a", {}))
        _, body = await east.other(east.partition_of("a")).get("/federation/sync/a?wait_s=35")

    assert body["error"]["reason"] == "NotYet"


@pytest.mark.parametrize(("writing_s", "stop_s_max"), [(0, 0.5), (1.5, 3), (60, 4)])
async def test_a_stopping_node_answers_forwarded_writes_until_they_cease(writing_s, stop_s_max):
    """On a connection that closes instead, the sibling could not tell whether a write was made."""
    async with one_region(shares=SHARES) as region:
        node = region.nodes[0]
        forwarded = partial(node.post, "/state", put("a", {}), {FORWARDED: "sibling"})
        await forwarded()
        await asyncio.sleep(0.1 if writing_s else 2)
        began_s = time.monotonic()
        stopping = asyncio.ensure_future(node.stop())

        while time.monotonic() < began_s + min(writing_s, 2.9):
            status, _ = await forwarded()
            assert status in (200, 503)
            await asyncio.sleep(0.1)
        with contextlib.suppress(ClientError):
            while time.monotonic() < began_s + writing_s:
                await forwarded()
                await asyncio.sleep(0.1)
        await stopping

        assert time.monotonic() - began_s < stop_s_max
