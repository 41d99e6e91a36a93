"""No default of the brokers deletes records of DWCP's own topics unnoticed."""

import asyncio
import shlex
from dataclasses import replace

import pytest

from connectors.memory import MemoryLog
from streams import topics
from tests.harness.simulated.nodes.world import OFF, Timers, World

SETTINGS = {"forecast": OFF, "placement": OFF}
KAFKA_DEFAULTS = {"retention.bytes": "-1", "delete.retention.ms": "86400000"}
SMALL_DEFAULTS = {"retention.bytes": "1048576", "delete.retention.ms": "1000"}
CHECKED_S = 65


@pytest.fixture
async def east():
    async with World(["east"], settings=SETTINGS, rare=Timers.ALL) as world:
        yield world["east"]


def create_inheriting(cluster, *names):
    for spec in topics.topic_specs(topics.TopicSettings()):
        if spec.name in names:
            own = {k: v for k, v in spec.settings.items() if k not in KAFKA_DEFAULTS}
            cluster.create(replace(spec, settings=own))


async def problems_of(region):
    status = await region.node.read("/status")
    assert status["health"] == "ok"
    return {row["cause"].split()[0]: row for row in status["problems"]}


@pytest.mark.long
async def test_new_topics_inherit_no_limit(east):
    east.cluster.default_settings |= SMALL_DEFAULTS
    await east.start()
    await asyncio.sleep(CHECKED_S)

    found = {name: east.cluster.inspect(name).effective_settings for name in east.cluster.topics()}
    expiring = [settings for settings in found.values() if "delete" in settings["cleanup.policy"]]
    assert {settings["retention.bytes"] for settings in expiring} == {"-1", str(1 << 30)}
    assert found[topics.SETTINGS]["delete.retention.ms"] == "86400000"
    assert found[topics.KEYS]["delete.retention.ms"] == "604800000"
    assert await problems_of(east) == {}


@pytest.mark.long
async def test_existing_topics_get_a_warning_and_its_command_once_a_default_is_unsafe(east):
    cluster, names = east.cluster, {topics.STATE, topics.AUDIT, topics.KEYS}
    cluster.default_settings |= KAFKA_DEFAULTS
    create_inheriting(cluster, *names)
    await east.start()
    assert await problems_of(east) == {}

    cluster.default_settings |= SMALL_DEFAULTS
    await asyncio.sleep(2 * CHECKED_S)

    problems = await problems_of(east)
    assert problems.keys() == names
    assert {row["severity"] for row in problems.values()} == {"warning"}
    assert "retention.bytes = 1048576" in problems[topics.STATE]["cause"]
    assert "retention.bytes" not in cluster.inspect(topics.STATE).own_settings
    logged = [e["remedy"] for *_, e in east.world.events if e["event"] == "topic.unsafe"]
    assert sorted(logged) == sorted(row["remedy"] for row in problems.values())

    for row in problems.values():
        words = shlex.split(row["remedy"])
        assert words[words.index("--bootstrap-server") + 1] == east.bootstrap
        changes = dict(change.split("=") for change in words[-1].split(","))
        await MemoryLog(cluster).alter_topic_settings(words[-3], changes)
    await asyncio.sleep(CHECKED_S)
    assert await problems_of(east) == {}


async def test_settings_that_cannot_be_read_are_not_called_safe(east):
    await east.start()
    east.cluster.denied_topics.add(topics.AUDIT)
    await asyncio.sleep(CHECKED_S)

    assert "DESCRIBE_CONFIGS" in (await problems_of(east))[topics.AUDIT]["cause"]


async def test_a_cluster_may_choose_the_replica_count(east):
    class OneReplica(MemoryLog):
        async def create_topics(self, specs):
            for spec in specs:
                own = {**spec.settings, "min.insync.replicas": "1"}
                east.cluster.create(replace(spec, replication_factor=1, settings=own))
            return await super().create_topics(specs)

    east.make_log = OneReplica
    east.configure(state={"replication_factor": 3})
    await east.start()
    async with east.client() as dwcp:
        await dwcp.put("vm-17", {"power": "on"}, type="vm")

    (problem,) = (await problems_of(east)).values()
    assert topics.LOG in problem["cause"]
    assert "state.replication_factor: 1" in problem["remedy"]
