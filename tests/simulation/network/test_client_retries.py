"""`dwcp_client` applies a write once, or says that it cannot tell, whatever the network does."""

import asyncio
import time

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer
from dwcp_client import Client, DwcpError, KeyValue, Leader

from streams.web.server.dispatcher import dispatcher_of
from streams.web.server.statuses import json_error

GONE = "http://127.0.0.1:1"  # on the virtual network
WRITES = ("/state", "/kv/jobs/n")


class Proxy:
    """Stands before a node, and treats each write as the next of `faults` says."""

    def __init__(self, node):
        self.node, self.faults, self.is_silent = node, [], False
        self.read_faults = []

    async def handle(self, request):
        if self.is_silent or request.path.startswith("/kv/stuck/"):
            await asyncio.sleep(3_600)
        is_write = request.method == "POST" and request.path in WRITES
        faults = self.faults if is_write else self.read_faults
        fault = faults.pop(0) if faults else ""
        body = await request.read()
        if fault == "drop headers":
            error = {
                "reason": "InvalidChange",
                "message": "guarded = True: send a header",
            }
            return web.json_response({"error": error}, status=400)
        if fault == "backlog" or (fault == "behind" and "Idempotency-Key" in request.headers):
            return web.json_response({"error": {"reason": "NotYet", "message": ""}}, status=503)
        if fault == "forget sessions":
            self.node.agent._group.machine.sessions.clear()
        headers = {name: value for name, value in request.headers.items() if name.startswith("I")}
        asking = self.node.client.request(
            request.method, request.rel_url, data=body, headers=headers
        )
        async with asking as answer:
            text = await answer.text()
        if fault == "hang up":
            request.transport.abort()
        if fault == "stall":
            await asyncio.sleep(3_600)
        if fault == "bad gateway":
            return web.Response(status=502, text="<html>")
        return web.Response(status=answer.status, text=text)


@pytest.fixture
async def proxy(nodes):
    proxy, app = Proxy(nodes[0]), web.Application()
    app.router.add_route("*", "/{path:.*}", proxy.handle)
    async with TestServer(app) as server:
        proxy.url = str(server.make_url(""))
        yield proxy


async def refusal(call):
    with pytest.raises(DwcpError) as caught:
        await call
    return caught.value.reason, caught.value.is_outcome_unknown


async def count(dwcp):
    await asyncio.sleep(5)
    return (await dwcp.get("vm")).document["n"]


@pytest.mark.long
@pytest.mark.parametrize("fault", ["hang up", "stall", "bad gateway"])
async def test_a_write_whose_answer_is_lost_counts_once(proxy, fault):
    proxy.faults = [fault, ""] * 3
    async with Client([GONE, proxy.url]) as dwcp:
        await dwcp.put("vm", {}, if_absent=True)
        await dwcp.add("vm", {"/n": 1})

        assert (await dwcp.keys.add("jobs/n", 1)).value == await count(dwcp) == 1
        assert not proxy.faults


@pytest.mark.long_except(
    "faults0-60-Unreachable", "faults1-60-InvalidChange", "faults2-60-Unreachable"
)
@pytest.mark.parametrize(
    ("faults", "retry_s", "reason"),
    [
        (["drop headers", "hang up"], 60, "Unreachable"),
        (["hang up", "drop headers"], 60, "InvalidChange"),
        (["behind", "hang up"], 60, "Unreachable"),
        (["hang up"] + ["behind"] * 100, 5, "NotYet"),
        (["hang up"], 0, "Unreachable"),
        (["stall"] * 25, 3_600, "Unreachable"),  # longer than a key is remembered
    ],
)
async def test_a_write_is_not_repeated_where_it_could_count_twice(proxy, faults, retry_s, reason):
    proxy.faults = list(faults)
    async with Client([proxy.url] * 2, retry_s=retry_s) as dwcp:
        assert await refusal(dwcp.add("vm", {"/n": 1})) == (reason, True)
        assert await count(dwcp) == 1


async def test_a_write_waits_for_a_backlog_as_long_as_it_is_retried(proxy):
    async with Client(proxy.url) as dwcp:
        proxy.faults = ["backlog"] * 5
        await dwcp.add("vm", {"/n": 1})
        proxy.faults = ["backlog"] * 1_000

        assert await refusal(dwcp.add("vm", {"/n": 1})) == ("NotYet", False)
        assert await count(dwcp) == 1


async def test_a_crowd_of_writes_of_keys_shares_a_few_sessions(proxy):
    async with Client(proxy.url) as dwcp:
        await asyncio.gather(*(dwcp.keys.add("jobs/n", 1) for _ in range(200)))

        assert (await dwcp.keys.get("jobs/n")).value == 200
        assert len(proxy.node.agent._group.machine.sessions) < 100


async def test_a_crowd_of_writes_of_keys_fails_about_as_soon_as_one():
    async with Client(GONE, retry_s=10) as dwcp:
        began_s = time.monotonic()
        refusals = await asyncio.gather(*(refusal(dwcp.keys.add("jobs/n", 1)) for _ in range(400)))

        assert set(refusals) == {("Unreachable", False)}
        assert time.monotonic() - began_s < 25


async def test_a_write_that_reached_no_node_is_known_to_be_unapplied():
    async with Client(GONE) as dwcp:
        assert await refusal(dwcp.add("vm", {"/n": 1})) == ("Unreachable", False)


