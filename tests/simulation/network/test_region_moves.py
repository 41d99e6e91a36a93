"""The moves of a region, in `dwcp moves`, the status and the metrics."""

import asyncio
import json
import random

import pytest

from dwcp.cli import terminal
from streams.move.host.notes import Journal, Note
from streams.move.model.pages import EXTENT_BYTES
from streams.move.monitoring import MoveTally
from streams.move.mover import Mover
from streams.move.status import MoveOrder, MoveStatus
from streams.ownership.assignment import Owner
from streams.ownership.departures import REMEMBERED_S, Departures
from tests.harness.cli import typed
from tests.harness.described import published
from tests.harness.simulated.nodes.world import LEAN, OFF, Timers, World
from tests.harness.waiting import until

ORDER = {"path": "web.img", "to": "west"}


@pytest.fixture
async def east(tmp_path):
    """Its second node has the images, and neither state nor the mirror. West is down."""
    settings = LEAN | {"state": {"partition_count": 1}}
    (tmp_path / "web.img").write_bytes(b"disk" * 1_024)
    Journal(tmp_path, "abc", Note(order=MoveOrder("vm.qmp", "west", "lost"))).record(is_given=True)
    async with World(["east", "west"], settings=settings, rare=Timers.ALL) as world:
        world["east"].launch()
        world["east"].launch(state=OFF, move={"folder": tmp_path})
        await world["east"].settled()
        yield world["east"]


async def moves(words, node):
    result = await typed(f"moves {words} --json", node)
    return result.exit_code, json.loads(result.stdout)


async def metrics(node):
    async with node.world.http.get(f"{node.url}/metrics") as response:
        return await response.text()


async def test_any_node_lists_and_cancels_the_moves_of_another(east, monkeypatch):
    asked, host = east.nodes
    _, move = await host.post("/moves", ORDER)

    exit_code, listed = await moves("list", asked)
    published().check_success("GET", "/moves", json.dumps(listed))
    rows = [(row["source_node"], row["path"], row["is_in_doubt"]) for row in listed["moves"]]
    assert (exit_code, rows) == (0, [("east-1", "vm.qmp", True), ("east-1", "web.img", False)])
    assert (await moves("list --check", asked))[0] == 1
    assert await asked.read("/moves") == {"moves": []}
    assert (await asked.post("/moves/cancel", {"id": move["id"]}))[0] == 400
    assert (await asked.post("/moves/cancel", {"id": "none", "scope": "region"}))[0] == 400
    assert (await asked.post("/moves/cancel", {"id": "abc", "scope": "region"}))[0] == 409
    monkeypatch.setattr(terminal, "is_at_terminal", lambda: True)
    assert (await typed("moves cancel --all", asked, reply="n\n")).exit_code == 1
    assert 'dwcp_moves{state="waiting"} 2.0' in await metrics(host)

    exit_code, result = await moves("cancel --all", asked)

    assert (exit_code, result["cancelled"]) == (1, [move["id"]])
    assert "handed over" in result["failed"][0]["message"]
    assert (await moves(f"cancel {move['id']}", host))[0] == 0
    assert [row["id"] for row in (await moves("list --active", host))[1]["moves"]] == ["abc"]


async def test_a_silent_node_is_named_and_its_moves_are_not_denied(east):
    asked, host = east.nodes
    host.unplug()

    exit_code, listed = await moves("list", asked)
    status, refusal = await asked.post("/moves/cancel", {"id": "abc", "scope": "region"})

    assert (exit_code, listed["nodes"], listed["silent"][0]["node"]) == (1, ["east-0"], "east-1")
    assert (status, "east-1" in refusal["error"]["message"]) == (503, True)


