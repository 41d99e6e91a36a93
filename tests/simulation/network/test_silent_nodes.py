"""`dwcp_client` leaves a silent node within seconds, stays with a slow one, and keeps its locks."""

import asyncio
import contextlib
import itertools
import json
import time
from unittest import mock

import pytest
from aiohttp import web
from dwcp_client import Client, DwcpError

from dwcp.client.http import get_lines
from schemas.errors import NodeError
from streams.state.live.source import PublishersReport
from tests.harness.simulated.nodes.kafka import Outage
from tests.harness.web_node import ON, added_middleware, one_region

AIM_S = 11  # the group's session timeout, and 5 s
CURRENT_S = 5.1
SETTINGS = {"consensus": ON, "state": {"partition_count": 2}}


@pytest.fixture
async def region():
    """Two nodes, which note their `requests`, and delay all but probes by `delay_s`."""

    @web.middleware
    async def observe(request, handler):
        if "Dwcp-Progress" in request.headers:
            region.requests.append((request.url.host, request.path))
            await asyncio.sleep(0 if request.path == "/ready" else region.delay_s)
        return await handler(request)

    with added_middleware(observe):
        async with one_region(shares=[(0,), (1,)], **SETTINGS) as region:
            region.requests, region.delay_s = [], 0
            await region.elected()
            region.group.place({})
            await asyncio.sleep(2)
            await region.settled()
            yield region


@pytest.fixture
async def dwcp(region):
    async with region.client() as client:
        yield client


@contextlib.asynccontextmanager
async def following(dwcp):
    """Give the list of tables that a live query has yielded."""

    async def collect():
        while True:
            yielded.append(await anext(tables))

    tables = dwcp.follow()
    yielded = [await anext(tables)]
    async with asyncio.TaskGroup() as tasks:
        collecting = tasks.create_task(collect())
        yield yielded
        collecting.cancel()


def entity_of(node):
    names = (f"vm-{number}" for number in itertools.count())
    return next(name for name in names if node.region.partition_of(name) in node.manager.assigned)


async def take(dwcp, name, **options):
    async with dwcp.keys.lock(name, **options) as lock:
        return lock.fence


async def listed(lines):
    return [line async for line in lines]


@pytest.mark.long_except("kill-sibling")
@pytest.mark.parametrize("slot", [0, 1], ids=["asked node", "sibling"])
@pytest.mark.parametrize("fault", ["pause", "unplug", "kill"])
async def test_no_call_waits_long_for_a_lost_node(region, dwcp, fault, slot):
    victim = region.nodes[slot]
    entity = entity_of(victim)
    await dwcp.add(entity, {"/n": 1})
    held = await dwcp.keys.put("locks/next", "")
    async with following(dwcp) as (table, *_), dwcp.keys.lock("kept") as lock:
        standby = asyncio.create_task(take(dwcp, "next"))
        await asyncio.sleep(3)
        getattr(victim, fault)()
        async with asyncio.timeout(AIM_S):
            calls = asyncio.gather(
                dwcp.add(entity, {"/n": 1}),
                dwcp.get(entity),
                listed(dwcp.query()),
                dwcp.keys.put("locks/next", None, expected=held.version),
                standby,
            )
            await asyncio.sleep(CURRENT_S)
            assert not table.is_current
            await calls
            await region.world.until(
                lambda: table.is_current and table[entity].document == {"n": 2}, AIM_S, "table"
            )
        await asyncio.sleep(10)
        assert not lock.lost.is_set()


async def test_a_live_query_leaves_a_node_that_has_lost_kafka(region, dwcp):
    async with following(dwcp) as (table, *_):
        region.node.reaches_kafka = False
        await asyncio.sleep(CURRENT_S)
        assert not table.is_current
        await region.world.until(lambda: table.is_current, AIM_S - CURRENT_S, "current table")


