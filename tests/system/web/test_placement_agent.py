"""The agent `place_tasks` on a log in memory: graphs in, placements out."""

import json
from collections import Counter

import pytest
from aiohttp import web
from aiohttp.test_utils import TestClient, TestServer

from connectors.follower import Follower, Update
from connectors.log import LogRecord, NewRecord
from connectors.memory import MemoryLog
from connectors.records import records_until
from connectors.retries import describe
from schemas.registry import Record, decode_event, encode_event
from streams import topics
from streams.links.questions import CapacityAnswer
from streams.placement import agent
from streams.placement.agent import (
    Placing,
    look_at_due,
    newest_events,
    take_graph,
)
from streams.placement.placements import Placements
from streams.state.records.dead_letter_writer import DeadLetterWriter
from streams.state.records.dead_letters import read_dead_letter
from streams.web.placements import add_routes
from tests.harness.memory_region import (
    in_background,
    new_cluster,
)
from tests.harness.waiting import until
from transport.amst.capacity import Capacity


def task_graph(*, slow: str = "", state_bytes: int = 0) -> Record:
    """Twenty chains of two tasks, each with a gigabyte in between; some need thrice the time."""
    names = [f"{chain}{step}" for chain in "abcdefghijklmnopqrst" for step in (0, 1)]
    tasks = [
        {"name": name, "work_s": 300 if name[0] in slow else 100, "state_bytes": state_bytes}
        for name in names
    ]
    files = [
        {"name": one, "size_bytes": 10**9, "writer": one, "readers": [other]}
        for one, other in zip(names[::2], names[1::2], strict=True)
    ]
    return {"name": "shop", "tasks": tasks, "files": files}


class Agent:
    """What a node runs of the agent, without Faust."""

    def __init__(self, log: MemoryLog) -> None:
        self.log = log
        self.is_first = True
        self.placements = Placements()
        letters = DeadLetterWriter("eu", log)
        self.placing = Placing(("eu", "us"), log, letters, lambda: self.is_first)

    async def take(self, record: LogRecord) -> None:
        await take_graph(self.placements, self.placing, record)
        await look_at_due(self.placements, self.placing)

    async def catch_up(self):
        for record in await self._records(topics.TASKS, self.placements.next_offset):
            await self.take(record)
        placed = await self._records(topics.PLACEMENTS, 0)
        update = Update(placed, len(placed), is_first=True, is_caught_up=True)
        await agent.take_placements(self.placements, update)

    async def _records(self, topic, offset):
        ends = await self.log.end_offsets(topic)
        return [record async for _, record in records_until(self.log, topic, {0: offset}, ends)]

    def client(self):
        app = web.Application()
        add_routes(app, self.placements, self.placing)
        return TestClient(TestServer(app))

    def running(self):
        return in_background(Follower(self.log, topics.TASKS).each(self.take))

    async def write(self, graph: Record) -> None:
        value = encode_event("TaskGraph", graph)
        await self.log.append(topics.TASKS, 0, [NewRecord(graph["name"].encode(), value)])

    async def placed(self) -> Record:
        newest = await newest_events(self.log, topics.PLACEMENTS, "Placement")
        return newest.get("shop", {"reason": None, "assignment": {}, "moves": []})


@pytest.fixture
async def node() -> Agent:
    return Agent(MemoryLog(new_cluster(clock=lambda: 1_790_000_000_000)))


async def test_a_graph_is_placed_and_a_few_tasks_move_when_the_load_changes(node: Agent) -> None:
    async with node.running():
        await node.write(task_graph())
        await until(lambda: "shop" in node.placements.newest, 60, "a placement")
        first = await node.placed()
        region = first["assignment"]["a0"]
        slow = "".join({task[0] for task, at in first["assignment"].items() if at == region})
        await node.write(task_graph(slow=slow))

        async def is_moved() -> bool:
            return bool((await node.placed())["moves"])

        await until(is_moved, 60, "moves")
        second = await node.placed()

    assert (first["reason"], first["cross_bytes"], first["moves"]) == ("new", 0, [])
    assert Counter(first["assignment"].values()) == {"eu": 20, "us": 20}
    assert second["reason"] == "rebalance"
    assert 1 <= len(second["moves"]) <= 4
    assert {move["from_region"] for move in second["moves"]} == {region}


