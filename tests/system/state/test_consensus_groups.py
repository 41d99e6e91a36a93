"""What a group promises, on every log that it can run on: memory, Kafka, Raft."""

import asyncio
import contextlib
import itertools
import socket
from collections.abc import AsyncIterator
from pathlib import Path

import psutil
import pytest

from connectors.embedded.host import LOOPBACK, free_port
from connectors.kafka.log import KafkaLog
from connectors.log import Log
from connectors.memory import MemoryCluster, MemoryLog
from schemas.errors import OutcomeUnknownError
from streams.consensus import agent as shell
from streams.consensus.agent import GroupAgent
from streams.consensus.io.raft import RaftLog
from streams.consensus.io.topic import TopicLog
from streams.consensus.log import GroupLog
from streams.consensus.machine import Answer, Command
from streams.topics import log_specs
from tests.harness.memory_region import (
    wall_ms,
)
from tests.harness.regions import new_broker, running
from tests.harness.waiting import pause_s, until

ANSWER_S = 60.0
GROUPS = 16
_groups = itertools.count()


class Nodes:
    """Three nodes of one group; one may stop and start again."""

    def __init__(self, logs: list[GroupLog]) -> None:
        self.logs = logs
        self.agents: dict[int, GroupAgent] = {}
        self._tasks: dict[int, asyncio.Task[None]] = {}

    def start(self, number: int) -> None:
        agent = GroupAgent("test", self.logs[number], f"node-{number}", "")
        self.agents[number] = agent
        self._tasks[number] = asyncio.create_task(agent.run())

    async def stop(self, number: int) -> None:
        del self.agents[number]
        task = self._tasks.pop(number)
        task.cancel()
        await asyncio.wait([task])

    async def stop_all(self) -> None:
        for number in list(self.agents):
            await self.stop(number)

    def leader(self) -> int | None:
        return next((n for n, agent in self.agents.items() if agent.is_leader), None)

    async def ask(self, operation: str, key: str, value: str | None = None, **more: int) -> Answer:
        """Ask whoever leads, until there is an answer."""
        answers: list[Answer] = []

        async def is_answered() -> bool:
            number = self.leader()
            if number is not None:
                command = Command(operation, key, value, **more)
                answer = await self.agents[number].ask(command, ANSWER_S)
                answers.extend([] if answer is None else [answer])
            return bool(answers)

        await until(is_answered, 2 * ANSWER_S, f"an answer to {operation} {key}")
        return answers[0]


@contextlib.asynccontextmanager
async def on_topic(log: Log, group: int) -> AsyncIterator[list[GroupLog]]:
    await log.create_topics(log_specs(GROUPS, 1))
    yield [TopicLog(log, group) for _ in range(3)]
    await log.close()


@contextlib.asynccontextmanager
async def on_raft(folder: Path) -> AsyncIterator[list[GroupLog]]:
    addresses = [f"{LOOPBACK}:{free_port()}" for _ in range(3)]
    logs = [
        RaftLog(own, [one for one in addresses if one != own], folder / str(n), "secret")
        for n, own in enumerate(addresses)
    ]
    yield list(logs)
    await asyncio.gather(*(log.close() for log in logs))


@pytest.fixture(scope="module")
def own_broker(tmp_path_factory):
    """Run a broker of our own: nodes of other tests make `dwcp.log` with one partition."""
    with running(new_broker(tmp_path_factory.mktemp("groups"))) as broker:
        yield broker


@pytest.fixture(params=["memory", "kafka", "raft"])
def place(request: pytest.FixtureRequest) -> str:
    """Where Kafka is, or what stands for it."""
    if request.param != "kafka":
        return str(request.param)
    return str(request.getfixturevalue("own_broker").bootstrap)


@pytest.fixture
async def nodes(place: str, tmp_path: Path) -> AsyncIterator[Nodes]:
    """Three nodes on a log of their own."""
    if place == "raft":
        logs = on_raft(tmp_path)
    elif place != "memory":
        logs = on_topic(KafkaLog({"bootstrap_servers": place}), next(_groups))
    else:
        logs = on_topic(MemoryLog(MemoryCluster(wall_ms)), 0)
    async with logs as opened:
        made = Nodes(opened)
        for number in range(3):
            made.start(number)
        yield made
        await made.stop_all()


async def test_keys_are_written_on_condition_and_counted(nodes: Nodes) -> None:
    put = await nodes.ask("put", "a", "1", expected=0)

    assert await nodes.ask("get", "a") == Answer("", put.version, "1")
    assert await nodes.ask("put", "a", "9", expected=0) == Answer("Conflict", put.version)
    assert (await nodes.ask("add", "a", "41")).value == "42"
    assert await nodes.ask("put", "a", None) == Answer()
    assert await nodes.ask("get", "a") == Answer()


async def test_a_command_that_is_sent_again_changes_nothing(nodes: Nodes) -> None:
    session = (await nodes.ask("open", "")).version
    first = await nodes.ask("add", "a", "1", session=session, sequence=1)

    assert await nodes.ask("add", "a", "1", session=session, sequence=1) == first
    assert (await nodes.ask("add", "a", "1", session=session, sequence=2)).value == "2"
    assert (await nodes.ask("add", "a", "1", session=session, sequence=1)).refusal