@pytest.mark.long
async def test_a_live_query_waits_for_kafka_on_one_connection_and_yields_nothing(region, dwcp):
    async with following(dwcp) as yielded:
        for _ in range(80):
            assert yielded[0].is_current
            await asyncio.sleep(0.25)
        region.kafka.outage = Outage.SILENT
        await asyncio.sleep(CURRENT_S)
        for _ in range(12):
            assert not yielded[0].is_current
            await asyncio.sleep(1)
        region.kafka.outage = None
        await region.world.until(lambda: yielded[0].is_current, AIM_S, "current table")

    assert (len(yielded), len(region.requests), yielded[0].is_current) == (1, 1, False)


async def test_a_new_live_query_soon_notices_that_publishers_are_back(region, dwcp):
    source = region.node.routes.resumable._source
    async with contextlib.aclosing(dwcp.follow()) as tables:
        with mock.patch.object(source, "ask_publishers", return_value=PublishersReport()):
            first_table = asyncio.ensure_future(anext(tables))
            await asyncio.sleep(2.3)

        assert (await asyncio.wait_for(first_table, 1)).is_current


@pytest.mark.long
async def test_confirmations_that_waited_for_a_slow_reader_do_not_count(dwcp):
    async with contextlib.aclosing(dwcp.follow()) as tables:
        await anext(tables)
        await asyncio.sleep(3)
        await dwcp.put("vm", {})
        await asyncio.sleep(10)

        assert not (await anext(tables)).is_current


async def test_a_plain_reader_gets_no_confirmations(region, dwcp):
    progress = []
    async with region.node.client.get("/watch?from=now") as raw:
        with pytest.raises(TimeoutError):
            await asyncio.wait_for(listed(dwcp.watch(start="now", on_progress=progress.append)), 35)
        lines = map(json.loads, raw.content.read_nowait().splitlines())

        assert [line["caught_up"] for line in lines] == [False, True, True, True]
        assert [line.caught_up for line in progress] == [False, True, True, True]


@pytest.mark.long_except("params0-0")
@pytest.mark.parametrize(("params", "slot"), [({}, 0), ({}, 1), ({"from": "now"}, 0)])
async def test_the_watch_of_a_command_ends_when_it_is_blind(region, params, slot):
    watch = asyncio.create_task(listed(get_lines(region.node.url, "/watch", params)))
    await asyncio.sleep(10)
    assert not watch.done()
    region.nodes[slot].pause()

    with pytest.raises(NodeError):
        await asyncio.wait_for(watch, AIM_S)


@pytest.mark.long
async def test_a_slow_node_keeps_its_requests_which_share_probes(region, dwcp):
    region.delay_s = 9
    await asyncio.gather(*(dwcp.get("vm") for _ in range(20)))

    assert {host for host, _ in region.requests} == {region.node.address}
    assert len(region.requests) <= 23


async def test_a_write_without_a_key_is_not_resent(region, dwcp):
    region.node.pause()
    with pytest.raises(DwcpError) as caught:
        await asyncio.wait_for(dwcp.release("grant"), AIM_S)

    assert caught.value.is_outcome_unknown
    assert {path for _, path in region.requests} == {"/ready"}


async def test_a_write_that_got_no_connection_goes_to_the_next_node(region, dwcp):
    region.node.unplug()
    with contextlib.suppress(DwcpError):
        await dwcp.release("grant")

    assert (region.nodes[1].address, "/federation/release") in region.requests


async def test_a_silent_node_is_avoided_until_it_answers(region, dwcp):
    first, second = region.nodes
    first.pause()
    with pytest.raises(TimeoutError):
        await asyncio.wait_for(dwcp.health(), 1)
    assert (await asyncio.wait_for(dwcp.health(), 1)).node == second.name
    first.resume()
    second.kill()

    assert (await asyncio.wait_for(dwcp.health(), 1)).node == first.name


@pytest.mark.long
async def test_leases_outlast_17_s_without_kafka_and_ask_no_more_often(region, dwcp):
    async with contextlib.AsyncExitStack() as stack:
        locks = []
        for number in range(20):
            locks.append(await stack.enter_async_context(dwcp.keys.lock(f"host-{number}")))
            await asyncio.sleep(0.26)
        region.requests.clear()
        region.kafka.outage = Outage.SILENT
        await asyncio.sleep(17)
        assert len(region.requests) <= 4 * len(locks)
        region.kafka.outage = None
        await asyncio.sleep(10)

        assert not [lock.key for lock in locks if lock.lost.is_set()]


