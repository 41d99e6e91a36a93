"""A fleet's renewals cost no more when the group is slow or has no leader."""

import asyncio
import time
from unittest import mock

import pytest
from dwcp_client import Client

from schemas.consensus_errors import UnavailableError
from streams.consensus.io.leaders import ANSWER_S, FORWARD_S
from streams.consensus.machine import Command
from streams.consensus.member import HEARTBEAT_MS

PATH = "/kv/locks/a"
APPEND_S = 0.01


@pytest.fixture
async def renewal(nodes):
    _, taken = await nodes[0].post(PATH, {"value": "", "ttl_ms": 30_000})
    return {"renew": taken["version"], "ttl_ms": 30_000}


def delay(monkeypatch, owner, method, delay_s):
    async def late(*arguments):
        await asyncio.sleep(delay_s)
        return await original(*arguments)

    original = getattr(owner, method)
    monkeypatch.setattr(owner, method, late)


async def duration_s(work):
    began_s = time.monotonic()
    await work
    return time.monotonic() - began_s


async def test_without_a_leader_a_renewal_waits_for_the_election(nodes, renewal):
    leader, follower = nodes
    leader.kill()
    forwarder = follower.routes.forwarder
    with mock.patch.object(forwarder, "request", wraps=forwarder.request) as request:
        status, _ = await follower.post(PATH, renewal)

    assert (status, request.call_count) == (200, 1)


async def test_a_slow_leader_is_waited_for(nodes, renewal, monkeypatch):
    delay(monkeypatch, nodes[0].agent, "ask", FORWARD_S + 1)

    assert (await nodes[1].post(PATH, renewal))[0] == 200


async def test_a_paused_leader_is_not_waited_for(nodes, renewal, monkeypatch):
    delay(monkeypatch, nodes[0].agent._log, "append", 2 * ANSWER_S)
    delay(monkeypatch, nodes[0].agent, "ask", 2 * ANSWER_S)

    assert await duration_s(nodes[1].post(PATH, renewal)) < FORWARD_S + 0.1


@pytest.mark.long
async def test_renewals_share_entries_and_delay_no_other_command(nodes, renewal, monkeypatch):
    agent = nodes[0].agent
    renew = Command("renew", "locks/a", expected=renewal["renew"], ttl_ms=30_000)
    delay(monkeypatch, agent._log, "append", APPEND_S)
    for _ in range(3):
        assert await duration_s(agent.ask(renew, 5)) < 2.5 * APPEND_S
    first_index, asks = agent.to_json()["index"], []
    for _ in range(1_000):
        asks.append(asyncio.create_task(duration_s(agent.ask(renew, 5))))
        await asyncio.sleep(0.005)

    assert await duration_s(agent.ask(Command("put", "a", "1"), 5)) < 2.5 * APPEND_S
    assert max(await asyncio.gather(*asks)) < HEARTBEAT_MS / 1_000
    assert agent.to_json()["index"] - first_index < 250


@pytest.mark.long
async def test_a_lease_counts_from_the_attempt_that_renewed_it(nodes, monkeypatch):
    async def ask_between_outages(*arguments):
        if time.monotonic() < answered_s[-1] + 17:
            raise UnavailableError("a broker restarts")
        answered_s.append(time.monotonic())
        return await ask(*arguments)

    async with Client(nodes[0].url) as client, client.keys.lock("a", ttl_s=30) as lock:
        ask, answered_s = nodes[0].agent.ask, [time.monotonic()]
        with monkeypatch.context() as patched:
            patched.setattr(nodes[0].agent, "ask", ask_between_outages)
            await asyncio.sleep(60)

        assert not lock.lost.is_set()


async def renew_many(node, renewal):
    """Every third names an old version; return the number of forwarded requests."""
    bodies = [renewal, renewal, renewal | {"renew": 1}] * 30
    forwarder = node.routes.forwarder
    with mock.patch.object(forwarder, "request", wraps=forwarder.request) as request:
        answers = await asyncio.gather(*(node.post(PATH, body) for body in bodies))

    assert [status for status, _ in answers] == [200, 200, 409] * 30
    assert answers == [await node.post(PATH, body) for body in bodies[:3]] * 30
    return request.call_count


@pytest.mark.long_except("30000-2")
@pytest.mark.parametrize(("ttl_ms", "request_count"), [(30_000, 2), (5_000, 90)])
async def test_renewals_of_long_leases_share_a_request(nodes, renewal, ttl_ms, request_count):
    assert await renew_many(nodes[1], renewal | {"ttl_ms": ttl_ms}) == request_count


@pytest.mark.long
async def test_a_leader_that_knows_no_batches_gets_single_renewals(nodes, renewal, monkeypatch):
    monkeypatch.setattr("streams.web.consensus._is_batch", lambda _: False)

    assert await renew_many(nodes[1], renewal) == 91


async def test_batches_outlast_their_leader(nodes, renewal, monkeypatch):
    monkeypatch.setattr("streams.web.leader_calls._BATCH_BYTES_MAX", 1_000)
    nodes[0].kill()

    assert 2 < await renew_many(nodes[1], renewal) < 10
