"""What the commands and both clients promise alike, at a node and behind nginx."""

import asyncio
import contextlib
import shutil
import subprocess

import pytest
from aiohttp import web

from streams.web.api.state import LIST_ENTITIES
from streams.web.server.call import Call
from streams.web.server.lines import begin_lines
from streams.web.server.statuses import json_error
from tests.harness.client_drivers import CallFailedError, CommandDriver, GoDriver, PythonDriver
from tests.harness.memory_region import cancel
from tests.harness.nginx import nginx, nginx_with, prefix_location, with_token
from tests.harness.repository import ROOT
from tests.harness.waiting import until
from tests.harness.web_node import ON, added_middleware, one_region, put

NAMES = ["..", "a//b", "a/../b", "a%2Fb", "a?b#c", "ä +&"]
TOKEN = "t" * 32
WAIT_S = 30  # below the minute after which nginx gives up on an answer that it has buffered


async def lose_answer(request, handler):
    response = await handler(request)
    request.transport.abort()
    return response


async def answer_as_gateway(request, handler):
    await handler(request)
    return web.json_response({"message": "ok"})


async def redirect(request, _):
    if request.method == "GET":
        return web.json_response({"entity": "vm", "token": "of a list"})
    return web.Response(status=301, headers={"Location": str(request.rel_url)})


async def turn_away(*_):
    return json_error(503, "TooManyConnections", "try later")


async def cut_list(request, _):
    call = Call(LIST_ENTITIES, request, confirm_access=lambda _: None)
    response = await begin_lines(call, {"Dwcp-Filtered": "true"})
    await response.write(b'{"entity": "vm", "type": "", "document": {}}\n')
    request.transport.close()
    return response


@pytest.fixture(scope="module")
def go_program(tmp_path_factory):
    if shutil.which("go") is None:
        pytest.skip("Go is not installed")
    program = tmp_path_factory.mktemp("go") / "contract"
    command = ["go", "build", "-buildvcs=false", "-o", program, "./internal/contract"]
    subprocess.run(command, cwd=ROOT / "clients" / "go", check=True)
    return program


@pytest.fixture(params=["direct", "nginx"])
def way(request):
    return request.param


@pytest.fixture
async def node(way, monkeypatch):
    """Has entities, live queries and keys. Each of `faults` serves one request."""

    @web.middleware
    async def fail(request, handler):
        if node.faults and not request.path.startswith("/sessions/"):
            return await node.faults.pop(0)(request, handler)
        return await handler(request)

    monkeypatch.setenv("TOKEN", TOKEN)
    tokens = {} if way == "direct" else {"write_token": {"env": "TOKEN"}, "write_token_reads": True}
    with added_middleware(fail):
        async with one_region(consensus=ON, web=tokens) as region:
            node = await region.elected()
            node.client.headers["Authorization"] = f"Bearer {TOKEN}"
            node.faults = []
            status = node.module("state").status
            await until(lambda: not status()["merged_topic"]["waiting"], WAIT_S, "the filled topic")
            yield node


@pytest.fixture
async def url(way, node, tmp_path):
    if way == "direct":
        yield node.url
    elif way == "prefix":
        async with nginx_with(
            tmp_path, with_token(TOKEN) + prefix_location("/dwcp", node.url)
        ) as url:
            yield f"{url}/dwcp/"
    else:
        async with nginx(tmp_path, node.url, with_token(TOKEN)) as url:
            yield url


@pytest.fixture(params=["commands", "python", "go"])
def client(request, url, monkeypatch, tmp_path):
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    if request.param == "go":
        return GoDriver(url, request.getfixturevalue("go_program"))
    return PythonDriver(url) if request.param == "python" else CommandDriver(url, monkeypatch)


async def failure(call, text=""):
    with pytest.raises(CallFailedError) as caught:
        await call
    assert text in str(caught.value)
    return caught.value


