"""The retention of the state topics beside a node of the previous release, and after a rollback."""

import pytest

from streams.topics import APPLIED
from tests.harness.asking import eventually, until_document
from tests.harness.kafka_tools import run_kafka_tools
from tests.harness.markdown import shell_blocks
from tests.harness.regions import Regions, running
from tests.harness.releases import CURRENT, PREVIOUS, cached_release
from tests.harness.repository import ROOT, text_of
from tests.harness.simulated.nodes.world import LEAN
from tests.harness.stock import StockKafka
from tests.harness.upgrade.released_node import ReleasedNode, request, until_shown

pytestmark = [
    pytest.mark.long("simulation/network/test_retention.py, without an earlier release"),
    pytest.mark.timeout(600),
]

WEEK = {"604800000"}
LIFTED = {"9000000000168"}
ROLLBACK = {"state": {"merge_rules": 2, "merged_topic": True}, "link": {"members_only": True}}


async def test_retention_is_lifted_only_between_an_upgrade_and_its_rollback(tmp_path):
    old = cached_release(PREVIOUS)
    options = {"node_count": 2, "partition_count": 2, "node_config": LEAN | ROLLBACK}
    regions = Regions(tmp_path, ("east",), node_class=ReleasedNode, **options)
    (east,) = regions.regions.values()
    first, second = east.nodes
    first.release = second.release = old

    def retentions():
        kafka = StockKafka(east.broker.bootstrap)
        return {kafka.settings(topic)["retention.ms"] for topic in APPLIED}

    async def is_lifted():
        return retentions() == LIFTED

    async def replace(node, release):
        await node.stop()
        node.release = release
        await east.start_node(east.nodes.index(node))

    with running(regions):
        await request(first, "/state", {"changes": [{"entity": "vm", "document": {"n": 1}}]})
        await replace(first, CURRENT)
        await until_shown(first, "/status", "loses changes if all nodes are off")
        assert retentions() == WEEK

        await replace(second, CURRENT)
        await eventually(is_lifted, "the lifted retention")

        await replace(first, old)
        await until_shown(second, "/status", "grows and keeps erased data")
        await replace(second, old)
        assert retentions() == LIFTED
        blocks = dict(shell_blocks(text_of(ROOT / "docs/reference/topics.md")))
        restoring = blocks["Retention of changes"].replace("kafka.eu:9092", east.broker.bootstrap)
        await run_kafka_tools(restoring, tmp_path)
        assert retentions() == WEEK
        await until_document(second, "vm", {"n": 1})