async def test_a_wiped_raft_log_refuses_earlier_sessions_and_fences(tmp_path: Path) -> None:
    @contextlib.asynccontextmanager
    async def holding_lock(folder: Path) -> AsyncIterator[tuple[Nodes, int, int]]:
        async with on_raft(folder) as logs, contextlib.AsyncExitStack() as stack:
            nodes = Nodes(logs)
            nodes.start(0)
            stack.push_async_callback(nodes.stop_all)
            session = (await nodes.ask("open", "")).version
            taken = await nodes.ask("put", "lock", "1", session=session, sequence=1)
            yield nodes, session, taken.version

    async with holding_lock(tmp_path / "old") as (_, old_session, old_fence):
        pass
    async with holding_lock(tmp_path / "new") as (nodes, _, fence):
        taken = await nodes.ask("put", "lock", "2", session=old_session, sequence=1)
        renewed = await nodes.ask("renew", "lock", expected=old_fence, ttl_ms=1_000)

    assert (taken.refusal, renewed.refusal) == ("SessionExpired", "Conflict")
    assert fence > old_fence


async def lock_when_free(nodes, holder, ttl_ms):
    async with asyncio.timeout(ANSWER_S):
        while (answer := await nodes.ask("put", "lock", holder, expected=0, ttl_ms=ttl_ms)).refusal:
            await pause_s(0.05)
    return answer


async def test_a_lock_goes_to_the_next_one_when_its_lease_ends(nodes: Nodes) -> None:
    first = await nodes.ask("put", "lock", '"a"', expected=0, ttl_ms=600_000)
    renewed = await nodes.ask("renew", "lock", expected=first.version, ttl_ms=500)
    second = await lock_when_free(nodes, '"b"', 500)
    third = await lock_when_free(nodes, '"c"', 600_000)

    assert renewed == first
    assert third.version > second.version > first.version
    assert (await nodes.ask("renew", "lock", expected=first.version, ttl_ms=9)).refusal


async def test_another_node_leads_when_the_leader_stops_and_knows_all(nodes: Nodes) -> None:
    put = await nodes.ask("put", "a", "1")
    stopped = nodes.leader()
    assert stopped is not None
    await nodes.stop(stopped)

    assert await nodes.ask("get", "a") == put._replace(value="1")
    assert nodes.leader() not in (None, stopped)

    nodes.start(stopped)
    await until(
        lambda: nodes.agents[stopped].look("a")[0].version == put.version,
        ANSWER_S,
        "the log to be read",
    )


async def test_a_node_begins_with_the_snapshot(
    nodes: Nodes, monkeypatch: pytest.MonkeyPatch
) -> None:
    monkeypatch.setattr(shell, "SNAPSHOT_ENTRIES", 5)
    for number in range(12):
        last = await nodes.ask("put", f"k{number}", str(number))

    async def is_kept() -> bool:
        return await nodes.logs[0].load_snapshot() is not None

    await until(is_kept, ANSWER_S, "a snapshot")
    await nodes.stop(0)
    nodes.start(0)

    await until(
        lambda: nodes.agents[0].look("k11")[0].version == last.version,
        ANSWER_S,
        "the state to be back",
    )
    assert nodes.agents[0].look("k0")[0].value == "0"


async def test_what_a_stranger_writes_into_the_log_is_left_out(nodes: Nodes) -> None:
    await nodes.ask("put", "a", "1")
    await nodes.logs[0].append(b"not ours")

    assert (await nodes.ask("get", "a")).value == "1"


def listening_hosts(port):
    sockets = psutil.Process().net_connections()
    return [s.laddr.ip for s in sockets if s.status == psutil.CONN_LISTEN and s.laddr.port == port]


# Brackets are for IPv6, which not every machine has.
@pytest.mark.parametrize("host", [LOOPBACK, f"[{LOOPBACK}]"])
async def test_raft_on_loopback_listens_nowhere_else(tmp_path, host):
    port = free_port()
    log = RaftLog(f"{host}:{port}", [], tmp_path, "secret")
    try:
        assert listening_hosts(port) == [LOOPBACK]
    finally:
        await log.close()


@pytest.mark.filterwarnings("ignore::ResourceWarning")  # PySyncObj drops a socket at each try
async def test_raft_says_that_its_port_is_taken_and_waits_for_it(tmp_path):
    port = free_port()
    async with contextlib.AsyncExitStack() as stack:
        with socket.create_server((LOOPBACK, port)):
            log = RaftLog(f"{LOOPBACK}:{port}", [], tmp_path, "secret")
            stack.push_async_callback(log.close)
            with pytest.raises(OutcomeUnknownError, match=f"cannot listen on {LOOPBACK}:{port}"):
                await log.append(b"entry")
        await until(lambda: listening_hosts(port), ANSWER_S, "the port to be bound")


@pytest.mark.filterwarnings("ignore::ResourceWarning")  # PySyncObj drops a socket at each try
async def test_raft_follows_a_changed_password_and_refuses_the_former_one(tmp_path, monkeypatch):
    monkeypatch.setattr("streams.consensus.io.raft.PASSWORD_POLL_S", 0.05)
    addresses = [f"{LOOPBACK}:{free_port()}" for _ in range(3)]
    passwords = ["former"]
    async with contextlib.AsyncExitStack() as stack:

        def start(number, password):
            peers = addresses[:number] + addresses[number + 1 :]
            log = RaftLog(addresses[number], peers, tmp_path / str(number), password)
            stack.push_async_callback(log.close)
            return log

        async def store(log, data):
            async with asyncio.timeout(60):
                while True:
                    with contextlib.suppress(OutcomeUnknownError):
                        return await log.append(data)

        following, left_behind = start(0, "former"), start(1, "former")
        follow = asyncio.ensure_future(following.follow_password(lambda: passwords[-1]))
        stack.callback(follow.cancel)
        await store(following, b"former")
        passwords.append("later")
        newcomer = start(2, "later")
        await store(newcomer, b"later")
        await store(newcomer, b"last")  # so that the one before has had time to spread

        assert b"later" not in {record.data for record in left_behind._records.kept[1]}
