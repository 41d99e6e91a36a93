"""The audit log: nothing is changed in it without being found out."""

import asyncio
import copy
import gzip
import json
import time
from typing import Any

import pytest
from click.testing import CliRunner

from connectors.log import NewRecord
from connectors.memory import MemoryCluster, MemoryLog
from dwcp.cli import main
from streams import topics
from streams.security.audit import Act, AuditError, hash_of, read_acts, verify, write_act
from streams.topics import TopicSettings, topic_specs


async def written(count: int) -> tuple[MemoryLog, list[Act]]:
    log = MemoryLog(MemoryCluster(lambda: time.time_ns() // 1_000_000))
    await log.create_topics(topic_specs(TopicSettings()))
    for number in range(count):
        content = {"topic": f"orders-{number}", "token": "hidden"}
        await write_act(log, "eu", 1.5, {"who": "ann", "act": "POST /mirror"}, content)
    return log, await read_acts(log)


async def test_acts_are_read_as_they_were_written_without_secrets() -> None:
    _, acts = await written(3)

    assert [act["number"] for act in acts] == [1, 2, 3]
    assert acts[1]["time"] == "1970-01-01T00:00:01.500+00:00"
    assert acts[1]["content"] == {"topic": "orders-1", "token": "***"}
    assert verify(acts) == hash_of(acts[2])


@pytest.mark.parametrize(
    ("change", "text"),
    [
        (lambda acts: acts[1].update(who="bob"), "record 2 was changed"),
        (lambda acts: acts.pop(1), "record 2 is missing"),
        (lambda acts: acts.pop(0), "record 1 is missing"),
        (lambda acts: acts.insert(1, dict(acts[0])), "record 2 is missing, or another"),
        (lambda acts: acts.pop(), "truncated or rewritten"),
    ],
)
async def test_a_changed_log_is_found(change: Any, text: str) -> None:
    _, acts = await written(4)
    head = verify(acts)
    change(acts)

    with pytest.raises(AuditError, match=text):
        verify(acts, head)


def exported(acts: list[Act]) -> str:
    return "".join(f"{json.dumps(act)}\n" for act in acts)


def verify_export(content: bytes) -> tuple[int, dict[str, Any]]:
    result = CliRunner().invoke(main, ["audit", "verify", "-", "--json"], content)
    return result.exit_code, json.loads(result.stdout)


@pytest.mark.parametrize(
    "saved",
    [
        lambda text: gzip.compress(text.encode()),
        lambda text: f"{text}\n".encode(),
        lambda text: text.replace("\n", "\r\n").encode("utf-16"),
    ],
    ids=["gzip", "blank last line", "PowerShell"],
)
async def test_an_export_is_verified_however_it_was_saved(saved: Any) -> None:
    _, acts = await written(3)

    answer = verify_export(saved(exported(acts)))

    assert answer == (0, {"ok": True, "count": 3, "head": hash_of(acts[2])})


@pytest.mark.parametrize(
    ("last_line", "cause"),
    [
        (b'{"number": 4, "wh', "not JSON"),
        (b"[]", "not a record"),
        (b'{"number": 4, "time": NaN}', "JSON has finite"),
        (b'"\xe9"', "not UTF-8"),
    ],
)
async def test_a_wrong_line_of_an_export_is_named(last_line: bytes, cause: str) -> None:
    _, acts = await written(3)

    code, answer = verify_export(exported(acts).encode() + b"\n" + last_line)

    assert code == 3
    assert f"line 5: {cause}" in answer["error"]["message"]


@pytest.mark.parametrize("content", [b"", b"\n"])
def test_an_empty_export_proves_nothing(content: bytes) -> None:
    code, answer = verify_export(content)

    assert code == 3
    assert "no record" in answer["error"]["message"]


async def test_a_record_that_somebody_else_wrote_is_found() -> None:
    log, _ = await written(2)
    await log.append(topics.AUDIT, 0, [NewRecord(None, b"nothing happened")])

    with pytest.raises(AuditError, match="record 3"):
        verify(await read_acts(log))


async def test_writers_at_the_same_time_make_one_chain() -> None:
    log, _ = await written(0)
    nodes = [log, *(copy.copy(log) for _ in range(3))] * 2
    await asyncio.gather(*(write_act(nodes[n], "eu", 0, {"act": str(n)}, None) for n in range(8)))
    acts = await read_acts(log)

    assert {act["act"] for act in acts} == set(map(str, range(8)))
    verify(acts)
