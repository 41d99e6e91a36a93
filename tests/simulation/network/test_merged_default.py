"""`dwcp.merged` in regions that have not prepared for it: it harms nothing, and hides nothing."""

import asyncio

import pytest

from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryLog
from schemas.access_errors import KafkaAccessError
from schemas.framing import merged_entity
from streams.topics import MERGED
from tests.harness.erasures import erase
from tests.harness.simulated.nodes.seams import Timers
from tests.harness.web_node import ON, encrypted, one_region, web_world

ANN = "patients/17"
STATE = {"partition_count": 2}
DENIAL = KafkaAccessError(f"Kafka does not allow us DESCRIBE on topic {MERGED}")


class LogWithAcls(MemoryLog):
    """As Kafka does, it hides a denied topic from lists, and still lets a prefix create it."""

    @property
    def _hidden(self):
        return self._cluster.denied_topics

    async def list_topics(self):
        return [name for name in await super().list_topics() if name not in self._hidden]

    async def describe_topics(self, topics):
        return await super().describe_topics([name for name in topics if name not in self._hidden])

    async def inspect_topics(self, topics):
        return await super().inspect_topics(topics) | dict.fromkeys(
            self._hidden & {*topics}, DENIAL
        )

    async def create_topics(self, specs):
        warnings = await super().create_topics(specs)
        self._check(*(spec.name for spec in specs))
        return warnings

    async def topic_ids(self, topics):
        self._check(*topics)
        return await super().topic_ids(topics)

    async def start_offsets(self, topic, *partitions):
        self._check(topic)
        return await super().start_offsets(topic, *partitions)

    def _check(self, *topics):
        if self._hidden.intersection(topics):
            raise DENIAL


@pytest.fixture
async def world(tmp_path):
    async with web_world(["eu", "us"], rare=Timers.BESIDE_STATE) as world:
        for region in world:
            region.make_log = LogWithAcls
            region.configure(state=STATE, **encrypted(tmp_path, "patients"))
        yield world


async def problems(node):
    status = await node.read("/status")
    return [(row["severity"], row["cause"], row["remedy"]) for row in status["problems"]]


def published(region):
    records = [record for number in range(2) for record in region.stored(MERGED, number)]
    return {r.key.decode(): r.value and merged_entity(r.value)["document"] for r in records}


async def test_the_acls_of_the_last_release_stop_only_the_topic(world):
    eu, us = world
    eu.cluster.denied_topics.add(MERGED)
    await world.start()
    await eu.node.write({"entity": ANN, "document": {"name": "Ann"}})
    await eu.node.write({"entity": "vm-1", "document": {"n": 1}})
    await asyncio.sleep(3)
    assert await us.document("vm-1") == {"n": 1}
    async with eu.node.client.get("/watch?prefix=vm-") as watch:
        await us.node.write({"entity": "vm-2", "document": {}})
        while b"vm-2" not in await watch.content.readline():
            pass

    ((severity, cause, remedy),) = await problems(eu.node)
    assert (severity, cause) == ("degraded", f"{MERGED} is not written: {DENIAL}")
    assert remedy == (
        f"run kafka-acls.sh --bootstrap-server {eu.bootstrap} --add --allow-principal "
        "User:ANONYMOUS --operation Create --operation Read --operation Write "
        "--operation DescribeConfigs --topic dwcp.merged"
    )
    code, report = await erase(us.node, ANN, 30)
    assert (code, report["unsearched"]) == (0, [])

    eu.cluster.denied_topics.clear()
    await asyncio.sleep(5)
    assert published(eu).keys() == {"vm-1", "vm-2"}
    assert await problems(eu.node) == []


@pytest.mark.parametrize("is_hidden", [False, True])
async def test_an_erasure_reports_the_topic_that_is_no_longer_written(is_hidden):
    async with one_region("eu", state=STATE, mirror=ON) as region:
        await region.node.write({"entity": ANN, "document": {"name": "Ann"}})
        await asyncio.sleep(1)
        region.make_log = LogWithAcls
        region.cluster.denied_topics.update([MERGED] if is_hidden else [])
        await region.restart(state={"merged_topic": False})

        code, report = await erase(region.node, ANN)

    (row,) = (r for r in report["unsearched" if is_hidden else "readable"] if r["topic"] == MERGED)
    assert (code, row.get("gone_by_s")) == (1, None)


async def test_a_topic_of_that_name_is_neither_changed_nor_to_be_changed(world):
    eu = world["eu"]
    eu.cluster.create(TopicSpec(MERGED, 2, 1, {"cleanup.policy": "compact,delete"}))
    eu.cluster.append(MERGED, 1, NewRecord(ANN.encode(), b"theirs"))
    before = eu.cluster.inspect(MERGED), eu.cluster.offsets(MERGED)
    await world.start()
    await eu.node.write({"entity": ANN, "document": {"name": "Ann"}})
    await asyncio.sleep(5)
    await erase(eu.node, ANN)

    assert (eu.cluster.inspect(MERGED), eu.cluster.offsets(MERGED)) == before
    ((_, cause, remedy),) = await problems(eu.node)
    assert "another application" in cause
    assert "alter" not in cause + remedy


async def test_a_node_without_it_is_only_a_warning_until_the_topic_was_written():
    async with one_region("eu", state=STATE | {"merged_topic": False}) as region:
        new = await region.launch(state={"merged_topic": True}).ready()
        await region.settled()
        assert [row[0] for row in await problems(new)] == ["warning"]

        await region.node.stop()
        await asyncio.sleep(5)
        assert await problems(new) == []

        await region.launch().ready()
        await region.settled()
        assert [row[0] for row in await problems(new)] == ["degraded"]


async def test_a_node_without_state_serves_it_and_needs_no_setting():
    async with one_region("eu", state=STATE) as region:
        await region.node.write({"entity": "vm-1", "document": {"n": 1}})
        front = await region.launch(state={"enabled": False}).ready()
        await region.settled()

        async with front.client.get("/watch?from=start") as watch:
            while b"vm-1" not in await watch.content.readline():
                pass
        assert await problems(front) == await problems(region.node) == []


async def test_clear_text_of_an_encrypted_key_space_stays_out(tmp_path):
    async with one_region("eu", state=STATE, **encrypted(tmp_path, "patients")) as region:
        await region.node.write({"entity": "patients/1", "document": {"name": "Bob"}})
        await asyncio.sleep(1)
        await region.produce({"entity": "patients/1", "patch": {"/ward": "Oncology"}})
        await region.produce({"entity": ANN, "document": {"name": "Ann"}})
        await asyncio.sleep(1)
        assert published(region).keys() == {"patients/1"}
        assert not any(word in published(region)["patients/1"] for word in ("Bob", "Oncology"))
        assert any(MERGED in cause for _, cause, _ in await problems(region.node))

        await region.node.write({"entity": ANN, "document": {"name": "Ann"}})
        await region.node.write({"entity": "patients/1", "document": None})
        await asyncio.sleep(1)
        assert published(region)["patients/1"] is None
        assert published(region)[ANN].startswith('{"jwe"')
        assert not any(MERGED in cause for _, cause, _ in await problems(region.node))
