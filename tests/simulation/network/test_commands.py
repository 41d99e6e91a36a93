"""Commands and the nodes that they ask, whose Kafka is in memory."""

import asyncio
import json
from collections.abc import AsyncIterator
from typing import Any

import pytest
from click.testing import CliRunner

from dwcp.cli import main
from dwcp.client import http
from schemas.errors import NodeError
from streams.mirror.mirror import Mirror
from streams.mirror.model.copy_status import CopyStatus, topic_row
from streams.mirror.model.problems import Cause, Problem
from tests.harness.waiting import until
from tests.harness.web_node import ON, WebNode, one_node, silent_peers


@pytest.fixture
async def us_east() -> AsyncIterator[tuple[str, Mirror]]:
    async with one_node("us-east", mirror=ON, **silent_peers("eu-west", "ap-south")) as node:
        yield f"{node.url}/", node.mirror


async def run(*words: str) -> tuple[int, str]:
    found = await asyncio.to_thread(CliRunner().invoke, main, words)
    return found.exit_code, found.output


async def test_entities_are_written_whole_and_by_field(node: WebNode) -> None:
    url = node.url

    async def then(*words: str) -> Any:
        """Write, and return what is there afterwards."""
        token = json.loads((await run("state", *words, "--json", "--url", url))[1])["token"]
        read = await run("state", "get", "vm", "--after", token, "--json", "--url", url)
        found = json.loads(read[1].splitlines()[0])
        return found.get("document"), found.get("type"), read[0]

    whole = await then("put", "vm", '{"power": "on", "n": 1}', "--type", "virtual")
    assert whole == ({"power": "on", "n": 1}, "virtual", 0)
    assert (await then("patch", "vm", "/n=2"))[0] == {"power": "on", "n": 2}
    assert (await then("remove", "vm", "/power"))[0] == {"n": 2}
    assert await then("delete", "vm") == (None, None, 3)
    code, text = await run("state", "put", "vm", "{power: on}", "--url", url)
    assert (code, "not valid JSON" in text) == (3, True)


async def test_a_node_of_another_region_changes_nothing(us_east: tuple[str, Mirror]) -> None:
    url, mirror = us_east
    here, elsewhere = (
        ("--from", "eu-west", "--to", to, "--url", url) for to in ("us-east", "ap-south")
    )
    assert (await run("mirror", "add", "orders", *here))[0] == 0
    await until(lambda: len(mirror.to_json()) == 1, 60, "the rule")

    for words in (
        ("add", "orders2"),
        ("pause", "orders"),
        ("remove", "orders"),
        ("resume", "orders"),
    ):
        code, text = await run("mirror", *words, *elsewhere)
        assert code == 3
        assert "to = 'ap-south': this node is in us-east" in text
    code, text = await run(
        "mirror", "failover", "billing", "--to", "ap-south", "--force", "--url", url
    )
    assert (code, "this node is in us-east" in text) == (3, True)

    assert (await run("mirror", "add", "payments", *here))[
        0
    ] == 0  # settings are read in their order
    await until(lambda: len(mirror.to_json()) > 1, 60, "the second rule")
    assert {row["topic"] for row in mirror.to_json()} == {"orders", "payments"}
    assert not mirror.rules.get("eu-west", "orders").paused


async def test_what_was_added_is_listed_with_its_options(us_east: tuple[str, Mirror]) -> None:
    url, mirror = us_east
    place = ("--from", "eu-west", "--to", "us-east", "--url", url)
    assert "dwcp mirror add" in (await run("mirror", "list", "--url", url))[1]
    assert "dwcp mirror list" in (await run("mirror", "status", "--url", url))[1]
    await run("mirror", "add", "pay.*", *place, "--priority", "state", "--limit-mib-s", "2.5")
    await until(lambda: len(mirror.rules.all()) == 1, 60, "the rule")
    await run("mirror", "pause", "pay.*", *place)
    await until(lambda: mirror.rules.get("eu-west", "pay.*").paused, 60, "the pause")

    row = (await run("mirror", "list", "--url", url))[1].splitlines()[1].split()
    assert row == ["pay.*", "eu-west", "us-east", "state", "paused,", "limit-mib-s", "2.5"]
    assert "pay.*: eu-west does not answer" in (await run("mirror", "status", "--url", url))[1]

    assert (await run("mirror", "resume", "pay.eu", *place))[0] == 0
    await until(lambda: len(mirror.rules.all()) == 2, 60, "a rule of its own")
    assert not mirror.rules.get("eu-west", "pay.eu").paused


