"""Keys and locks over HTTP: two nodes of a region, and a client."""

import asyncio
from typing import Any

import pytest
from dwcp_client import DwcpError, KeyValue

from connectors.embedded.host import LOOPBACK, free_port
from streams import topics
from tests.harness.client_keys import client_keys
from tests.harness.waiting import pause_s, until
from tests.harness.web_node import ON, WebNode, encrypted, one_node


def lose_log(nodes):
    nodes[0].region.cluster.leaderless.add((topics.LOG, 0))


async def test_any_node_answers_and_the_leader_decides(nodes: list[WebNode]) -> None:
    async with client_keys(nodes[0].url) as ours, client_keys(nodes[1].url) as theirs:
        put = await theirs.put("jobs/a", {"n": 1}, expected=0)

        assert await ours.get("jobs/a") == put == KeyValue({"n": 1}, put.version)
        assert (await ours.add("jobs/count", 2)).value == 2
        assert (await theirs.add("jobs/count", -5)).value == -3
        with pytest.raises(DwcpError) as refused:
            await theirs.put("jobs/a", 2, expected=0)
        assert refused.value.details["version"] == put.version
        with pytest.raises(DwcpError, match="whole number"):
            await ours.add("jobs/a", 1)
        assert await ours.put("jobs/a", None) == await theirs.get("jobs/a") == KeyValue(None, 0)


async def test_a_sequence_without_a_session_gets_a_warning(nodes):
    _, opened = await nodes[0].post("/sessions/jobs", {})
    for sequence, node in enumerate(nodes, 1):
        for fields, status in [({}, 200), ({"session": 0}, 200), ({"expected": 0}, 409)]:
            answer = await node.post("/kv/jobs/count", {"add": 1, "sequence": 1} | fields)
            assert answer[0] == status
            assert "POST /sessions/" in answer[1]["warnings"][0]
        for fields in ({}, opened | {"sequence": sequence}):
            assert "warnings" not in (await node.post("/kv/jobs/count", {"add": 1} | fields))[1]

    assert (await nodes[0].read("/kv/jobs/count"))["value"] == 8


async def test_no_value_of_an_encrypted_key_space_gets_into_the_log(tmp_path) -> None:
    async with (
        one_node(consensus=ON, **encrypted(tmp_path, "patients")) as node,
        client_keys(node.url) as keys,
    ):
        for write in (keys.put("patients/17", "ill"), keys.add("patients/17", 1)):
            with pytest.raises(DwcpError, match=r"set consensus\.scopes\.patients to global"):
                await write
        assert await keys.put("patients/17", None) == KeyValue(None, 0)


@pytest.mark.parametrize("prefix", ["", "jo", "jobs/", "jobs/a", "jobs/a b&", "jobs/z", "/"])
async def test_keys_are_listed_by_prefix(nodes: list[WebNode], prefix: str, monkeypatch) -> None:
    monkeypatch.setattr("streams.consensus.io.key_lists.PAGE_CHARS_MAX", 100)
    names = ["job/x", "jobs/a", "jobs/a b&c=+%2F", "jobs/a/../b", "jobs/ä", "other/a"]
    async with client_keys(nodes[0].url) as leader, client_keys(nodes[1].url) as follower:
        written = [(name, await follower.put(name, [name])) for name in names]
        for keys in (leader, follower):
            listed = [pair async for pair in keys.scan(prefix)]

            assert listed == [pair for pair in written if pair[0].startswith(prefix)]


@pytest.mark.parametrize(
    ("query", "status"),
    [("limit=0", 400), ("limit=1001", 400), ("prefix=shared/", 400), ("prefix=host/", 503)],
)
async def test_a_list_that_cannot_be_given_is_refused(nodes, query: str, status: int) -> None:
    assert (await nodes[1].get(f"/kv?{query}"))[0] == status


async def test_a_client_goes_on_with_another_node(nodes: list[WebNode]) -> None:
    gone = f"http://{LOOPBACK}:{free_port()}"
    async with client_keys(f"{gone},{nodes[0].url}, {nodes[1].url}") as keys:
        assert (await keys.add("jobs/a", 1)).value == 1
        await nodes[0].stop()
        assert (await keys.add("jobs/a", 1)).value == 2


async def test_a_busy_leader_hands_the_keys_over_before_it_leaves_its_group(nodes):
    leader, follower = nodes
    leader.region.kafka.delay_s = lambda: 0.01  # so that an entry is always on its way
    counts, leaders_at_leaving = [], []

    async def note_leader(call):
        if call.name == "group.leave" and not call.is_done:
            leaders_at_leaving.extend(node for node in nodes if node.agent.is_leader)

    async def count_until_stopped():
        while leader.is_running:
            async with asyncio.timeout(1):
                status, answer = await follower.post("/kv/jobs/count", {"add": 1})
            assert status == 200, answer
            counts.append(answer["value"])

    async with asyncio.TaskGroup() as clients:
        for _ in range(4):
            clients.create_task(count_until_stopped())
        await pause_s(1)
        leader.on_call = note_leader
        await leader.stop()

    assert leaders_at_leaving == [follower]
    assert sorted(counts) == list(range(1, len(counts) + 1))


