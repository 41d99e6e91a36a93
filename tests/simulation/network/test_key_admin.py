"""`dwcp kv locks` and `dwcp kv load`, at a group's leader and at another node."""

import asyncio
import gzip
import io
import json

import pytest
from click.testing import CliRunner

from dwcp.cli import main
from dwcp.client.http import NodeAccess
from dwcp.client.key_admin import DumpLoader, LoadReport, region_nodes
from dwcp.client.key_dump import read_dump
from schemas.consensus_errors import AnswerLostError, UnavailableError
from schemas.errors import NodeError
from schemas.text.decoding import TextError
from streams import topics
from streams.consensus.agent import GroupAgent
from streams.consensus.io.lock_turns import ABSENCE_S, ALL_RETURNED_S
from streams.consensus.machine import Command
from streams.consensus.scopes import Scope
from tests.harness.waiting import pause_s, until
from tests.harness.web_node import ON, encrypted, one_node

TAKE = {"expected": 0, "ttl_ms": 600_000}


async def kv(node, *words, stdin=None):
    words = ["kv", *words, "--url", node.url]
    result = await asyncio.to_thread(CliRunner().invoke, main, words, stdin, catch_exceptions=False)
    return result.exit_code, json.loads(result.stdout) if "--json" in words else result.stdout


def dump_of(values):
    rows = ({"key": key, "value": value, "version": 7} for key, value in values.items())
    return "".join(f"{json.dumps(row)}\n" for row in rows)


async def stored(node):
    return {row["key"]: row["value"] for row in (await node.get("/kv"))[1]["keys"]}


async def load(node, values):
    report, keys = LoadReport(), read_dump(io.BytesIO(dump_of(values).encode()))
    async with region_nodes(node.url, NodeAccess(), 3) as nodes:
        await DumpLoader(nodes, report, lambda *_: None).load(keys, is_dry_run=False)
    return report


async def described(node):
    (group,) = (await node.get("/consensus?waiters=true"))[1]["groups"]
    return group


async def queue_up(node, *holders):
    for number, holder in enumerate(holders):
        await node.post(f"/kv/locks/a?waiter=w{number}", {"value": holder, **TAKE})


async def test_any_node_lists_the_waiters_in_their_order(nodes, monkeypatch):
    monkeypatch.setattr("streams.consensus.io.lock_turns.ABSENCE_S", 600)
    await queue_up(nodes[1], "first", "z", "[red]\x9b", "c", "d")
    await nodes[1].post("/kv/jobs/b", {"value": 1, **TAKE})

    for node in nodes:
        code, listed = await kv(node, "locks", "a", "--json", "--check")
        (lock,) = listed["locks"]
        holders = [json.loads(row["holder"]) for row in (lock, *lock["waiters"])]
        assert (code, holders) == (0, ["first", "z", "[red]\x9b", "c", "d"])
        assert lock["maybe_waiting"] == 0  # the command of 0.8.0 reads it
    _, text = await kv(nodes[1], "locks")
    assert r'"[red]\x9b"' in text
    assert "1 more" in text
    assert text.splitlines()[1].split()[-1] == "none"


async def test_a_free_lock_is_listed_while_somebody_waits(nodes):
    await queue_up(nodes[1], "first", "second")
    await nodes[1].post("/kv/locks/a", {"value": None})

    (lock,) = (await described(nodes[1]))["locks"]
    assert (lock["fence"], len(lock["waiters"])) == (0, 1)
    await pause_s(ABSENCE_S)
    assert (await described(nodes[1]))["locks"] == []


async def test_a_new_leader_does_not_claim_that_nobody_waits(nodes):
    await queue_up(nodes[0], "first", "second")
    nodes[0].kill()
    await until(lambda: nodes[1].agent.is_leader, 60, "the election")

    group = await described(nodes[1])
    assert (group["is_confirmed"], "waiters" in group["locks"][0]) == (True, False)
    await pause_s(ALL_RETURNED_S)
    assert (await described(nodes[1]))["locks"][0]["waiters"] == []


@pytest.mark.parametrize("cause", ["no leader answers", "more clients wait"])
async def test_unknown_waiters_are_shown_as_unknown(nodes, cause, monkeypatch):

    await queue_up(nodes[1], "first", "second")
    if cause == "more clients wait":
        monkeypatch.setattr("streams.consensus.lock_queues.WAITERS_MAX", 0)
    else:
        nodes[0].region.cluster.leaderless.add((topics.LOG, 0))

    for node in nodes:
        code, text = await kv(node, "locks", "--check")
        _, row, note = text.splitlines()
        assert (code, row.split()[1], row.split()[-1]) == (1, '"first"', "unknown")
        assert cause in note


async def test_a_node_without_groups_does_not_say_that_no_lock_is_held(node):
    code, answer = await kv(node, "locks", "--json")

    assert (code, answer["error"]["reason"]) == (3, "Unavailable")


