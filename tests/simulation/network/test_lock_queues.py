"""Waiters get a lock in the order of their arrival, and one that has vanished blocks nobody."""

import asyncio
import contextlib
import time

import aiohttp
import pytest
from dwcp_client import Client, DwcpError

from streams import topics
from streams.consensus.io.lock_turns import ABSENCE_S, FRESH_S, HOLD_S_MAX
from streams.web.server.bounds import WebLimits
from tests.harness import waiting
from tests.harness.memory_region import cancel

PATH = "/kv/locks/a"
TAKE = {"value": "raw", "expected": 0, "ttl_ms": 600_000}
HELD = {"Prefer": "wait=5"}


class Contenders:
    """Tasks that each have a client, and note when they get the lock."""

    def __init__(self, nodes):
        self.nodes, self.turns, self.tasks, self.holders = nodes, [], [], 0

    async def arrive(self, name, *, url=None, rounds=1, work_s=0.01, **options):
        url = url or self.nodes[len(self.tasks) % 2].url
        self.tasks.append(
            self.nodes[0].world.spawn(self._contend(name, url, rounds, work_s, options))
        )
        await asyncio.sleep(0.05)
        return self.tasks[-1]

    async def finished(self):
        async with asyncio.timeout(300):
            await asyncio.gather(*(task for task in self.tasks if not task.cancelled()))
        return self.turns

    async def _contend(self, name, url, rounds, work_s, options):
        async with Client(url) as client:
            for _ in range(rounds):
                async with client.keys.lock("a", **options) as lock:
                    self.turns.append(name)
                    self.holders += 1
                    await asyncio.sleep(work_s)
                    assert (self.holders, lock.lost.is_set()) == (1, False)
                    self.holders -= 1


@pytest.fixture
def contenders(nodes):
    return Contenders(nodes)


@contextlib.asynccontextmanager
async def held(node):
    async with Client(node.url) as client, client.keys.lock("a", ttl_s=600):
        yield


async def test_a_waiter_that_left_while_no_leader_was_known_gets_no_lock(nodes, monkeypatch):
    with monkeypatch.context() as patched:
        patched.setattr(type(nodes[1].agent), "leader_url", "")
        async with aiohttp.ClientSession(timeout=aiohttp.ClientTimeout(2 * FRESH_S)) as http:
            with pytest.raises(TimeoutError):
                await http.post(f"{nodes[1].url}{PATH}?waiter=w", json=TAKE, headers=HELD)
    await waiting.pause_s(HOLD_S_MAX)

    assert (await nodes[0].get(PATH))[1]["version"] == 0


@pytest.mark.long
async def test_workers_take_turns(contenders):
    for name in ("a", "b", "c"):
        await contenders.arrive(name, rounds=9, work_s=0.2)

    assert await contenders.finished() == ["a", "b", "c"] * 9


@pytest.mark.long_except("5-0")
@pytest.mark.parametrize(("count", "held_s"), [(5, 0), (5, 12), (20, 2)])
async def test_the_order_is_that_of_arrival(nodes, contenders, count, held_s, monkeypatch):
    monkeypatch.setattr("streams.consensus.io.region_keys.WAITING_MAX", 12)
    monkeypatch.setattr("streams.consensus.io.lock_turns.HELD_PER_LOCK_MAX", 8)
    async with held(nodes[0]):
        for number in range(count):
            await contenders.arrive(number, ttl_s=2)
        await asyncio.sleep(held_s)

    assert await contenders.finished() == list(range(count))


@pytest.mark.long
async def test_waiters_take_no_place_from_renewals(nodes, contenders):
    async with Client(nodes[0].url) as client, client.keys.lock("a", ttl_s=1) as lock:
        for number in range(WebLimits().writes_max):
            nodes[0].world.spawn(nodes[0].post(f"{PATH}?waiter=w{number}&ticket=1", TAKE, HELD))
        await contenders.arrive("last")
        await asyncio.sleep(2)

        assert not lock.lost.is_set()


