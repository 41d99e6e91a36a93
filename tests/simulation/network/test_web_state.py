"""Field types, tokens and staleness over HTTP, at one node."""

import asyncio
import time
from typing import Any

import pytest

from schemas.changes import FieldDelta, StateChange
from schemas.errors import LogUnavailableError
from schemas.field_writes import add_to_field, insert_member, write_concurrent
from schemas.tokens import read_token
from streams import topics
from tests.harness.events import patch
from tests.harness.waiting import pause_s
from tests.harness.web_node import WebNode, hear, put, silent_peers


async def test_every_operation_writes_its_type_of_field(node: WebNode) -> None:
    written = {
        "patch": {"/power": "on"},
        "add": {"/n": 2},
        "insert": {"/tags": ["a", "b"]},
        "concurrent": {"/owner": "ann"},
    }
    await node.write({"entity": "e", "type": "vm", **written})
    await node.write(
        {"entity": "e", "add": {"/n": 0.5}, "discard": {"/tags": ["a"]}, "remove": ["/power"]}
    )

    _, body = await node.get("/state/e")

    assert body["document"] == {"n": 2.5, "tags": ["b"], "owner": ["ann"]}
    assert body["type"] == "vm"


@pytest.mark.parametrize("is_switched", [False, True])
async def test_a_discard_and_a_concurrent_write_change_what_this_region_shows(
    node: WebNode, *, is_switched: bool
) -> None:
    theirs = patch("e", insert_member("/tags", "a"), write_concurrent("/owner", "bob"))
    await hear(node, 0, theirs, is_switched=is_switched)

    await node.write({"entity": "e", "discard": {"/tags": ["a"]}, "concurrent": {"/owner": "ann"}})

    assert (await node.get("/state/e"))[1]["document"] == {"tags": [], "owner": ["ann"]}


async def test_with_the_token_of_a_read_they_leave_what_came_since(node: WebNode) -> None:
    await node.write({"entity": "e", "insert": {"/tags": ["a"]}})
    token = (await node.get("/state/e"))[1]["token"]
    theirs = patch("e", insert_member("/tags", "a"), write_concurrent("/owner", "bob"))
    await hear(node, 0, theirs)

    change = {"discard": {"/tags": ["a"]}, "concurrent": {"/owner": "ann"}, "token": token}
    await node.write({"entity": "e", **change})

    assert (await node.get("/state/e"))[1]["document"] == {"tags": ["a"], "owner": ["ann", "bob"]}


async def test_a_read_with_the_token_of_a_write_shows_the_write(node: WebNode) -> None:
    for number in range(20):
        _, written = await node.post("/state", {"entity": "e", "add": {"/n": 1}})
        _, body = await node.get(f"/state/e?token={written['token']}")

        assert body["document"] == {"n": number + 1}
        assert body["token"] == written["token"]


async def test_a_read_waits_for_what_another_region_wrote(node: WebNode) -> None:
    partition = node.manager.view.store.partition_of("e")
    waiting = asyncio.ensure_future(node.get(f"/state/e?token={partition}.us-east.6"))
    await hear(node, 4, patch("e", add_to_field("/n", 1)))
    assert not waiting.done()
    await hear(node, 5, patch("e", add_to_field("/n", 1)))

    status, body = await waiting

    assert (status, body["document"]) == (200, {"n": 2})
    _, own_end = node.region.cluster.offsets(topics.STATE)[partition]
    assert read_token(body["token"]) == {partition: {"eu-west": own_end, "us-east": 6}}


async def test_who_does_not_want_to_wait_is_told_or_served(node: WebNode) -> None:
    await node.write(put("e", {}))
    ahead = f"token={node.manager.view.store.partition_of('e')}.us-east.6"

    status, body = await node.get(f"/state/e?{ahead}&on_stale=fail")
    assert (status, body["error"]["reason"]) == (503, "NotYet")
    assert (await node.get(f"/state/e?{ahead}&on_stale=serve"))[0] == 200
    status, body = await node.get(f"/state/e?{ahead}&on_stale=forward")
    assert "web.regions" in body["error"]["message"]


async def test_an_answer_says_how_old_it_may_be_and_keeps_a_bound(node: WebNode) -> None:
    node = await node.region.restart(**silent_peers("us-east"))
    await node.write(put("e", {}))
    await node.maintenance.mark_time()
    assert (await node.get("/state/e"))[1]["staleness_s"] is None

    await hear(node, 0, put_change("e"), ago_s=60)
    assert 60 <= (await node.get("/state/e"))[1]["staleness_s"] < 90
    assert (await node.get("/state/e?max_staleness_s=30&on_stale=fail"))[0] == 503

    await hear(node, 1, put_change("e"))
    status, body = await node.get("/state/e?max_staleness_s=30&on_stale=fail")
    assert status == 200
    assert body["staleness_s"] < 30


def put_change(entity: str) -> StateChange:
    return patch(entity, add_to_field("/n", 1))