async def test_a_lost_lock_is_released_only_once_its_holder_has_left(region, dwcp):
    async with dwcp.keys.lock("a") as lock:
        region.kafka.outage = Outage.SILENT
        await asyncio.wait_for(lock.lost.wait(), 20.01)
        region.kafka.outage = None
        await asyncio.sleep(5)
        assert (await dwcp.keys.leader("a")).fence == lock.fence

    assert await dwcp.keys.leader("a") is None


async def test_a_lock_that_is_left_in_an_outage_is_released_after_it(region):
    async with Client(region.urls, retry_s=10) as dwcp:
        async with dwcp.keys.lock("a") as lock:
            region.kafka.outage = Outage.SILENT
            await lock.lost.wait()
            lost_s = time.monotonic()
        assert time.monotonic() - lost_s < 1.1
        await asyncio.sleep(20)
        region.kafka.outage = None

        assert await take(dwcp, "a", wait_s=5) > lock.fence


@pytest.mark.long
@pytest.mark.parametrize("slot", [0, 1], ids=["asked node", "sibling"])
async def test_a_service_log_goes_on_without_a_silent_node(region, dwcp, slot):
    await region.restart(mirror=ON)
    await dwcp.append_log("raft", [(1, 1, b"a")])
    async with contextlib.aclosing(dwcp.follow_log("raft", 2)) as entries:
        waiting = asyncio.ensure_future(anext(entries))
        await asyncio.sleep(1)
        region.nodes[slot].pause()
        async with asyncio.timeout(AIM_S):
            await dwcp.append_log("raft", [(1, 2, b"b")])

            assert await waiting == (1, 2, b"b")


@pytest.fixture
async def balanced(region, monkeypatch):
    """A client with one address, whose connections go to the first node that is plugged in."""
    loop = asyncio.get_running_loop()
    connect, address = loop.sock_connect, f"{region.subnet}.200"

    async def route(socket, place):
        if place[0] == address:
            place = (next(node.address for node in region.nodes if not node.is_unplugged), place[1])
        await connect(socket, place)

    monkeypatch.setattr(loop, "sock_connect", route)
    async with Client(f"http://{address}:6066", retry_s=8) as client:
        yield client


@pytest.mark.long
async def test_a_lease_outlasts_idle_connections_to_a_silent_node(region, balanced):
    async with balanced.keys.lock("kept") as lock:
        await asyncio.gather(*(balanced.keys.get("locks/kept") for _ in range(8)))
        region.node.unplug()
        await asyncio.sleep(22)

        assert not lock.lost.is_set()


@pytest.mark.long
async def test_calls_leave_a_silent_node_behind_a_balancer(region, balanced):
    await asyncio.gather(*(balanced.add("vm", {"/n": 1}) for _ in range(8)))
    await balanced.keys.add("jobs/n", 1)
    region.node.unplug()
    async with asyncio.timeout(AIM_S):
        _, _, key = await asyncio.gather(
            balanced.add("vm", {"/n": 1}), balanced.get("vm"), balanced.keys.add("jobs/n", 1)
        )

    assert ((await balanced.get("vm")).document, key.value) == ({"n": 9}, 2)


@pytest.mark.long
async def test_a_slow_node_at_the_only_address_still_gets_the_whole_timeout(balanced):
    await balanced.put("vm", {})

    async def slowly(_forwarder, attempt, *, is_forwarded):
        if not is_forwarded:
            await asyncio.sleep(25)
        return await attempt()

    with mock.patch("streams.web.server.forwarding.Forwarder.at_owner", slowly):
        await asyncio.gather(balanced.get("vm"), balanced.add("vm", {"/n": 1}))

    assert (await balanced.get("vm")).document == {"n": 1}


async def test_a_lock_is_released_although_its_holder_is_cancelled_on_leaving(region, dwcp):
    with pytest.raises(TimeoutError):
        async with asyncio.timeout(2), dwcp.keys.lock("a") as lock:
            region.node.unplug()

    assert await take(dwcp, "a", wait_s=AIM_S) > lock.fence
