"""Two regions end to end: real Kafkas, real node processes, a real link."""

import asyncio
import io
import json
from pathlib import Path
from typing import Any

import aiohttp
import pytest
from click.testing import CliRunner
from dwcp_client import Client
from prometheus_client.parser import text_string_to_metric_families

from connectors.kafka.log import KafkaLog
from connectors.producer import StateProducer
from dwcp.cli import main
from dwcp.client.http import get_json, get_lines
from dwcp.demo.cluster import DemoRegion
from dwcp.inputs.documents import read_jsonl
from schemas.changes import StateChange
from schemas.errors import RecordTooLargeError
from schemas.partitioning import partition_of
from schemas.registry import encode_event
from streams.topics import STATE
from tests.harness.asking import eventually, shown, until_document
from tests.harness.stock import StockKafka

PARTITIONS = 4


def change(entity: str, **other: Any) -> StateChange:
    made: StateChange = {
        "change_id": f"test/{entity}",
        "entity_id": entity,
        "entity_type": "vm",
        "operation": "put",
        "document": '{"is":"well"}',
        "deltas": [],
        "hybrid_timestamp": None,
        "origin_region": "east",
    }
    return made | other  # type: ignore[return-value] # tests also break it


async def post(region: DemoRegion, body: Any) -> tuple[int, dict[str, Any]]:
    async with (
        aiohttp.ClientSession() as session,
        session.post(f"{region.url}/state", data=io.BytesIO(json.dumps(body).encode())) as answer,
    ):
        return answer.status, await answer.json()


async def until_count(region: DemoRegion, prefix: str, count: int) -> None:
    async def all_there() -> bool:
        lines = get_lines(region.url, "/state", {"prefix": prefix})
        return len([line async for line in lines]) == count

    await eventually(all_there, f"{count} entities {prefix} in {region.name}", refusals=())


async def dead_letters(region: DemoRegion) -> dict[str, int]:
    found: dict[str, int] = (await get_json(region.url, "/status"))["deadletters"]
    return found


def append_raw(region: DemoRegion, entity: str, value: bytes | None) -> None:
    """Append to the partition of `entity` without any check of ours, compressed."""
    config = {"compression.type": "zstd", "message.max.bytes": 32 << 20}
    kafka = StockKafka(region.broker.bootstrap)
    kafka.write(STATE, [(entity.encode(), value)], partition_of(entity, PARTITIONS), config)


async def test_a_watcher_sees_what_the_other_region_writes(
    east: DemoRegion, west: DemoRegion
) -> None:
    lines = get_lines(west.url, "/watch", {"prefix": "watched"})
    first = asyncio.ensure_future(anext(lines))

    async def writes() -> bool:
        await post(east, {"entity": "watched", "type": "vm", "document": {"at": "last"}})
        return first.done()

    await eventually(writes, "a watched change", refusals=())

    assert (await first)["document"] == {"at": "last"}
    await lines.aclose()


async def skip_command(east: DemoRegion) -> list[str]:
    """Return the command that a waiting region tells its operator."""

    def advice(status: dict[str, Any]) -> str:
        return "".join(trouble["message"] for trouble in status["ownership"]["troubles"].values())

    told = advice(await shown(east.url, "/status", lambda s: "dwcp state skip" in advice(s)))
    return [*told.partition("dwcp ")[2].split(), "--bootstrap", east.broker.bootstrap]