async def test_a_silent_log_says_that_it_goes_on(node: WebNode) -> None:
    await node.maintenance.mark_time()

    async def answer() -> Any:
        return (await node.get("/state/e?max_staleness_s=30"))[1]["staleness_s"]

    assert await answer() < 30


async def test_silent_partitions_are_marked_together_also_after_a_failure(node, monkeypatch):
    attempts = []

    async def refuse(_topic, partition, _records):
        attempts.append(partition)
        raise LogUnavailableError("no broker")

    await pause_s(2)
    monkeypatch.setattr(node.log, "append", refuse)
    for _ in range(2):
        attempts.clear()
        with pytest.raises(LogUnavailableError):
            await node.maintenance.mark_time()
        assert len(attempts) == len(node.manager.view.store.partitions)


async def test_the_last_writes_are_shown_with_writer_region_and_time(node: WebNode) -> None:
    await node.write(put("e", {"n": 1}))
    await hear(node, 0, patch("e", add_to_field("/hits", 3)), ago_s=60)
    await node.write({"entity": "e", "patch": {"/x": [1]}})

    found = (await node.get("/state/e?versions=5"))[1]["versions"]

    assert [(one["region"], one["operation"]) for one in found] == [
        ("eu-west", "patch"),
        ("eu-west", "put"),
        ("us-east", "patch"),
    ]
    assert found[0]["fields"] == [{"path": "/x", "operation": "set", "value": [1]}]
    assert found[1]["document"] == {"n": 1}
    assert found[0]["writer"].startswith(f"{node.name}/http")
    assert found[0]["time_ms"] >= found[1]["time_ms"] > 0


@pytest.mark.parametrize(
    "query", ["token=x", "token=1.eu-west", "on_stale=maybe", "max_staleness_s=-1", "versions=x"]
)
async def test_a_demand_that_cannot_be_is_refused(node: WebNode, query: str) -> None:
    status, body = await node.get(f"/state/e?{query}")

    assert (status, body["error"]["reason"]) == (400, "InvalidChange")


async def test_who_overwrites_what_he_read_wins_over_a_clock_ahead(node: WebNode) -> None:
    ahead = (round(time.time() * 1_000) + 300) << 16
    await hear(
        node,
        0,
        patch("e", {"path": "/a", "operation": "set", "value": 1}) | {"hybrid_timestamp": ahead},
    )

    await node.write({"entity": "e", "patch": {"/a": 2}})

    assert (await node.get("/state/e"))[1]["document"] == {"a": 2}


async def test_who_overwrites_what_he_read_in_another_region_wins(node: WebNode) -> None:
    token = f"{node.manager.view.store.partition_of('e')}.us-east.1"  # of a read there
    change = {"entity": "e", "patch": {"/a": "ours"}, "token": token}
    writing = asyncio.ensure_future(node.write(change))
    await asyncio.wait((writing,), timeout=0.1)  # it may not write before the other one is here
    delta: FieldDelta = {"path": "/a", "operation": "set", "value": "theirs"}
    ahead = (round(time.time() * 1_000) + 300) << 16
    await hear(node, 0, patch("e", delta) | {"hybrid_timestamp": ahead})
    await writing

    assert (await node.get("/state/e"))[1]["document"] == {"a": "ours"}


async def test_the_last_writes_of_a_deleted_entity_say_who_deleted_it(node: WebNode) -> None:
    await node.write({"entity": "e", "document": {"a": 1}})
    await node.write({"entity": "e", "document": None})
    status, body = await node.get("/state/e?versions=2")

    assert status == 404
    assert [one["operation"] for one in body["versions"]] == ["delete", "put"]


def largest(path, values):
    return {path: max(values)}


async def test_a_service_merges_concurrent_values_of_its_own_entities(node: WebNode) -> None:
    node = await node.region.restart(state={"merges": {"job": f"{__name__}:largest"}})
    for kind in ("job", "vm"):
        await hear(
            node, int(kind == "vm"), patch(kind, write_concurrent("/n", 3), entity_type=kind)
        )
        token = f"{node.manager.view.store.partition_of(kind)}.eu-west.1"  # the switch
        await node.write({"entity": kind, "concurrent": {"/n": 2}, "token": token})

    assert (await node.get("/state/job"))[1]["document"] == {"n": {"/n": 3}}
    assert (await node.get("/state/vm"))[1]["document"] == {"n": [2, 3]}
    assert (await node.lines("/state?type=job"))[0]["document"] == {"n": {"/n": 3}}


def mean_of_none(_path, _values):
    return {"mean": float("nan")}


async def test_a_merged_value_that_is_no_json_shows_the_values(node: WebNode) -> None:
    node = await node.region.restart(state={"merges": {"job": f"{__name__}:mean_of_none"}})
    await node.write({"entity": "job", "type": "job", "concurrent": {"/n": 2}})

    assert (await node.get("/state/job"))[1]["document"] == {"n": [2]}
    assert (await node.lines("/state"))[0]["document"] == {"n": [2]}
    assert {entry["event"] for entry in node.world.crashes} == {"merge.failed"}
    node.world.crashes.clear()