async def test_what_costs_more_to_move_than_it_saves_stays(node: Agent) -> None:
    await node.write(task_graph(state_bytes=10**13))
    async with node.running():
        await until(lambda: "shop" in node.placements.newest, 60, "a placement")
        first = await node.placed()
        slow = "".join({task[0] for task, at in first["assignment"].items() if at == "eu"})
        await node.write(task_graph(slow=slow, state_bytes=10**13))
        await node.write(task_graph() | {"name": "next"})
        await until(lambda: "next" in node.placements.newest, 60, "the graph behind it")

        second = await node.placed()

    assert (second["assignment"], second["moves"]) == (first["assignment"], [])
    assert second["lif"] == pytest.approx(0.5)


async def test_only_one_node_places_and_the_next_one_goes_on(node: Agent) -> None:
    other = Agent(node.log)
    other.is_first = False
    async with node.running(), other.running():
        await node.write(task_graph())
        await until(lambda: "shop" in node.placements.newest, 60, "a placement")
        await until(lambda: "shop" in other.placements.graphs, 60, "the graph at the other node")
        assert not other.placements.newest

        placed = await node.placed()
        node.is_first, other.is_first = False, True
        await node.write(task_graph())  # as it was
        await until(lambda: "shop" in other.placements.newest, 60, "a look by the other node")
        assert await node.placed() == placed


async def test_what_is_no_graph_is_a_dead_letter_and_the_next_is_placed(node: Agent) -> None:
    await node.log.append(topics.TASKS, 0, [NewRecord(b"x", b"{}")])
    async with node.running():
        await node.write(task_graph())
        await until(lambda: "shop" in node.placements.newest, 60, "a placement")
        (letter,) = (await node.log.read(topics.DEADLETTER, 0, 0, 1)).records

    assert read_dead_letter(letter.value or b"")["reason"] == "TaskGraph"


async def test_a_graph_that_cannot_be_placed_is_a_dead_letter(node: Agent) -> None:
    graph = task_graph()
    graph["tasks"][3]["region"] = "mars"
    await node.write(graph)
    async with node.running():
        letters = topics.DEADLETTER

        async def is_written() -> bool:
            return (await node.log.end_offsets(letters))[0] > 0

        await until(is_written, 60, "a dead letter")
        (letter,) = (await node.log.read(letters, 0, 0, 1)).records

    assert "task 'b1', region = 'mars'" in read_dead_letter(letter.value or b"")["detail"]


def pinned_gigabyte():
    tasks = [{"name": region, "region": region} for region in ("eu", "us")]
    file = {"name": "dump", "size_bytes": 10**9, "writer": "eu", "readers": ["us"]}
    return {"name": "shop", "tasks": tasks, "files": [file]}


async def test_a_lower_bound_is_not_taken_for_the_capacity(node):
    capacities = [Capacity(9_000, 9_000, is_lower_bound=True), Capacity(5e6, 4e6)]

    async def ask(_peer, _question):
        return CapacityAnswer(capacities.pop(0))

    node.placing = node.placing._replace(ask_capacity=ask)
    shown = []
    async with node.client() as client:
        while capacities:
            await node.write(pinned_gigabyte())
            await node.catch_up()
            shown.append(await (await client.get("/placements/shop")).json())

    assumed, measured = shown
    assert (assumed["transfer_s"], assumed["assumed_links"]) == (8, [["eu", "us"]])
    assert "eu to us" in assumed["warnings"][0]
    assert (measured["transfer_s"], measured["assumed_links"]) == (pytest.approx(200), [])