async def test_a_leader_that_has_resigned_leads_again_if_no_other_node_does(nodes):
    leader, follower = nodes
    follower.kill()
    await leader.agent.resign()

    assert (await leader.post("/kv/jobs/count", {"add": 1}))[0] == 200
    term = leader.agent.to_json()["term"]
    await pause_s(10)
    assert (leader.agent.is_leader, leader.agent.to_json()["term"]) == (True, term)


async def test_what_cannot_be_promised_is_refused_or_says_its_age(nodes: list[WebNode]) -> None:
    async with client_keys(nodes[1].url) as keys:
        await keys.put("jobs/a", 1)
    lose_log(nodes)
    await pause_s(3)  # the leader's lease
    status, body = await nodes[1].get("/kv/jobs/a")
    _, stale = await nodes[1].get("/kv/jobs/a?stale=true")

    assert (status, body["error"]["reason"]) == (503, "Unavailable")
    assert stale["value"] == 1
    assert stale["age_s"] > 0
    assert (await nodes[0].get("/kv/host/a"))[0] == 503


async def test_one_holder_at_a_time_with_a_growing_fence(nodes: list[WebNode]) -> None:
    async with client_keys(nodes[0].url) as first, client_keys(nodes[1].url) as second:
        async with first.lock("scheduler", holder="first") as held:
            with pytest.raises(DwcpError, match="'first'"):
                async with second.lock("scheduler", wait_s=0.1):
                    pass
            (shown,) = (await nodes[1].get("/consensus"))[1]["groups"]
            waiting = asyncio.create_task(fence_of(second))
        assert await waiting > held.fence

    assert shown["leader"].startswith(f"{nodes[0].name}/")
    assert [(lock["name"], lock["fence"]) for lock in shown["locks"]] == [
        ("locks/scheduler", held.fence)
    ]


async def fence_of(keys) -> int:
    async with keys.lock("scheduler") as held:
        return held.fence


async def test_who_waited_longer_than_the_lease_lasts_holds_the_lock_as_long(
    nodes: list[WebNode],
) -> None:
    async with client_keys(nodes[0].url) as first, client_keys(nodes[1].url) as second:

        async def hold() -> bool:
            async with second.lock("scheduler", ttl_s=1) as held:
                await pause_s(1.5)
                return held.lost.is_set()

        async with first.lock("scheduler"):
            waiting = asyncio.create_task(hold())
            await pause_s(1.5)
        assert not await waiting


async def test_a_forgotten_session_is_opened_anew(nodes: list[WebNode]) -> None:
    async with client_keys(nodes[0].url) as keys:
        await keys.add("jobs/a", 1)
        nodes[0].agent._group.machine.sessions.clear()

        assert (await keys.add("jobs/a", 1)).value == 2


async def test_a_holder_learns_that_its_lock_is_lost(nodes: list[WebNode]) -> None:
    async with client_keys(nodes[0].url) as keys, keys.lock("scheduler", ttl_s=1) as held:
        lose_log(nodes)
        async with asyncio.timeout(5):
            await held.lost.wait()


async def test_global_keys_converge_and_promise_no_more(nodes: list[WebNode]) -> None:
    lose_log(nodes)
    async with client_keys(nodes[0].url) as keys:
        await keys.put("shared/a", [1])

        async def is_there() -> bool:
            return await keys.get("shared/a") == KeyValue([1], 0)

        await until(is_there, 10, "the fold")
        with pytest.raises(DwcpError, match="make it regional"):
            await keys.put("shared/a", 2, expected=7)
        await keys.put("shared/a", None)


@pytest.mark.parametrize(
    "body",
    [
        [],
        {},
        {"value": 1, "add": 1},
        {"value": 1, "ttl_ms": -1},
        {"value": 1, "expected": 1 << 80},
        {"value": "\ud800"},
        {"add": 0.5},
        {"add": 1 << 60},
        {"unknown": 1},
    ],
)
async def test_a_wrong_body_is_explained(leader: WebNode, body: Any) -> None:
    status, answer = await leader.post("/kv/jobs/a", body)

    assert (status, answer["error"]["reason"]) == (400, "InvalidChange")


async def test_a_flag_means_what_it_says_and_a_slip_lists_nothing(leader: WebNode) -> None:
    for flag in ("True", "1", "yes&wait_s=None"):
        assert "age_s" in (await leader.get(f"/kv/jobs/a?stale={flag}"))[1]
    for query, status in {"prefx=a/": 400, "Prefix=a/": 400, "prefx=": 200, "_=1": 200}.items():
        assert (await leader.get(f"/kv?{query}"))[0] == status


async def test_a_leaders_error_reaches_the_client_unchanged(nodes: list[WebNode]) -> None:
    nodes[0].module("consensus").keys._encrypted = lambda: {"jobs"}
    direct, forwarded = [await node.post("/kv/jobs/a", {"value": 1}) for node in nodes]

    assert (forwarded[0], forwarded) == (400, direct)


@pytest.mark.long
async def test_a_global_key_that_is_not_stored_is_not_acknowledged(nodes: list[WebNode]) -> None:
    nodes[0].region.cluster.leaderless.add((topics.STATE, 0))

    assert [(await node.post("/kv/shared/a", {"value": 1}))[0] for node in nodes] == [503, 503]
