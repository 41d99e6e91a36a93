"""The audit log says who changed which setting, and who was refused. It holds no user's value."""

import asyncio
import json
import time
from unittest.mock import AsyncMock

import pytest

from schemas.errors import WriterFencedError
from streams.security import audit
from streams.security.audit import read_acts, verify
from tests.harness.simulated.nodes.kafka import Outage
from tests.harness.web_node import ON, encrypted, one_node, silent_peers

MARK = "Ann-4711"
READER = {"Authorization": "Bearer a-token-that-reads"}
WRITER = {"Authorization": "Bearer a-token-that-writes"}
SUBJECT = {"subject": f"patients/{MARK}"}
RULE = {"from": "us-east", "topic": "orders"}


@pytest.fixture
async def guarded(monkeypatch, tmp_path):
    monkeypatch.setenv("READ", "a-token-that-reads")
    monkeypatch.setenv("WRITE", "a-token-that-writes")
    monkeypatch.setattr("streams.placement.agent._decide", AsyncMock(return_value=None))
    web = {"read_token": {"env": "READ"}, "write_token": {"env": "WRITE"}}
    settings = silent_peers("us-east") | encrypted(tmp_path, "patients")
    async with one_node(web=web, placement=ON, **settings) as node:
        yield node


async def acts_of(node, *names):
    acts = await read_acts(node.region.open_log())
    verify(acts)
    return [act for act in acts if not names or act["act"] in names]


def logged_refusals(node):
    return [entry for *_, entry in node.world.events if entry["event"] == "request.refused"]


def total(rows):
    return sum(1 + row["left_out"] for row in rows)


@pytest.mark.parametrize(
    ("path", "body", "kept"),
    [
        ("/mirror", RULE | {"password": MARK, "paused": True}, RULE | {"paused": True}),
        ("/mirror", RULE | {MARK: 1}, RULE),
        ("/mirror", RULE | {"exclude": [{"jaas": MARK}]}, RULE | {"exclude": ["***"]}),
        ("/mirror/pause", RULE | {"login": {"password": MARK}}, RULE),
        ("/mirror/failover", {"group": "billing", "note": MARK}, {"group": "billing"}),
        ("/keys/destroy", SUBJECT, {"subject": "***"}),
        ("/keys/destroy", {"subject": MARK}, {"subject": "***"}),
        ("/keys/rewrap", SUBJECT, {}),
        ("/baselines", {"id": "v1", "data": {"name": MARK}}, {"id": "v1", "data": "***"}),
        ("/baselines", {"id": "v1", "data_base64": MARK}, {"id": "v1", "data_base64": "***"}),
        ("/placements", {"name": "shop", "tasks": [{"name": MARK}]}, {"name": "shop"}),
        ("/placements", {"name": "shop", "tasks": [{"name": MARK}] * 2}, {"name": "shop"}),
        (
            "/federation/join",
            {"region": "sa", "addresses": [f"tls://ann:{MARK}@sa:7400"]},
            {"region": "sa", "addresses": ["tls://***@sa:7400"]},
        ),
    ],
)
async def test_a_record_keeps_only_declared_settings(guarded, path, body, kept):
    await guarded.post(path, body, WRITER)

    (act,) = await acts_of(guarded, f"POST {path}")
    assert act["content"] == kept
    assert MARK not in json.dumps(await acts_of(guarded))
    assert MARK not in str(guarded.world.events)


async def test_only_the_caller_sees_the_value_that_failed(guarded):
    status, answer = await guarded.post("/mirror", RULE | {"password": MARK}, WRITER)

    assert (status, MARK in answer["error"]["message"]) == (400, True)
    request, failure = (await acts_of(guarded))[-2:]
    assert request["undeclared_fields"] == 1
    assert failure["content"]["number"] == request["number"]
    assert failure["content"]["reason"] == "InvalidChange"


