"""Nodes that ask each other over HTTP keep to all restrictions."""

import asyncio
import contextlib

import pytest
from aiohttp import web
from aiohttp.test_utils import TestServer

from connectors.log import NewRecord, TopicSpec
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.waiting import until
from tests.harness.web_node import encrypted, one_node, put, web_world

RULES = {"key_spaces": {"patients": ["north"]}}
STATE = {"partition_count": 1}
AHEAD = "token=0.east.1&on_stale=forward"


@contextlib.asynccontextmanager
async def east_and(name, **sections):
    """They have no link, and only east has the rules."""
    async with web_world(["east", name], edges=()) as world:
        east, other = world
        east.configure(state=STATE, residency=RULES, **sections)
        other.configure(state=STATE, web={"regions": {"east": east.urls[0]}})
        await world.start()
        yield east.node, other.node


@pytest.mark.parametrize(
    ("region", "entity", "expected"),
    [("west", "patients/1", 403), ("north", "patients/1", 200), ("west", "vm/1", 200)],
)
async def test_a_forwarded_read_gets_only_what_its_region_may_have(
    region: str, entity: str, expected: int
) -> None:
    async with east_and(region) as (east, other):
        await east.write(put(entity, {"name": "Ann"}))

        async with other.client.get(f"/state/{entity}?{AHEAD}") as answer:
            assert (answer.status, "Ann" in await answer.text()) == (expected, expected == 200)
        assert (await east.read(f"/state/{entity}"))["document"] == {"name": "Ann"}


@pytest.mark.parametrize("path", ["state/patients%2F1", "state", "entities", "deadletters"])
@pytest.mark.parametrize("region", ["west", "north"])
async def test_the_console_gets_only_what_its_region_may_have(region: str, path: str) -> None:
    async with east_and(region) as (east, other):
        await east.write(put("patients/1", {"name": "Ann"}))

        answers = (await other.read(f"/answers/{path}"))["answers"]

    assert (answers["east"] is not None) == (region == "north")


async def test_a_relayed_path_may_be_encoded_as_one_segment():
    async with east_and("north") as (east, north):
        await east.write(put("vm/a?b", {"n": 1}))

        assert (await answer_of_east(north, "state%2Fvm%2Fa%3Fb"))["document"] == {"n": 1}


async def test_of_the_mirror_another_region_gets_only_the_status() -> None:
    async with east_and("west", mirror={"enabled": True}) as (_, west):
        assert (await west.read("/answers/mirror"))["answers"]["east"] is not None
        assert (await west.read("/answers/mirror/rules"))["answers"]["east"] is None


async def test_a_region_is_not_asked_for_an_entity_that_it_must_not_have(
    monkeypatch: pytest.MonkeyPatch,
) -> None:
    monkeypatch.setattr("streams.state.reads.freshness.WAIT_S", 0.0)
    asked = []

    async def note(request: web.Request) -> web.Response:
        asked.append(request.path)
        return web.json_response({})

    app = web.Application()
    app.router.add_get("/{path:.+}", note)
    async with (
        TestServer(app) as east,
        one_node(
            "north", state=STATE, residency=RULES, web={"regions": {"east": str(east.make_url(""))}}
        ) as north,
    ):
        await north.read("/answers/state/vm%2F1")
        await north.read("/answers/state/patients%2F1")
        await north.read("/answers/state%2Fvm%2F2")  # as generated clients encode a path
        await north.read("/answers/state%2Fpatients%2F2")
        async with north.client.get(f"/state/patients/1?{AHEAD}") as answer:
            assert (asked, answer.status) == (["/state/vm/1", "/state/vm/2"], 503)


async def test_sync_confirms_no_region_that_must_not_have_the_write() -> None:
    async with web_world(["east", "north", "west"]) as world:
        east, north, west = world
        east.configure(state=STATE, residency=RULES)
        north.configure(state=STATE)
        west.configure(state=STATE)
        await world.start()
        await east.node.write(put("patients/1", {"name": "Ann"}))
        path = "/federation/sync/patients/1?wait_s=50"

        for node, holder in ((east.node, "north"), (north.node, "east")):
            assert (await node.read(path))["regions"] == [holder]
            assert (await node.get(f"{path}&regions={holder}"))[0] == 200
            assert (await node.get(f"{path}&regions=west"))[0] == 400


@pytest.mark.parametrize(("ruler", "allowed"), [("north", ["east"]), ("east", ["west"])])
async def test_sync_confirms_no_region_behind_one_that_passes_nothing_on(ruler, allowed):
    edges = [("east", "north"), ("north", "west")]
    async with web_world(["east", "north", "west"], Timers.NONE, edges=edges) as world:
        east, _, west = world
        for region in world:
            region.configure(state=STATE, gossip={"enabled": True})
        world[ruler].configure(residency={"key_spaces": {"patients": allowed}})
        await world.start()
        await east.node.write(put("vm/1", {}))
        await west.node.write(put("vm/2", {}))
        await until(lambda: west.shown("vm/1") == east.shown("vm/2") == {}, 60, "the gossip")
        await east.node.write(put("patients/1", {"name": "Ann"}))

        status, _ = await east.node.get("/federation/sync/patients/1?wait_s=50&regions=west")

        assert (status, west.shown("patients/1")) == (400, None)
        assert (await east.node.get("/federation/sync/vm/1?wait_s=50&regions=west"))[0] == 200