async def test_a_silent_node_delays_only_one_read(proxy, nodes):
    proxy.is_silent = True
    async with Client(f"{proxy.url}, {nodes[0].url}") as dwcp:
        began_s = time.monotonic()
        assert [await dwcp.get("vm") for _ in range(5)] == [None] * 5
        assert time.monotonic() - began_s < 11


async def test_a_forgotten_session_is_replaced_unless_an_answer_was_lost(proxy):
    proxy.faults = ["", "forget sessions", "", "hang up", "forget sessions"]
    async with Client(proxy.url) as dwcp:
        await dwcp.keys.add("jobs/n", 1)
        await dwcp.keys.add("jobs/n", 1)

        assert await refusal(dwcp.keys.add("jobs/n", 1)) == ("SessionExpired", True)
        assert (await dwcp.keys.add("jobs/n", 1)).value == 4


@pytest.mark.long
async def test_keys_are_shared_by_tasks_compared_and_expire(nodes):
    async with Client(nodes[1].url) as dwcp:
        sums = await asyncio.gather(*(dwcp.keys.add("jobs/n", 1) for _ in range(10)))
        assert sorted(key.value for key in sums) == list(range(1, 11))
        assert await refusal(dwcp.keys.put("jobs/n", 0, expected=0)) == ("Conflict", False)
        await dwcp.keys.put("jobs/n", 0, expected=max(sums).version, ttl_s=0.0001)
        await asyncio.sleep(2)
        assert await dwcp.keys.get("jobs/n") == KeyValue(None, 0)


async def lead(dwcp, **options):
    async with dwcp.keys.lock("scheduler", holder="b", **options) as lock:
        return lock.fence


@pytest.mark.long
async def test_a_leader_outlasts_a_silent_node_and_hands_over(proxy, nodes):
    async with Client([proxy.url, nodes[1].url]) as first, Client(nodes[1].url) as second:
        async with first.keys.lock("scheduler", holder="a", ttl_s=6) as lock:
            proxy.is_silent = True
            assert await refusal(lead(second, wait_s=30)) == ("Conflict", False)
            assert await second.keys.leader("scheduler") == Leader("a", lock.fence)
            assert not lock.lost.is_set()
        assert await second.keys.leader("scheduler") is None
        assert await lead(second, wait_s=0) > lock.fence


@pytest.mark.long_except("2")
@pytest.mark.parametrize("ttl_s", [2, 10])
async def test_a_lock_outlasts_a_silent_node(proxy, nodes, ttl_s):
    urls = f"{proxy.url},{nodes[1].url}"
    async with Client(urls) as dwcp, dwcp.keys.lock("service", ttl_s=ttl_s) as lock:
        proxy.is_silent = True
        await asyncio.sleep(2 * ttl_s)
        assert not lock.lost.is_set()


@pytest.mark.long
@pytest.mark.parametrize("load", ["standbys", "stuck calls"])
async def test_other_calls_leave_connections_for_renewals(proxy, nodes, load):
    url = nodes[0].url if load == "standbys" else proxy.url
    async with Client(url) as dwcp, dwcp.keys.lock("scheduler", ttl_s=3) as lock:
        calls = [lead(dwcp) if load == "standbys" else dwcp.keys.get("stuck/n") for _ in range(110)]
        tasks = [asyncio.create_task(call) for call in calls]
        await asyncio.sleep(4)
        assert not lock.lost.is_set()
        if load == "standbys":
            await asyncio.wait_for(dwcp.keys.put("jobs/n", 1), 2)
        assert all(task.cancel() for task in tasks)
        await asyncio.wait(tasks)


async def test_a_leader_that_is_cut_off_is_told_before_its_successor_leads(proxy, nodes):
    async with (
        Client(proxy.url) as first,
        Client(nodes[1].url) as second,
        first.keys.lock("scheduler", ttl_s=9) as lock,
    ):
        proxy.is_silent = True
        successor = asyncio.create_task(lead(second))
        await asyncio.wait_for(lock.lost.wait(), 60)
        lost_s = time.monotonic()

        assert await successor > lock.fence
        assert time.monotonic() - lost_s > 2.9


@pytest.mark.parametrize("fault", ["hang up", "bad gateway"])
async def test_a_read_is_retried_at_a_single_address(proxy, fault):
    proxy.read_faults = [fault] * 3
    async with Client(proxy.url) as dwcp:
        assert await dwcp.get("vm") is None


@pytest.mark.long
async def test_a_lock_outlasts_a_silent_node_behind_a_proxy(proxy):
    async with Client(proxy.url) as dwcp, dwcp.keys.lock("jobs/n") as lock:
        proxy.faults = ["stall"]
        await asyncio.sleep(40)

        assert (proxy.faults, lock.lost.is_set()) == ([], False)


@pytest.mark.long
async def test_a_node_slows_the_retries_of_a_crowd_but_not_of_one_client():
    async def refuse(_):
        attempts.append(time.monotonic())
        return json_error(503, "PartitionNotHeld", "")

    attempts, app = [], web.Application()
    app.router.add_post("/state", refuse)
    dispatcher_of(app)
    async with TestServer(app) as server, Client(str(server.make_url("")), retry_s=10) as dwcp:
        await refusal(dwcp.put("a", {}))
        alone = len(attempts)
        await asyncio.gather(*(refusal(dwcp.put("a", {})) for _ in range(90)))

    assert attempts[1] - attempts[0] < 0.1
    assert len(attempts) < 90 * alone / 2