async def test_a_group_stays_while_part_of_its_offsets_is_unknown(
    us_east: tuple[str, Mirror],
) -> None:
    url, mirror = us_east
    add = ("mirror", "add-group", "billing", "--url", url, "--home")
    assert (await run(*add, "eu-west"))[0] == 0
    assert "use `dwcp mirror failover`" in (await run(*add, "ap-south"))[1]
    mirror.hold(frozenset({0}))  # the other node does not answer

    failover = ("mirror", "failover", "billing", "--to", "us-east", "--wait", "1")
    code, text = await run(*failover, "--url", url)
    assert (code, "held by no node that answers" in text) == (1, True)


async def test_a_copy_that_lost_its_place_is_resumed_only_with_a_new_one(
    us_east: tuple[str, Mirror],
) -> None:
    url, mirror = us_east
    topic = ("orders", "--from", "eu-west", "--to", "us-east", "--url", url)
    assert (await run("mirror", "add", *topic))[0] == 0
    await until(lambda: len(mirror.to_json()) == 1, 60, "the rule")
    copy = CopyStatus("eu-west.orders")
    copy.set_state("stopped", Problem(Cause.RETENTION_OVERRUN, "it begins at 15"))
    mirror.to_json = lambda: [topic_row("eu-west", "us-east", "orders", {0: copy})]

    code, text = await run("mirror", "resume", *topic)
    assert (code, "choose earliest or latest (--at): orders is stopped" in text) == (3, True)
    assert (await run("mirror", "resume", *topic, "--at", "latest"))[0] == 0
    copy.set_state("stopped", Problem(Cause.RECORD_TOO_LARGE, "raise the setting"))
    assert (await run("mirror", "resume", *topic))[0] == 0


async def test_a_region_that_is_not_linked_is_refused(us_east: tuple[str, Mirror]) -> None:
    command = f"mirror add orders --from eu-wset --to us-east --url {us_east[0]}"
    code, text = await run(*command.split())
    assert code == 3
    assert "from = 'eu-wset': no such region; linked are: ap-south, eu-west" in text


async def test_the_status_of_copies_names_a_dead_region_and_goes_on_counting_in_a_cut(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    def row(state: str, lag: int) -> dict[str, Any]:
        copy = CopyStatus("eu.orders", state, lag_records=lag, records=lag)
        return topic_row("eu", "us", "orders", {0: copy})

    async def answer(region: str, *_: object) -> dict[str, Any]:
        if region == "ap":
            raise NodeError("ap: no answer")
        rows = {"eu": row("down", 70), "us": row("down", 3)}
        empty = {"left_out": [], "groups_not_synced": [], "overrides": []}
        empty |= {"batch_kernel": {}, "kafka_limits": {}}
        return empty | {"topics": [rows[region]], "residency": {region: {}}}

    monkeypatch.setattr(http, "get_json", answer)
    command = "mirror status --json --url us --url ap --url eu"
    found = await asyncio.to_thread(CliRunner().invoke, main, command.split())
    said = json.loads(found.stdout)
    assert (found.exit_code, said["silent"]) == (1, ["ap: no answer"])
    assert [(one["lag_records"], one["records"]) for one in said["topics"]] == [(70, 3)]


async def test_conditions_keys_and_filters_reach_the_node(node):
    async def state(*words):
        code, text = await run("state", *words, "--json", "--url", node.url)
        return code, [json.loads(line) for line in text.splitlines() if line.startswith("{")]

    for name, code in (("a", 0), ("b", 0), ("c", 0), ("d", 0), ("a", 3)):
        assert (await state("put", name, '{"host": "h3"}', "--if-absent"))[0] == code
    etag = (await state("get", "b"))[1][0]["etag"]
    for code in (0, 3):
        assert (await state("patch", "b", "/host=h4", "--if-match", etag.strip('"')))[0] == code
        assert (await state("add", "c", "/n=1", "--idempotency-key", "k"))[0] == 0
    _, page = await state("dump", "--where", "/host=h3", "--after", "a", "--limit", "1")
    await state("add", "c", "/n=1", "--ttl-s", "30")

    assert [(line["entity"], line["document"]["n"]) for line in page] == [("c", 1)]
    assert (await node.read("/state/c"))["ttl_s"] == 30