@pytest.mark.parametrize(
    ("options", "status", "right"),
    [
        ({"headers": {"Authorization": f"Bearer {MARK}"}, "json": SUBJECT}, 401, "none"),
        ({"headers": READER, "json": SUBJECT}, 403, "token"),
        ({"headers": WRITER, "data": f'{{"subject": "{MARK}'}, 400, "token"),
        ({"headers": WRITER, "json": SUBJECT, "params": {"where": MARK}}, 400, "token"),
        ({"headers": WRITER, "data": f'{{"{MARK}": NaN}}'}, 400, "token"),
    ],
)
async def test_a_refusal_is_recorded(guarded, options, status, right):
    answered, answer = await guarded.request("POST", "/keys/destroy", **options)
    await asyncio.sleep(1)

    content = {
        "request": "POST /keys/destroy",
        "status": status,
        "reason": answer["error"]["reason"],
        "left_out": 0,
    }
    (act,) = await acts_of(guarded, "refused")
    assert (answered, act["right"], act["content"]) == (status, right, content)
    (line,) = logged_refusals(guarded)
    assert content.items() <= line.items()
    assert MARK not in f"{act}{line}"


@pytest.mark.parametrize(
    ("headers", "reason", "right"),
    [
        ({"Host": "elsewhere.example"}, "Forbidden", "none"),
        ({"Origin": "http://127.0.0.1:1"}, "Forbidden", "none"),
        ({"Dwcp-Region": "us-east"}, "Residency", "this machine"),
    ],
)
async def test_a_node_without_tokens_records_refusals_too(headers, reason, right):
    async with one_node(residency={"key_spaces": {"patients": []}}) as node:
        status, _ = await node.post("/deadletters/0/replay", None, headers | {"From": "x" * 5_000})
        await asyncio.sleep(1)

        (act,) = await acts_of(node, "refused")
        assert (status, act["content"]["reason"], act["right"]) == (403, reason, right)
        assert len(act["who"]) == 200


async def test_refused_reads_and_data_writes_are_not_recorded(guarded):
    assert (await guarded.get("/status"))[0] == 401
    assert (await guarded.post("/state", {}, READER))[0] == 403
    assert (await guarded.post("/nowhere"))[0] == 401
    await asyncio.sleep(1)

    assert await acts_of(guarded, "refused") == logged_refusals(guarded) == []


async def test_a_flood_is_counted_and_crowds_out_nobody(guarded):
    for _ in range(100):
        await guarded.post("/keys/rewrap")
    await guarded.post("/keys/destroy", SUBJECT, READER)
    began_s = time.monotonic()
    assert (await guarded.post("/keys/rewrap", None, WRITER))[0] == 200
    assert time.monotonic() - began_s < 0.5
    await asyncio.sleep(1)
    assert "token" in [act["right"] for act in await acts_of(guarded, "refused")]

    await guarded.stop()

    recorded = [act["content"] for act in await acts_of(guarded, "refused")]
    for rows in (recorded, logged_refusals(guarded)):
        assert (len(rows), total(rows)) == (12, 101)


@pytest.mark.long
async def test_those_left_out_are_counted_without_a_further_refusal(guarded):
    for _ in range(30):
        await guarded.post("/keys/rewrap", None, READER)
    await asyncio.sleep(62)

    recorded = [act["content"] for act in await acts_of(guarded, "refused")]
    assert (len(recorded), total(recorded)) == (11, 30)


@pytest.mark.parametrize("outage", Outage)
async def test_a_refusal_does_not_wait_for_kafka(guarded, outage):
    guarded.region.kafka.outage = outage
    began_s = time.monotonic()
    for _ in range(2):
        assert (await guarded.post("/keys/destroy", SUBJECT, READER))[0] == 403
    assert time.monotonic() - began_s < 0.1
    await asyncio.sleep(3)
    assert len(logged_refusals(guarded)) == 2

    guarded.region.kafka.outage = None
    await asyncio.sleep(20)
    assert len(await acts_of(guarded, "refused")) == 2


async def test_a_refusal_that_meets_another_nodes_writer_is_written_again(guarded, monkeypatch):
    real_open = audit._open_writer

    async def fenced_once(*_):
        monkeypatch.setattr(audit, "_open_writer", real_open)
        raise WriterFencedError("another node has opened the writer")

    monkeypatch.setattr(audit, "_open_writer", fenced_once)
    await guarded.post("/keys/rewrap")
    await asyncio.sleep(1)

    assert len(await acts_of(guarded, "refused")) == 1
