"""Health names the credentials that a node lacks or cannot use."""

import asyncio
import shutil

import pytest

from connectors.memory import MemoryCluster, MemoryLog
from connectors.timing import wall_ms
from dwcp.config.encryption import add_master_key
from streams.consensus.io.topic import TopicLog, prepare_topics
from tests.harness.simulated.nodes.world import LEAN, Timers, World

READ, WRITE = "r" * 32, "w" * 32
TOKENS = {"read_token": {"env": "NODE_READ"}, "write_token": {"env": "NODE_WRITE"}}


def problems(node, kind):
    return [row for row in node.product.verdict()["problems"] if row["kind"] == kind]


async def test_a_missing_master_key_is_named_until_its_file_is_copied(tmp_path):
    ours, theirs = tmp_path / "a.json", tmp_path / "b.json"
    add_master_key(ours)
    shutil.copy(ours, theirs)
    settings = LEAN | {"mirror": {"enabled": True}, "encryption": {"key_spaces": ["patients"]}}
    async with World(["a", "b"], settings=settings, rare=Timers.BESIDE_STATE) as world:
        world["a"].configure(encryption={"keys": ours})
        world["b"].configure(encryption={"keys": theirs})
        await world.start()
        reader, master_id = world["b"].node, add_master_key(ours)
        async with world["a"].client() as dwcp:
            token = await dwcp.put("patients/17", {"name": "Ann"})

        await world.until(lambda: problems(reader, "master_key_missing"), 60, "problem")
        (problem,) = problems(reader, "master_key_missing")
        assert problem["severity"] == "degraded"
        assert master_id in problem["cause"]
        assert "copy the file" in problem["remedy"]
        assert not problems(world["a"].node, "master_key_missing")

        theirs.write_text(ours.read_text()[:50])
        assert "encryption.keys" in problems(reader, "credential_unusable")[0]["cause"]
        assert problems(reader, "master_key_missing")

        shutil.copy(ours, theirs)
        assert not problems(reader, "master_key_missing") + problems(reader, "credential_unusable")
        found = await reader.read(f"/state/patients%2F17?token={token}")
        assert found["document"] == {"name": "Ann"}


async def test_a_token_variable_may_end_in_a_newline(monkeypatch):
    monkeypatch.setenv("NODE_READ", f"{READ}\n")
    monkeypatch.setenv("NODE_WRITE", f"{WRITE}\r\n")
    settings = LEAN | {"web": TOKENS}
    async with World(["a"], node_count=2, settings=settings, rare=Timers.BESIDE_STATE) as world:
        await world.start()
        async with world["a"].client(read_token=f"{READ}\n", write_token=WRITE) as dwcp:
            for number in range(8):
                token = await dwcp.put(f"vm-{number}", {"n": number})
                assert (await dwcp.get(f"vm-{number}", token=token)).document == {"n": number}
        assert (await world["a"].node.post("/login", {"token": f"{READ}\n"}))[0] == 200


async def test_a_node_starts_with_a_token_that_nobody_can_send_and_is_degraded(monkeypatch):
    monkeypatch.setenv("NODE_READ", READ)
    monkeypatch.setenv("NODE_WRITE", f"{WRITE}\n{WRITE}")
    async with World(["a"], settings=LEAN | {"web": TOKENS}, rare=Timers.BESIDE_STATE) as world:
        await world.start()
        (problem,) = problems(world["a"].node, "credential_unusable")
    assert problem["severity"] == "degraded"
    assert "web.write_token = 'a token with U+000A'" in problem["cause"]
    assert WRITE not in problem["cause"]


@pytest.mark.parametrize("section", ["state", "mirror"])
async def test_the_file_of_any_login_shows_in_health(tmp_path, section):
    (path := tmp_path / "password").write_text("first")
    registry = {"url": "http://127.0.1.1:8081", "username": "dwcp", "password": {"file": path}}
    settings = LEAN | {"mirror": {"enabled": True}}
    async with World(["a"], settings=settings, rare=Timers.BESIDE_STATE) as world:
        node = world["a"].launch(**{section: {"schema_registry": registry}})
        await world.until(lambda: node.app is not None, 60, "start")
        away = path.rename(tmp_path / "away")
        (problem,) = problems(node, "credential_unusable")
        assert f"{section}.schema_registry.password" in problem["cause"]
        away.rename(path)
        assert not problems(node, "credential_unusable")


async def test_the_local_group_is_given_a_changed_password(tmp_path, monkeypatch):
    class LocalLog(TopicLog):
        """Stands in for Raft, which needs real sockets."""

        async def follow_password(self, current):
            followed.append(current)
            await asyncio.Event().wait()

        async def close(self):
            pass

    followed = []
    (path := tmp_path / "password").write_text("former\n")
    local = {"listen": "127.0.0.1:1", "password": {"file": path}}
    settings = LEAN | {"consensus": {"enabled": True, "groups": 1, "local": local}}
    async with World(["a"], settings=settings, rare=Timers.ALL) as world:
        kafka = MemoryLog(MemoryCluster(wall_ms))
        await prepare_topics(kafka, 1, 1)
        monkeypatch.setattr("streams.consensus.io.raft.RaftLog", lambda *_: LocalLog(kafka, 0))
        await world.start()
        path.write_text("a later one\n")

        assert [current() for current in followed] == ["a later one"]
        assert not problems(world["a"].node, "credential_unusable")