async def test_a_json_graph_in_the_topic_is_placed(node):
    graph = task_graph(state_bytes=7e9)
    await node.log.append(topics.TASKS, 0, [NewRecord(b"shop", json.dumps(graph).encode())])

    async with node.running():
        await until(lambda: "shop" in node.placements.newest, 60, "a placement")

    assert Counter((await node.placed())["assignment"].values()) == {"eu": 20, "us": 20}
    assert "shop" in await newest_events(node.log, topics.TASKS, "TaskGraph")


async def test_a_posted_graph_is_checked_and_stored_as_avro(node):
    app = web.Application()
    add_routes(app, node.placements, node.placing)
    refused = {
        "name the graph": {"tasks": [{"name": "a"}]},
        "choose one of eu, us": {"name": "g", "tasks": [{"name": "a", "region": "mars"}]},
        "work_s = True": {"name": "g", "tasks": [{"name": "a", "work_s": True}]},
        "not a task graph": 7,
    }

    async with TestClient(TestServer(app)) as client:
        for cause, body in refused.items():
            answer = await client.post("/placements", json=body)
            assert answer.status == 400
            assert cause in (await answer.json())["error"]["message"]
        assert (await client.post("/placements?dry_run=true", json=task_graph())).status == 200
        answer = await client.post("/placements", json=task_graph(state_bytes=7e9))
        assert (answer.status, await answer.json()) == (202, {"graph": "shop", "tasks": 40})

    ends = await node.log.end_offsets(topics.TASKS)
    ((_, record),) = [item async for item in records_until(node.log, topics.TASKS, {0: 0}, ends)]
    assert record.key == b"shop"
    assert decode_event(record.value)[1]["tasks"][0]["state_bytes"] == 7_000_000_000


async def test_any_node_shows_an_assignment_and_deletes_its_graph(node):
    other = Agent(node.log)
    other.is_first = False
    path = "/placements/team/shop"
    await node.write(task_graph() | {"name": "team/shop"})
    await other.catch_up()

    async with other.client() as client:
        assert (await client.get(path)).status == 503
        await node.catch_up()
        await other.catch_up()
        shown = await (await client.get(path)).json()
        assert Counter(shown["assignment"].values()) == shown["tasks"] == {"eu": 20, "us": 20}

        assert (await client.delete(path)).status == 200
        await other.catch_up()
        assert [(await call(path)).status for call in (client.get, client.delete)] == [404, 404]
        assert await (await client.get("/placements")).json() == {"placements": []}
    assert await newest_events(node.log, topics.PLACEMENTS, "Placement") == {}


async def test_a_graph_that_is_deleted_during_a_decision_gets_no_placement(node):
    await node.write(task_graph())
    await agent.delete_graph(node.log, "shop")
    await node.catch_up()

    assert await newest_events(node.log, topics.PLACEMENTS, "Placement") == {}


async def test_a_posted_graph_may_split_cycles_and_is_told_of_unknown_regions(node):
    edges = {"ab": 1, "ba": 1, "ac": 900, "bd": 900}
    graph = {
        "name": "shop",
        "split_cycles": True,
        "regions": [{"name": "eu"}, {"name": "su"}],
        "tasks": [{"name": name} for name in "abcd"],
        "files": [
            {"name": ends, "size_bytes": size, "writer": ends[0], "readers": [ends[1]]}
            for ends, size in edges.items()
        ],
    }
    async with node.client() as client:
        answer = await (await client.post("/placements", json=graph)).json()
    await node.catch_up()

    assert answer["warnings"] == ["regions: unknown region 'su'; the regions are eu, us"]
    assert (await node.placed())["cross_bytes"] == 2


async def test_a_graph_waits_for_its_only_region_to_come_back(node):
    for now_s in (0, 10):
        node.placements.learn_unreachable(["us"], now_s)
    await node.write(task_graph() | {"regions": [{"name": "us"}]})
    await node.catch_up()
    assert "all are down" in str(node.placements.troubles["shop"])
    assert describe(node.placements.troubles["shop"]).startswith("it cannot be placed: GET")

    node.placements.learn_unreachable([], 15)
    await look_at_due(node.placements, node.placing)
    assert set((await node.placed())["assignment"].values()) == {"us"}
    assert node.placements.troubles == {}