@pytest.mark.long
async def test_waiting_writes_nothing_and_a_handoff_is_one_entry(nodes, contenders, monkeypatch):
    log, entries = nodes[0].agent._group, []
    follow = log.follow
    async with held(nodes[0]):
        for number in range(8):
            await contenders.arrive(number, work_s=0.05)
        monkeypatch.setattr(log, "follow", lambda entry: entries.append(entry) or follow(entry))
        await asyncio.sleep(10.3)
    await contenders.finished()

    values = [[command.value for command in entry.commands] for entry in entries if entry.commands]
    assert values == [[None, '""']] * 8 + [[None]]


@pytest.mark.long
async def test_the_order_outlasts_the_leader(nodes, contenders):
    async with held(nodes[1]):
        for number in range(6):
            await contenders.arrive(number, url=f"{nodes[number % 2].url},{nodes[1].url}")
        await asyncio.sleep(2)
        await nodes[0].stop()
    await contenders.arrive("late", url=nodes[1].url)

    assert await contenders.finished() == [*range(6), "late"]


async def test_a_lease_that_runs_out_passes_to_the_first(nodes, contenders):
    await nodes[0].post(PATH, TAKE | {"ttl_ms": 3_000})
    for number in range(3):
        await contenders.arrive(number)

    assert await contenders.finished() == [0, 1, 2]


async def seconds_until_done(contenders):
    began_s = time.monotonic()
    await contenders.finished()
    return time.monotonic() - began_s


@pytest.mark.parametrize("node", [0, 1])
async def test_a_waiter_that_hangs_up_loses_its_place_at_once(nodes, contenders, node):
    async with held(nodes[0]):
        killed = nodes[0].world.spawn(nodes[node].post(f"{PATH}?waiter=killed", TAKE, HELD))
        await asyncio.sleep(0.05)
        await contenders.arrive("next")
        await cancel(killed)
        await asyncio.sleep(0.03)

    assert await seconds_until_done(contenders) < 0.5


@pytest.mark.long
@pytest.mark.parametrize("node", [0, 1])
async def test_silent_waiters_are_skipped_and_never_get_the_lock(nodes, contenders, node):
    async with held(nodes[0]):
        for number in range(1, 11):
            nodes[0].world.spawn(
                nodes[node].post(f"{PATH}?waiter=w{number}&ticket={number}", TAKE, HELD)
            )
        await contenders.arrive("next")
        await asyncio.sleep(FRESH_S)

    assert await seconds_until_done(contenders) < HOLD_S_MAX + ABSENCE_S


@pytest.mark.parametrize("delay_ms", [0, 0.1, 0.2, 0.3, 0.5])
@pytest.mark.parametrize("node", [0, 1])
async def test_a_waiter_cancelled_during_its_grant_frees_the_lock(
    nodes, contenders, node, delay_ms
):
    _, taken = await nodes[0].post(PATH, TAKE)
    cancelled = await contenders.arrive("cancelled", url=nodes[node].url, work_s=0)
    await contenders.arrive("next", work_s=0)
    nodes[0].world.spawn(nodes[0].post(PATH, {"value": None, "expected": taken["version"]}))
    await asyncio.sleep(delay_ms / 1_000)
    await cancel(cancelled)

    assert await seconds_until_done(contenders) < 2
    assert contenders.turns[-1] == "next"


async def test_a_waiter_that_has_given_up_keeps_no_place(nodes):
    async with Client(nodes[1].url) as client:
        async with held(nodes[0]):
            with pytest.raises(DwcpError, match="is held by another client"):
                async with client.keys.lock("a", wait_s=2.5):
                    pass
        async with client.keys.lock("a", wait_s=0) as lock:
            assert lock.fence


@pytest.mark.parametrize("wait_s", [0, 2.5])
async def test_a_wait_that_ends_names_the_holder_and_the_timeout(nodes, wait_s):
    message = f"locks/a is held by 'node 1': gave up after waiting {wait_s} s"
    async with Client(nodes[1].url) as client, client.keys.lock("a", holder="node 1") as lock:
        with pytest.raises(DwcpError) as refused:
            async with client.keys.lock("a", wait_s=wait_s):
                pass

    assert str(refused.value) == message
    assert (refused.value.reason, refused.value.details["version"]) == ("Conflict", lock.fence)


