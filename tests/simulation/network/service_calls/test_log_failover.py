"""A log with failover over plain HTTP: snapshots, trims, a takeover and a failback."""

import base64
import random

import aiohttp

from tests.harness.waiting import until


async def call(region, method, path="", **options):
    async with aiohttp.request(method, f"{region.url}/logs/raft{path}", **options) as response:
        is_json = response.content_type == "application/json"
        return response.status, await (response.json() if is_json else response.read())


async def append(region, index, term=1, data=b"x", **fields):
    entry = {"term": term, "index": index, "data": base64.b64encode(data).decode()}
    return await call(region, "POST", json={"entries": [entry], **fields})


async def succeed(request):
    status, answer = await request
    assert status == 200, answer
    return answer


async def refusal(request):
    status, answer = await request
    return status, answer["error"]["reason"]


async def terms(region, query=""):
    page = await succeed(call(region, "GET", query))
    return {entry["index"]: entry["term"] for entry in page["entries"]}


async def test_a_trimmed_log_is_taken_over_and_fails_back(world):
    east, west, south = world.regions
    state = random.Random(1).randbytes(700_000)
    await succeed(append(east, 1, failover=True, wait="all"))
    await world.cut(south)
    for index in (2, 3, 4):
        await succeed(append(east, index))
    await succeed(call(east, "PUT", "/snapshot?index=3&term=1&trim=true&wait=one", data=state))
    assert await refusal(call(west, "GET", "?from=1")) == (410, "EntriesGone")
    assert await refusal(append(west, 5)) == (409, "NotOrigin")
    assert await refusal(call(west, "POST", "/promote")) == (409, "ForceNeeded")

    await world.heal()
    await succeed(append(east, 7, previous_index=4, wait="all", wait_s=50))
    assert await call(south, "GET", "/snapshot") == (200, state)

    await world.cut(east)
    await succeed(append(east, 8))
    promoted = await succeed(call(west, "POST", "/promote", json={}))
    assert (promoted["epoch"], promoted["last_index"]) == (2, 7)
    await succeed(append(west, 8, term=2, wait="one", wait_s=50))

    async def stranded():
        return (await succeed(call(east, "GET")))["stranded"]

    await world.heal()
    await until(stranded, 60, "the new history at the old origin")
    assert await refusal(append(east, 9)) == (409, "NotOrigin")
    assert await stranded() == {"epoch": 1, "first_index": 8, "last_index": 8}

    await succeed(call(east, "POST", "/promote"))
    assert await refusal(append(east, 9, term=2, epoch=1)) == (409, "NotOrigin")
    await succeed(append(east, 9, term=3, wait="all", wait_s=50))
    assert await terms(east, "?origin=east&epoch=1") == {4: 1, 7: 1, 8: 1}
    for region in world.regions:
        assert await terms(region) == {4: 1, 7: 1, 8: 2, 9: 3}
        assert await call(region, "GET", "/snapshot") == (200, state)
