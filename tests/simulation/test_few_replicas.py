"""Topics that were created while brokers were away show in status, until they have replicas."""

import json
import shlex

import pytest

from connectors.log import NewRecord, TopicSpec
from streams import topics
from tests.harness.simulated.nodes.world import LEAN, OFF, Timers, World
from tests.harness.waiting import pause_s
from tests.harness.web_node import ON

CHECKED_S = 65


@pytest.fixture
async def east():
    settings = {"forecast": OFF, "placement": OFF, "mirror": OFF}
    async with World(["east"], settings=settings, rare=Timers.ALL) as world:
        yield world["east"]


async def warnings_with(region, broker_count):
    region.kafka.racks = dict.fromkeys(range(1, broker_count + 1))
    await pause_s(CHECKED_S)
    status = await region.node.read("/status")
    assert status["health"] == "ok", status["problems"]
    return status["problems"]


def plan_of(problem):
    words = shlex.split(problem["remedy"].partition(" run ")[2])
    rows = json.loads(words[1])["partitions"]
    return {(row["topic"], row["partition"]): row["replicas"] for row in rows}


def topics_of(problem):
    return {topic for topic, _ in plan_of(problem)}


async def test_all_own_topics_are_named_until_each_partition_has_three_replicas(east):
    await east.start()
    later = ("dwcp.wal.scheduler", "dwcp.wal.scheduler.stranded.1.2.3", "dwcp.table.prices")
    for name in (*later, "orders"):
        east.cluster.create(TopicSpec(name, 1))

    (problem,) = await warnings_with(east, 4)
    assert (problem["kind"], problem["severity"]) == ("too_few_replicas", "warning")
    assert topics_of(problem) == {*east.cluster.topics()} - {"orders"}
    assert topics_of(problem) >= {topics.STATE, topics.LOG, topics.MERGED, *later}
    assert "min.insync.replicas=2" in problem["remedy"]

    east.kafka.reassigned = plan_of(problem) | {(topics.STATE, 2): [2, 1]}
    (problem,) = await warnings_with(east, 4)
    assert problem["cause"].startswith("the replication factor of dwcp.state is 2,")
    assert plan_of(problem).keys() == {(topics.STATE, 2)}
    assert "min.insync.replicas" not in problem["remedy"]

    assert await warnings_with(east, 2) == []
    east.kafka.reassigned |= plan_of(problem)
    assert await warnings_with(east, 4) == []


@pytest.mark.long
async def test_one_broker_is_no_problem_and_two_are_advised_against(east):
    await east.start()
    assert await warnings_with(east, 1) == []

    (problem,) = await warnings_with(east, 2)
    assert problem["remedy"].startswith("start a third broker first")
    assert {*map(len, plan_of(problem).values())} == {2}


@pytest.mark.long
@pytest.mark.parametrize("factor", [1, 2])
async def test_a_configured_factor_is_meant(east, factor):
    east.configure(state={"replication_factor": factor})
    await east.start()

    assert await warnings_with(east, 3) == []


@pytest.mark.long
async def test_fewer_replicas_than_configured_get_the_command_too(east):
    east.configure(state={"replication_factor": 3})
    await east.start()
    east.kafka.reassigned = {(topics.AUDIT, 0): [2, 1]}

    (problem,) = await warnings_with(east, 3)
    assert (problem["kind"], plan_of(problem)) == ("retention_risk", {(topics.AUDIT, 0): [2, 1, 3]})


@pytest.mark.long
@pytest.mark.parametrize("factor", [None, 1])
async def test_a_node_that_only_mirrors_names_its_mirror_topics_apart(factor):
    async with World(["east", "west"], edges=[], settings=LEAN, rare=Timers.ALL) as world:
        east, west = world
        west.cluster.create(TopicSpec("orders", 1))
        west.cluster.append("orders", 0, NewRecord(b"", b"first"))
        sources = {"west": {"bootstrap": west.bootstrap, "replication_factor": factor}}
        east.configure(state=OFF, group={"id": "mirrors"}, mirror=ON | {"sources": sources})
        await east.start()
        async with east.client() as dwcp:
            await dwcp.copy("orders", "west")

        own, *mirrored = map(topics_of, await warnings_with(east, 3))
        assert own == {topics.REGION, topics.SETTINGS, topics.AUDIT, topics.MIRROR}
        assert mirrored == ([] if factor else [{"west.orders"}])
