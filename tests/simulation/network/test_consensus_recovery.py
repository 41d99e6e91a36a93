"""A session or version of one consensus log means nothing in another."""

import asyncio
from unittest.mock import patch

import pytest
from dwcp_client import Client, DwcpError

from connectors.memory import MemoryLog
from streams import topics
from streams.consensus.group import Entry
from streams.consensus.io import raft
from streams.consensus.io.topic import TopicLog, prepare_topics
from streams.consensus.machine import Command
from streams.consensus.scopes import Scope
from tests.harness.memory_region import new_cluster
from tests.harness.web_node import ON, web_world

LOCK = "jobs/lock"
MOVES = [(Scope.REGIONAL, Scope.LOCAL), (Scope.LOCAL, Scope.REGIONAL)]


class LocalLog(TopicLog):
    """Stands in for Raft, which needs real sockets."""

    async def follow_password(self, _):
        await asyncio.Event().wait()

    async def close(self):
        pass


class RestartedNode:
    """Has a regional and a local group, and keeps its address."""

    def __init__(self, region):
        self.region = region
        (self.url,) = region.urls
        self.logs = {}
        local = {"listen": "127.0.0.1:1", "password": {"env": "PATH"}}  # any text will do
        region.configure(consensus=ON | {"local": local}, state={"partition_count": 1})

    async def replace_logs(self, *, by_older_release=False):
        await self.region.stop()
        for topic in (topics.LOG, topics.LOG_SNAPSHOTS) if self.logs else ():
            self.region.cluster.delete(topic)
        for scope, log_class, kafka in (
            (Scope.REGIONAL, TopicLog, self.region.open_log()),
            (Scope.LOCAL, LocalLog, MemoryLog(new_cluster())),
        ):
            await prepare_topics(kafka, 1, 1)
            self.logs[scope] = log_class(kafka, 0)
            if by_older_release:
                await self.logs[scope].append(Entry(1, 1, "old/a", "", 0, ()).to_bytes())

    async def restart(self, jobs=Scope.REGIONAL):
        with patch.object(raft, "RaftLog", return_value=self.logs[Scope.LOCAL]):
            return await self.region.restart(consensus={"scopes": {"jobs": jobs}})


@pytest.fixture(params=[False, True], ids=["new logs", "logs of an older release"])
async def server(request):
    async with web_world(["eu-west"]) as world:
        server = RestartedNode(world["eu-west"])
        await server.replace_logs(by_older_release=request.param)
        yield server


@pytest.fixture
async def clients(server):
    async with Client(server.url) as first, Client(server.url) as second:
        yield first.keys, second.keys


async def take(keys):
    return (await keys.put(LOCK, "holder", expected=0, ttl_s=60)).version


async def assert_conflict(call):
    with pytest.raises(DwcpError) as refused:
        await call
    assert refused.value.reason == "Conflict"


async def test_a_session_of_a_lost_log_does_not_get_the_answer_of_another(server, clients):
    first, second = clients
    await server.restart()
    await first.put("jobs/a", 1)
    await server.replace_logs()
    await server.restart()
    await second.put("jobs/a", 1)
    await take(second)

    await assert_conflict(take(first))


async def test_a_holder_of_a_lost_log_cannot_renew_or_release_the_next_lock(server, clients):
    first, second = clients
    await server.restart()
    old_fence = await take(first)
    await server.replace_logs()
    await server.restart()
    new_fence = await take(second)

    await assert_conflict(first.renew(LOCK, old_fence, 60))
    await assert_conflict(first.put(LOCK, None, expected=old_fence))
    assert new_fence > old_fence


@pytest.mark.parametrize(("before", "after"), MOVES)
async def test_a_write_takes_effect_after_a_change_of_scope(server, clients, before, after):
    first, second = clients
    await server.restart(before)
    await first.put("jobs/a", 1)
    await server.restart(after)
    await second.put("jobs/a", 2)
    await second.put("jobs/a", 3)
    await first.put("jobs/a", 4)

    assert (await second.get("jobs/a")).value == 4