async def test_sync_confirms_no_clear_text_that_is_withheld(tmp_path):
    async with web_world(["east", "west"]) as world:
        east, west = world
        for region in world:
            region.configure(state=STATE)
            region.configure(**encrypted(tmp_path, "patients"))
        await world.start()
        await east.produce(put("patients/1", {"name": "Ann"}))
        path = "/federation/sync/patients/1?wait_s=50"

        assert (await east.node.read(path))["regions"] == []
        assert (await east.node.get(f"{path}&regions=west"))[0] == 400
        assert west.shown("patients/1") is None

        await east.node.write(put("patients/1", {"name": "Ann"}))

        assert (await east.node.read(f"{path}&regions=west"))["regions"] == ["west"]


@contextlib.asynccontextmanager
async def west_asks_east(**sections):
    async with web_world(["east", "west"], edges=()) as world:
        east, west = world
        east.configure(state=STATE)
        east.configure(**sections)
        west.configure(state=STATE, web={"regions": {"east": east.urls[0]}})
        await world.start()
        yield east.node, west.node


async def answer_of_east(node, path):
    return (await node.read(f"/answers/{path}"))["answers"].get("east")


async def test_state_that_is_not_replicated_is_not_shown_to_another_region():
    async with west_asks_east(state={"replicated": False}) as (east, west):
        await east.write(put("vm/1", {"name": "Ann"}))

        for path in ("state/vm%2F1", "state", "entities", "deadletters", "kv"):
            assert await answer_of_east(west, path) is None, path
        assert (await west.get(f"/state/vm/1?{AHEAD}"))[0] == 403
        assert await answer_of_east(west, "status") is not None


async def test_a_region_that_keeps_its_own_state_still_asks_others():
    async with web_world(["east", "west"], edges=()) as world:
        east, west = world
        east.configure(state=STATE)
        west.configure(state=STATE | {"replicated": False}, web={"regions": {"east": east.urls[0]}})
        await world.start()
        await east.node.write(put("vm/1", {"name": "Ann"}))

        assert (await answer_of_east(west.node, "state/vm%2F1"))["document"] == {"name": "Ann"}
        assert (await west.node.read(f"/state/vm/1?{AHEAD}"))["document"] == {"name": "Ann"}


async def test_a_restricted_service_log_is_not_shown_to_another_region():
    rules = {"topics": {"dwcp.wal.votes": []}}
    async with west_asks_east(residency=rules, mirror={"enabled": True}) as (east, west):
        for name in ("votes", "jobs"):
            entries = {"entries": [{"term": 1, "index": 1, "data": "aGk="}]}
            async with east.client.post(f"/logs/{name}", json=entries) as answer:
                assert answer.status == 200

        assert await answer_of_east(west, "logs/votes") is None
        assert (await answer_of_east(west, "logs/jobs"))["entries"]


@pytest.mark.parametrize(("topic", "is_shown"), [("payments", False), ("orders", True)])
async def test_no_checksum_of_a_restricted_topic_goes_to_another_region(topic, is_shown):
    rules = {"topics": {"payments": []}}
    async with web_world(["east", "west"], edges=()) as world:
        east, west = world
        east.configure(residency=rules, mirror={"enabled": True})
        west.configure(web={"regions": {"east": east.urls[0]}})
        await world.start()
        await east.open_log().create_topics([TopicSpec(topic, 1)])
        await east.open_log().append(topic, 0, [NewRecord(b"card", b"4111")])

        path = f"mirror/checksum?topic={topic}&partition=0&from_offset=0&to_offset=1"
        assert (await east.node.get(f"/{path}"))[0] == 200
        assert (await answer_of_east(west.node, path) is not None) == is_shown


@pytest.mark.long
async def test_a_region_without_the_rule_does_not_show_what_the_origin_restricts():
    async with web_world(["east", "north", "west"]) as world:
        east, north, west = world
        east.configure(state=STATE, residency=RULES)
        north.configure(state=STATE)
        west.configure(state=STATE, web={"regions": {"north": north.urls[0]}})
        await world.start()
        await east.node.write(put("patients/1", {"name": "Ann"}), put("vm/1", {}))
        await until(lambda: north.shown("patients/1"), 60, "the copy")

        async def shown(path):
            return (await west.node.read(f"/answers/{path}"))["answers"]["north"]

        assert await shown("state/patients%2F1") is None
        assert await shown("entities") is None
        assert await shown("state/vm%2F1") is not None


@pytest.mark.parametrize(
    "path", ["kv/patients/1", "federation/sync/patients%2F1", "state?prefix=patients%2F1"]
)
async def test_no_other_request_takes_a_restricted_id_to_a_region(path):
    async with web_world(["east", "west"], edges=()) as world:
        east, west = world
        west.configure(residency=RULES, web={"regions": {"east": east.urls[0]}})
        await world.start()

        assert (await west.node.read(f"/answers/{path}"))["answers"] == {}
        assert "east" in (await west.node.read("/answers/state/vm/patients/1"))["answers"]


async def test_what_a_region_wrote_before_it_kept_its_state_is_not_shown_by_its_peer():
    async with web_world() as world:
        east = world.add_region("east")
        north = world.add_region("north", 2)
        west = world.add_region("west")
        east.peers.append("north")
        north.peers.append("east")
        for region in world:
            region.configure(state={"partition_count": 2})
        west.configure(web={"regions": {"north": north.urls[0]}})
        await world.start()
        names = [f"vm/{number}" for number in range(4)]  # at both nodes of north
        await east.node.write(*(put(name, {"name": "Ann"}) for name in names))
        await north.node.write(put("host/1", {}))
        await until(lambda: None not in map(north.shown, names), 60, "the copies")

        east.configure(state={"replicated": False})
        await east.restart()
        await asyncio.sleep(30)

        async def shown(path):
            return (await west.node.read(f"/answers/{path}"))["answers"]["north"]

        assert [await shown(f"state/{name}") for name in names] == [None] * len(names)
        assert await shown("entities") is None
        assert await shown("state/host/1") is not None
