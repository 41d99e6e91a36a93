"""Today's nodes start on the Kafka clusters that the first release has left."""

import asyncio
import json

import pytest

from connectors.kafka.log import KafkaLog
from connectors.log import TopicSpec
from connectors.producer import StateProducer
from dwcp.node.baselines_topic import add_retention
from schemas.errors import LogError
from streams.topics import BASELINES, TopicSettings, topic_specs
from tests.harness.clusters import InMemory
from tests.harness.regions import Regions, running
from tests.harness.releases import CURRENT, FIRST, cached_release
from tests.harness.servers import call
from tests.harness.stock import StockKafka
from tests.harness.upgrade.released_node import ReleasedNode, request, until_shown


@pytest.mark.parametrize(("may_alter", "policy"), [(True, "compact,delete"), (False, "compact")])
async def test_the_old_baselines_topic_is_altered_or_accepted(may_alter, policy, monkeypatch):
    async def refuse(*_):
        raise LogError("not authorized")

    log = InMemory().log
    settings = {"cleanup.policy": "compact", "segment.ms": "1234"}
    await log.create_topics([TopicSpec(BASELINES, 1, settings=settings)])
    if not may_alter:
        monkeypatch.setattr(log, "set_topic_settings", refuse)

    await log.create_topics(await add_retention(log, topic_specs(TopicSettings())))

    (topic,) = await log.describe_topics([BASELINES])
    assert (topic.settings["cleanup.policy"], topic.settings["segment.ms"]) == (policy, "1234")


class FirstNode(ReleasedNode):
    async def start(self, config):
        self.command = "start" if self.release is CURRENT else "region"
        unknown = ("state", "move", "web")
        await super().start({key: value for key, value in config.items() if key not in unknown})


@pytest.fixture(scope="module")
def upgraded(tmp_path_factory):
    """Two regions that have run the first release, and now run this one."""
    folder = tmp_path_factory.mktemp("upgraded")
    cluster = Regions(folder, node_class=FirstNode)
    for region in cluster.regions.values():
        region.nodes[0].release = cached_release(FIRST)

    async def upgrade(east, west):
        for region, peer in ((east, west), (west, east)):
            change = {"entity": f"vm-{region.name}", "type": "vm", "document": {"power": "on"}}
            await request(region, "/state", change)
            await until_shown(peer, f"/state/vm-{region.name}", "power")
        StockKafka(west.broker.bootstrap).write("dwcp.state", [b"not Avro"])
        await request(east, "/baselines", {})
        await request(east, "/state", {"entity": "vm-west", "type": "vm", "document": None})
        await until_shown(west, "/state/vm-west", "error")
        await asyncio.gather(east.stop_node(), west.stop_node())
        east.nodes[0].release = west.nodes[0].release = CURRENT
        await asyncio.gather(east.start_node(), west.start_node())

    with running(cluster):
        call(upgrade(*cluster.regions.values()))
        yield cluster.regions.values()


async def test_their_state_and_baselines_are_kept(upgraded):
    east, _ = upgraded
    async with KafkaLog({"bootstrap_servers": east.broker.bootstrap}) as log:
        async with StateProducer(log, region="east", name="old") as states:
            await states.patch("vm-east", {"/cores": 2})
        (baselines,) = await log.describe_topics([BASELINES])
    for region in upgraded:
        await until_shown(region, "/state/vm-east", "cores")
        lines = (await request(region, "/state")).splitlines()
        assert [json.loads(line)["document"] for line in lines] == [{"power": "on", "cores": 2}]
    assert baselines.settings["cleanup.policy"] == "compact,delete"