async def test_bad_records_become_dead_letters_and_their_neighbours_go_on(
    east: DemoRegion, west: DemoRegion
) -> None:
    before = await dead_letters(east)
    batch = {
        "producer": "test",
        "changes": [
            change("b/1", origin_region="nowhere"),
            change("b/1", document="no json"),
            change("b/1"),
        ],
    }
    append_raw(east, "b/1", b"poison")
    append_raw(east, "b/1", None)
    append_raw(east, "b/1", b"\xc3\x01nobodys!" + b"x")
    append_raw(east, "b/1", encode_event("StateChange", dict(change("b/1")))[:-3])
    append_raw(east, "b/1", encode_event("StateBatch", batch))

    skip = await skip_command(east)
    assert (await asyncio.to_thread(CliRunner().invoke, main, skip)).exit_code == 0
    await until_document(west, "b/1", {"is": "well"})

    expected = {
        "MalformedEvent": 3,
        "UnknownSchema": 1,
        "WrongEventType": 1,
        "WrongRegion": 1,
    }

    async def are_dead_letters() -> bool:
        now = await dead_letters(east)
        return {r: now[r] - before.get(r, 0) for r in expected if r in now} == expected

    await eventually(are_dead_letters, "the dead letters", refusals=())
    command = ["deadletter", "list", "--bootstrap", east.broker.bootstrap, "--json"]
    listed = json.loads((await asyncio.to_thread(CliRunner().invoke, main, command)).stdout)
    assert {letter["reason"] for letter in listed["letters"]} >= set(expected)
    poison = next(letter for letter in listed["letters"] if letter["value"] == "poison")
    assert "single-object header" in poison["detail"]


async def test_a_record_of_5_mb_is_refused_by_name(east: DemoRegion, west: DemoRegion) -> None:
    status, answer = await post(east, {"entity": "c/1", "document": {"x": "y" * 5_000_000}})
    log = KafkaLog({"bootstrap_servers": east.broker.bootstrap})
    producer = StateProducer(log, region="east", name="test")
    async with producer as states:
        large = await states.put("c/1", {"x": "y" * 5_000_000})
        neighbour = await states.put("c/1", {"x": "small"})
        await neighbour
        with pytest.raises(RecordTooLargeError, match=r"max\.message\.bytes"):
            await large
    await log.close()
    await until_document(west, "c/1", {"x": "small"})

    assert (status, answer["error"]["reason"]) == (413, "BodyTooLarge")


async def test_a_strangers_compressed_5_mb_cross_the_link_and_9_mb_are_a_dead_letter(
    east: DemoRegion, west: DemoRegion
) -> None:
    """Zstd makes both small enough for the topic; the link takes records up to 8 MiB."""
    for entity, size in (("d/5", 5_000_000), ("d/9", 9_000_000)):
        text = json.dumps({"x": "y" * size})
        append_raw(east, entity, encode_event("StateChange", dict(change(entity, document=text))))
    append_raw(east, "d/9", encode_event("StateChange", dict(change("d/9"))))

    await until_document(west, "d/9", {"is": "well"})
    assert len((await get_json(west.url, "/state/d/5"))["document"]["x"]) == 5_000_000
    await shown(east.url, "/status", lambda s: s["deadletters"].get("RecordTooLarge") == 1)


async def test_a_restart_goes_on_from_snapshot_and_cursor(
    east: DemoRegion, west: DemoRegion
) -> None:
    changes = [{"entity": f"e/{i}", "document": {"i": i}} for i in range(200)]
    await post(east, {"changes": changes})
    await until_count(west, "e/", 200)
    await west.stop_node()
    await post(east, {"entity": "e/0", "document": {"i": "while you were away"}})
    await west.start_node()
    await until_document(west, "e/0", {"i": "while you were away"})

    status = await get_json(west.url, "/status")
    assert status["restored"]["entities"] >= 200
    assert status["restored"]["records_replayed"] <= PARTITIONS  # marks of time at most
    assert (await get_json(west.url, "/state/e/42"))["document"] == {"i": 42}