async def test_a_dead_nodes_moves_stay_unknown_until_it_is_back(east, tmp_path):
    asked, host = east.nodes
    host.kill()
    await east.settled()

    exit_code, listed = await moves("list", asked)
    status, _ = await asked.post("/moves/cancel", {"id": "abc", "scope": "region"})

    assert (exit_code, status, listed["silent"][0]["node"]) == (1, 503, "east-1")
    assert "consumer group" in listed["silent"][0]["reason"]
    east.launch(host.slot, state=OFF, move={"folder": tmp_path})
    await east.settled()
    exit_code, listed = await moves("list", asked)
    assert (exit_code, [row["id"] for row in listed["moves"]]) == (0, ["abc"])


@pytest.mark.long
async def test_a_node_that_stopped_in_order_is_missed_only_with_an_open_move(east):
    asked, host = east.nodes
    idle = east.launch(state=OFF)
    await east.settled()
    await asyncio.gather(idle.stop(), host.stop())
    await east.settled()

    assert [row["node"] for row in (await moves("list", asked))[1]["silent"]] == ["east-1"]

    idle = east.launch(idle.slot, state=OFF)
    await east.settled()
    idle.kill()
    await east.settled()
    assert len((await moves("list", asked))[1]["silent"]) == 2


def test_a_node_is_missed_beside_its_namesake_until_it_returns_at_any_address():
    first, second, restarted = (Owner("a", f"http://{host}") for host in "xyz")
    departures = Departures().after([first, second], 0).after([first], 1).after([first], 2)

    assert departures.recent(2) == [second]
    assert departures.recent(2 + REMEMBERED_S) == []
    assert departures.after([first, restarted], 3).recent(3) == []


async def test_an_images_progress_leaves_out_what_waits_for_the_link(tmp_path):
    (tmp_path / "web.img").write_bytes(random.Random(0).randbytes(EXTENT_BYTES + 4_096))
    mover, units = Mover(tmp_path, ["west"]), []
    link = mover.open_link("west", "west-0", units.append)
    link.room_bytes = lambda: EXTENT_BYTES // 4 - sum(map(len, units))
    move = mover.start(MoveOrder(**ORDER))
    await until(lambda: units, 60, "the move to begin")
    for index in (0, 1):
        link.on_answer(
            {"move": move.id, "error": "", "is_done": False, "index": index, "held": b""}
        )
    await until(lambda: move.sha256, 60, "all to be queued")

    rows = mover.to_json()
    mover.close_link("west", link)
    await until(lambda: move.breaks, 60, "the break")
    rows += mover.to_json()
    await mover.close()

    quarter = pytest.approx(EXTENT_BYTES / 4, rel=0.01)
    progress = [(row["state"], row["done_bytes"], row["sent_bytes"]) for row in rows]
    assert progress == [("moving", quarter, quarter), ("waiting", quarter, quarter)]


async def test_status_and_metrics_show_a_finished_move_and_one_in_doubt(east, tmp_path):
    host = east.nodes[1]
    (tmp_path / "west").mkdir()
    await east.world["west"].launch(move={"folder": tmp_path / "west"}).ready()
    for fields in ({}, {"dry_run": True}):
        await host.post("/moves", ORDER | fields)
        await until(lambda: host.module("move").mover.to_json()[-1]["state"] == "done", 60, "done")

    shown = await typed("status --check", host)
    scraped = await metrics(host)

    assert (shown.exit_code, shown.stdout.count("web.img")) == (1, 1)
    assert "the guest vm.qmp is paused" in shown.stdout
    assert 'dwcp_problem{kind="move_in_doubt"' in scraped
    assert 'dwcp_moves_ended_total{state="done"} 1.0' in scraped
    sent_bytes = (await host.read("/moves"))["moves"][1]["sent_bytes"]
    assert f'dwcp_move_sent_bytes_total{{peer="west"}} {sent_bytes}.0' in scraped


def test_the_count_of_sent_bytes_does_not_fall_when_a_link_breaks():
    tally = MoveTally()
    for sent_bytes in (9, 4):
        move = MoveStatus("a", MoveOrder(**ORDER), sent_bytes=sent_bytes)
        assert tally.summary([move])["sent_bytes"] == {"west": 9}