async def test_names_and_values_arrive_unchanged(client):
    versions = {}
    for name in NAMES:
        value = {"name": name, "large": (1 << 53) - 1}
        assert await client.get(name, await client.put(name, value)) == value
        versions[name] = await client.swap(f"jobs/{name}", 0, {"name": name})

    assert await client.query("a", {}) == sorted(name for name in NAMES if name[0] == "a")
    assert await client.query("", {"/name": "ä +&"}) == ["ä +&"]
    assert await client.scan("jobs/") == [
        (f"jobs/{name}", {"name": name}, versions[name]) for name in sorted(NAMES)
    ]


async def test_a_refused_write_is_known_to_be_unapplied(client):
    token = await client.put("vm", {"n": 1}, if_absent=True)
    version = await client.swap("jobs/a", 0, {})

    errors = [
        await failure(client.put("vm", {"n": 2}, if_absent=True), "exists"),
        await failure(client.swap("jobs/a", 0, {"n": 2}), f"has version {version}"),
    ]

    assert not any(error.is_outcome_unknown for error in errors)
    assert await client.get("vm", token) == {"n": 1}


@pytest.mark.parametrize("fault", [lose_answer, answer_as_gateway])
async def test_a_write_whose_answer_is_lost_applies_once(node, client, fault):
    node.faults = [fault]
    assert await client.get("vm", await client.increment("vm")) == {"n": 1}
    node.faults = [fault]
    version = await client.swap("jobs/a", 0, {})

    assert await client.scan("") == [("jobs/a", {}, version)]


async def test_a_write_that_is_never_answered_has_an_unknown_outcome(node, client):
    node.faults, client.retry_s = [lose_answer] * 100, 0.1

    assert (await failure(client.increment("vm"))).is_outcome_unknown


async def test_a_redirect_does_not_turn_a_write_into_a_read(node, client):
    node.faults = [redirect] * 2

    assert not (await failure(client.put("vm", {}), "redirects to")).is_outcome_unknown


async def test_a_write_waits_for_a_busy_node(node, client):
    node.faults = [turn_away] * 2

    assert await client.get("vm", await client.increment("vm")) == {"n": 1}


async def test_a_part_of_a_list_is_no_result(node, client):
    node.faults = [cut_list]

    await failure(client.query("", {}))
    assert not node.faults


async def test_a_live_query_delivers_each_change_as_it_happens(node, client):
    await node.write(put("vm-1", {"host": "h3"}), put("vm-2", {"host": "h4"}))
    async with (
        asyncio.timeout(WAIT_S),
        contextlib.aclosing(client.watch("vm-", {"/host": "h3"})) as changes,
    ):
        assert await next_match(changes) == "vm-1"
        await node.write(put("vm-2", {"host": "h3"}))
        assert await next_match(changes) == "vm-2"


@pytest.mark.parametrize("way", ["prefix"])
async def test_a_path_prefix_is_kept(node, client):
    assert await client.get("a//b", await client.put("a//b", {"n": 1})) == {"n": 1}
    version = await client.swap("jobs/a", 0, {})
    assert await client.scan("jobs/") == [("jobs/a", {}, version)]
    await test_a_live_query_delivers_each_change_as_it_happens(node, client)


async def next_match(changes):
    """Skip the entities that come without a document, because they do not match."""
    async for entity, document in changes:
        if document is not None:
            return entity
    return None


async def test_waiters_get_a_lock_in_order_and_a_killed_one_is_skipped(node, url, client):
    waiters, turns = node.module("consensus").keys._locks._queues._waiters, []

    async def hold(name, driver):
        async with driver.lock("a") as fence:
            turns.append((fence, name))

    tasks = {}
    async with PythonDriver(url).lock("a"):
        drivers = {"killed": client, "first": client, "second": PythonDriver(url), "third": client}
        for name, driver in drivers.items():
            tasks[name] = node.world.spawn(hold(name, driver))
            await until(lambda: len(waiters) == len(tasks), WAIT_S, f"the {name} waiter")
        await cancel(tasks.pop("killed"))
        await until(lambda: len(waiters) == len(tasks), WAIT_S, "the end of a wait")
    await asyncio.wait_for(asyncio.gather(*tasks.values()), WAIT_S)

    assert [name for _, name in sorted(turns)] == ["first", "second", "third"]