async def test_commands_work_on_a_running_region(
    east: DemoRegion, west: DemoRegion, tmp_path: Path
) -> None:
    lines = [
        {"time_ms": 0, "entity": f"f/{i}", "type": "pod", "document": {"i": i}} for i in range(50)
    ]
    path = tmp_path / "pods.jsonl"
    path.write_text("".join(json.dumps(line) + "\n" for line in lines))

    async def lines_of(*command: str) -> list[str]:
        result = await asyncio.to_thread(CliRunner().invoke, main, [*command, "--json"])
        assert result.exit_code == 0, result.output
        return result.stdout.splitlines()

    async def run(*command: str) -> dict[str, Any]:
        answer: dict[str, Any] = json.loads((await lines_of(*command))[-1])
        return answer

    bootstrap = ("--bootstrap", east.broker.bootstrap)
    produced = await run("produce", "--region", "east", "--input", str(path), *bootstrap)
    await until_count(west, "f/", 50)
    dumped = await lines_of("state", "dump", "--type", "pod", "--url", west.url)
    got = await run("state", "get", "f/7", "--url", west.url)
    status = await run("status", "--url", east.url, "--url", west.url)

    assert (produced["stored"], produced["failed"]) == (50, 0)
    assert {item.entity for item in read_jsonl(dumped)} == {f"f/{i}" for i in range(50)}
    assert got["document"] == {"i": 7}
    assert [node["region"] for node in status["nodes"]] == ["east", "west"]


async def test_produce_says_what_it_stored_before_a_bad_line(
    east: DemoRegion, tmp_path: Path
) -> None:
    path = tmp_path / "pods.jsonl"
    good = '{"entity": "h/1", "type": "pod", "document": {}}'
    path.write_text(f"{good}\n{good}\n[]\n{good}\n")
    command = ["produce", "--input", str(path), "--bootstrap", east.broker.bootstrap, "--json"]

    result = await asyncio.to_thread(CliRunner().invoke, main, command)

    answer = json.loads(result.stdout.splitlines()[-1])
    assert (result.exit_code, answer["stored"], answer["failed"]) == (1, 2, 1)
    assert "line 3: give one JSON object a line" in answer["errors"][0]


async def test_a_region_leaves_and_joins_again_while_nodes_run(
    east: DemoRegion, west: DemoRegion
) -> None:
    async def links_are(state: str) -> None:
        async def are_they() -> bool:
            nodes = [await get_json(region.url, "/status") for region in (east, west)]
            return [link["state"] for node in nodes for link in node["links_out"]] == state.split()

        await eventually(are_they, f"links of east and west: {state}", refusals=())

    async with Client(east.url) as dwcp:
        await dwcp.leave("west")
        await links_are("refused")  # that of west; east has none any more
        await dwcp.put("g/1", {"written": "apart"})
        await east.stop_node()
        await east.start_node()  # its file still names west
        left = (await dwcp.peers())["west"]
        command = ["federation", "join", "west", *east.peers["west"], "--url", east.url, "--json"]
        joined = await asyncio.to_thread(CliRunner().invoke, main, command)
        await until_document(west, "g/1", {"written": "apart"})
        await links_are("up up")

    assert (left["state"], left["links"]) == ("left", [])
    assert json.loads(joined.stdout)["state"] == "linked"


@pytest.mark.parametrize("path", ["/", "/state", "/stats", "/table", "/router", "/graph", "/no"])
async def test_every_page_is_guarded_faust_s_own_too(east: DemoRegion, path: str) -> None:
    """An open node answers its own machine, but no name that somebody pointed at it."""
    async with aiohttp.ClientSession() as session:
        async with session.get(east.url + path, headers={"Host": "example.invalid"}) as answer:
            assert answer.status == 403
            assert (await answer.json())["error"]["reason"] == "Forbidden"
        async with session.get(east.url + path) as answer:
            assert answer.status != 403


async def test_metrics_can_be_read_by_prometheus(east: DemoRegion) -> None:
    async with (
        aiohttp.ClientSession() as session,
        session.get(f"{east.url}/metrics") as answer,
    ):
        families = {f.name for f in text_string_to_metric_families(await answer.text())}

    assert {"dwcp_entities", "dwcp_link_up", "dwcp_changes_folded", "dwcp_deadletters"} <= families


async def test_a_node_describes_its_api(east: DemoRegion) -> None:
    assert "/status" in (await get_json(east.url, "/openapi.json"))["paths"]