async def test_a_load_creates_only_what_is_absent(nodes):
    node, before = nodes[1], {"jobs/equal": {"a": 1, "b": 2}, "jobs/other": True, "jobs/lease": 1}
    for key, value in before.items():
        await node.post(f"/kv/{key}", {"value": value} | (TAKE if "lease" in key else {}))
    absent = {"jobs/a/../ä ?%2F\n": [1 << 70], "jobs/zero": 0}
    skipped = {"dwcp-accounts/gpu": {}, "dwcp-epochs": {}, "locks/a": "x"}
    changed = {"jobs/equal": {"b": 2, "a": 1}, "jobs/other": 1, "shared/a": 1, "host/a": 1}
    dump = dump_of(before | absent | skipped | changed)

    assert (await kv(node, "load", "-", stdin=dump + '{"key": "jobs/cut", "val'))[0] == 3
    _, planned = await kv(node, "load", "-", "--dry-run", "--json", stdin=dump)
    assert await stored(node) == before
    code, report = await kv(node, "load", "-", "--json", stdin=dump)
    assert (code, report) == (1, planned | {"dry_run": False})
    assert report["differing"] == ["jobs/lease", "jobs/other"]
    assert await stored(node) == before | absent
    _, text = await kv(node, "load", "-", stdin=dump)
    assert text.endswith("0 loaded, 3 already equal, 2 differing, 2 refused, 3 skipped\n")


async def test_a_listed_key_with_a_lease_does_not_become_permanent(nodes):
    await nodes[1].post("/kv/jobs/a", {"value": 1, **TAKE})
    _, lines = await kv(nodes[1], "get", "--prefix", "")
    await nodes[1].post("/kv/jobs/a", {"value": None})

    code, report = await kv(nodes[1], "load", "-", "--json", stdin=lines)
    assert (code, len(report["skipped"]), await stored(nodes[1])) == (0, 1, {})


async def test_a_dump_may_be_gzip(nodes, tmp_path):
    path = tmp_path / "keys.jsonl.gz"
    path.write_bytes(gzip.compress(dump_of({"jobs/a": "ä"}).encode()))

    code, _ = await kv(nodes[1], "load", str(path))

    assert (code, await stored(nodes[1])) == (0, {"jobs/a": "ä"})


async def test_a_failed_dump_fails_the_load_behind_it(nodes):
    code, answer = await kv(nodes[1], "load", "-", "--json", stdin="")

    assert code == 3
    assert "holds no key" in answer["error"]["message"]


async def test_a_load_of_regional_keys_needs_no_local_leader(nodes):
    without_quorum = GroupAgent("local", None, "alone", "")
    nodes[1].module("consensus")._groups[Scope.LOCAL] = [without_quorum]

    assert await load(nodes[1], {"jobs/a": 1, "users/b": 2}) == LoadReport(loaded=2)


async def test_a_load_yields_to_a_racing_writer():
    async def ask_after_rival(command, timeout_s):
        if command.operation == "put":
            await ask(Command("put", command.key, '"rival"'), timeout_s)
        return await ask(command, timeout_s)

    async with one_node(consensus=ON) as node:
        ask, node.agent.ask = node.agent.ask, ask_after_rival

        assert await load(node, {"jobs/a": 1}) == LoadReport(differing=["jobs/a"])
        assert await stored(node) == {"jobs/a": "rival"}


async def test_a_load_that_broke_off_is_finished_by_the_next(nodes, monkeypatch):
    async def ask_until_outage(command, timeout_s):
        if nodes[0].agent.usage()["keys"] >= 3:
            raise UnavailableError("a broker restarts")
        answer = await ask(command, timeout_s)
        if command.operation == "put":
            raise AnswerLostError("a broker restarts")
        return answer

    ask, values = nodes[0].agent.ask, {f"jobs/{number}": number for number in range(40)}
    with monkeypatch.context() as patched:
        patched.setattr(nodes[0].agent, "ask", ask_until_outage)
        with pytest.raises(NodeError):
            await load(nodes[0], values)

    report = await load(nodes[1], values)
    assert 0 < report.loaded == 40 - report.equal < 40
    assert await stored(nodes[1]) == values


async def test_a_load_fills_no_group_and_reveals_no_secret(tmp_path):
    values = {f"jobs/{number}": "x" * 250_000 for number in range(17)} | {"patients/1": "ill"}
    async with one_node(consensus=ON, **encrypted(tmp_path, "patients")) as node:
        report = await load(node, values)

        assert "lacks room" in report.refused["jobs/0"]
        assert "encrypted here" in report.refused["patients/1"]
        assert await stored(node) == {}


@pytest.mark.parametrize("encoding", ["utf-8-sig", "utf-16"])
def test_a_dump_may_come_through_another_terminal(encoding):
    text = '{"key": "a/b", "value": "ä\u2028"}\r\n\r\n' * 2 + "1,000 keys\r\n"

    (key,) = read_dump(io.BytesIO(text.encode(encoding)))
    assert (key.name, key.value) == ("a/b", "ä\u2028")


@pytest.mark.parametrize(
    ("line", "remedy"),
    [
        ('{"keys": 3}', "without --json"),
        ('{"key": "a/b", "value": true}', "keep one"),
        ('{"key": "a/c", "value": 1, "ttl_ms": 5}', "ttl_ms"),
        ('{"key": "a/c", "value": null}', "null"),
        ('{"key": "a/c", "value": NaN}', "finite"),
        ('{"key": "c", "value": 1}', "KEY-SPACE/NAME"),
        ('{"key": 1, "value": 1}', "string"),
    ],
)
def test_a_wrong_line_is_named(line, remedy):
    with pytest.raises(TextError, match=f"line 2: .*{remedy}"):
        read_dump(io.BytesIO((dump_of({"a/b": 1}) + line).encode()))


async def test_a_deleted_key_is_absent_and_may_be_deleted_again():
    async with one_node(consensus=ON) as node:
        await kv(node, "put", "jobs/next", "7")
        for _ in range(2):
            assert (await kv(node, "delete", "jobs/next"))[0] == 0
            assert await kv(node, "get", "jobs/next") == (0, "null\nversion 0\n")