async def test_a_try_that_had_to_wait_for_a_leader_gets_a_free_lock(nodes):
    leaderless = nodes[0].region.cluster.leaderless
    leaderless.add((topics.LOG, 0))
    await nodes[0].stop()
    trying = nodes[1].world.spawn(nodes[1].post(f"{PATH}?waiter=trying&wait_s=0", TAKE))
    await asyncio.sleep(FRESH_S)
    leaderless.clear()

    assert (await trying)[0] == 200


async def test_a_try_overtakes_nobody_but_a_plain_put_may(nodes):
    async with held(nodes[0]):
        _, refusal = await nodes[0].post(f"{PATH}?waiter=polling", TAKE)

    assert (await nodes[1].post(f"{PATH}?waiter=trying&wait_s=0", TAKE))[0] == 409
    assert (await nodes[1].post(PATH, TAKE))[0] == 200
    status, again = await nodes[1].post(f"{PATH}?waiter=polling", TAKE)
    assert (status, again["ticket"]) == (409, refusal["ticket"])


async def test_a_repeat_gets_the_lock_that_its_first_attempt_took(nodes, contenders):
    _, session = await nodes[0].post("/sessions/locks")
    put = TAKE | session | {"sequence": 1}
    _, first = await nodes[0].post(f"{PATH}?waiter=w", put, HELD)
    await contenders.arrive("other")

    assert await nodes[1].post(f"{PATH}?waiter=w", put, HELD) == (200, first)


async def test_waiters_beyond_the_limit_still_get_the_lock(nodes, contenders, monkeypatch):
    monkeypatch.setattr("streams.consensus.lock_queues.WAITERS_MAX", 2)
    async with held(nodes[0]):
        for number in range(5):
            await contenders.arrive(number)

    assert sorted(await contenders.finished()) == list(range(5))


async def test_a_request_without_prefer_is_not_held(nodes):
    timeout = aiohttp.ClientTimeout(total=0.1)
    async with (
        held(nodes[0]),
        nodes[0].client.post(f"{PATH}?waiter=w&ticket=7", json=TAKE, timeout=timeout) as answer,
    ):
        assert (await answer.json())["ticket"] == 7


WRONG_WAITS = [
    ("waiter=", TAKE, "waiter"),
    (f"waiter={'w' * 65}", TAKE, "waiter"),
    ("waiter=w", {"value": 1}, "waiter"),
    ("waiter=w", TAKE | {"value": None}, "waiter"),
    ("waiter=w&ticket=-1", TAKE, "ticket"),
    (f"waiter=w&ticket={1 << 53}", TAKE, "ticket"),
    ("waiter=w&wait_s=nan", TAKE, "wait_s"),
    ("waiter=w&wait_s=soon", TAKE, "wait_s"),
]


async def test_a_wrong_wait_is_explained(nodes):
    for query, body, field in WRONG_WAITS:
        status, answer = await nodes[1].post(f"{PATH}?{query}", body)

        assert (status, answer["error"]["message"].split()[0]) == (400, field)


@pytest.mark.long
async def test_hundreds_watch_keys_and_a_write_answers_only_its_watcher(nodes):
    async def watch(number):
        async with session.get(f"{nodes[1].url}/kv/jobs/{number}?changed_from=0") as answer:
            return await answer.json()

    async with aiohttp.ClientSession(connector=aiohttp.TCPConnector(limit=0)) as session:
        watches = [asyncio.ensure_future(watch(number)) for number in range(200)]
        await asyncio.sleep(1)
        await nodes[0].post("/kv/jobs/199", {"value": 1})
        await asyncio.sleep(0.1)

        assert [task.result().get("value") for task in watches if task.done()] == [1]
        await asyncio.gather(*watches)


@pytest.mark.long
async def test_a_client_that_stands_by_for_many_locks_hands_another_over_at_once(nodes):
    async def take_turns(name):
        for _ in range(5):
            async with client.keys.lock(name):
                await asyncio.sleep(0.01)

    async with Client(nodes[0].url) as client, contextlib.AsyncExitStack() as stack:
        for number in range(70):
            await nodes[0].post(f"/kv/locks/{number}", TAKE)
            stack.push_async_callback(cancel, asyncio.create_task(take_turns(str(number))))
        await asyncio.sleep(0.5)
        began_s = time.monotonic()

        await asyncio.gather(*(take_turns("shared") for _ in range(3)))

        assert time.monotonic() - began_s < 0.5