@pytest.mark.long_except(
    "logs of an older release-regional-local", "logs of an older release-local-regional"
)
@pytest.mark.parametrize(("before", "after"), MOVES)
async def test_a_lease_outlasts_a_change_of_scope_and_fences_rise(server, clients, before, after):
    first, second = clients
    await server.restart(before)
    old_fence = await take(first)
    await server.restart(after)

    await assert_conflict(take(second))
    await assert_conflict(first.renew(LOCK, old_fence, 60))
    async with second.lock(LOCK, wait_s=70) as moved:
        pass
    await server.restart(before)
    async with first.lock(LOCK, wait_s=5) as moved_back:
        assert old_fence < moved.fence < moved_back.fence


async def test_fences_rise_after_a_move_to_a_group_that_was_full(server, clients, monkeypatch):
    keys, _ = clients
    await server.restart()
    await keys.put("other/large", "x" * 1_000)
    items = (await server.logs[Scope.REGIONAL].replay()).machine.items
    used_chars = sum(len(key) + len(item.value) for key, item in items.items())
    monkeypatch.setattr("streams.consensus.machine.STATE_CHARS_MAX", used_chars)
    await server.restart(Scope.LOCAL)
    async with keys.lock(LOCK) as before:
        await keys.get("other/large")
    await server.restart()
    await keys.put("other/large", None)

    assert await take(keys) > before.fence


async def test_a_client_of_a_formerly_global_key_space_opens_a_session(server, clients):
    keys, _ = clients
    await server.restart(Scope.GLOBAL)
    await keys.put("jobs/a", 1)
    await server.restart()
    await keys.add("jobs/a", 1)

    assert len((await server.logs[Scope.REGIONAL].replay()).machine.sessions) == 1


@pytest.mark.parametrize("limit", [1, 2, 1_000])
async def test_a_list_spans_groups_without_what_a_change_of_scope_left(server, clients, limit):
    keys, _ = clients
    await server.restart()
    await keys.put("jobs/left", 1)
    node = await server.restart(Scope.LOCAL)
    names = ["a/1", "a/2", "a/3", "jobs/1", "jobs/2", "jobs/3", "z/1"]
    written = {name: (await keys.put(name, name)).version for name in names}

    listed, after = [], ""
    while after is not None:
        params = {"limit": limit, "after": after}
        async with node.client.get("/kv", params=params) as response:
            page = await response.json()
        assert 0 < len(page["keys"]) <= limit
        listed += [(key["key"], key["version"]) for key in page["keys"]]
        after = page["next"]

    assert listed == list(written.items())


async def test_other_key_spaces_keep_their_sessions_and_versions(server, clients):
    keys, _ = clients
    await server.restart()
    written = await keys.put("other/a", 1)
    await server.restart(Scope.LOCAL)
    await keys.put("other/a", 2, expected=written.version)

    assert len((await server.logs[Scope.REGIONAL].replay()).machine.sessions) == 1


@pytest.mark.parametrize("server", [True], indirect=True)
async def test_old_and_new_leaders_accept_the_same_sessions(server):
    """An older leader passes a client's numbers to the state machine as they are."""
    log = server.logs[Scope.REGIONAL]
    commands = (Command("open"), Command("add", "jobs/n", "1", session=1, sequence=1))
    await log.append(Entry(1, 2, "old/a", "", 0, commands).to_bytes())
    node = await server.restart()

    async def post(path, **body):
        async with node.client.post(path, json=body) as response:
            return await response.json()

    repeated = await post("/kv/jobs/n", add=1, session=1, sequence=1)
    opened = await post("/sessions/jobs")

    assert (repeated["value"], repeated["version"]) == (1, 2)
    assert opened["session"] in (await log.replay()).machine.sessions
