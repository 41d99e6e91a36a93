"""Mirrors between regions with real links and tunnels; for tests that are `topology.simulated`."""

from unittest.mock import patch

from connectors.log import NewRecord, TopicSpec
from streams import topics
from streams.security.residency import Residency
from tests.harness.simulated.topology import federate

LINE = ["ab", "bc", "cd"]


def values(region, topic):
    return [r.value for r in region.records(topic)] if topic in region.cluster.topics() else []


def row(region, topic):
    return next(
        r for r in region.node.mirror.to_json() if (r["to"], r["topic"]) == (region.name, topic)
    )


async def mirroring(edges, rules, **residencies):
    """Start regions; a has one record in each of `orders`, its consensus log and `dwcp.merged`."""
    federation = await federate(edges, partition_count=1)
    for name, region in federation.regions.items():
        residency = residencies.get(name, Residency())
        region.configure(
            mirror={"enabled": True},
            residency={"topics": residency.topics, "key_spaces": residency.key_spaces},
        )
    for topic in ("orders", topics.LOG, topics.MERGED):
        federation["a"].cluster.create(TopicSpec(topic, 1))
        federation["a"].cluster.append(topic, 0, NewRecord(b"patients/1", b"first"))
    with patch("streams.mirror.source.catalog.LIST_S", 1):  # each hop has to find its new topic
        await federation.start()
        for name, own_rules in rules.items():  # a file may not name all topics of distant regions
            await federation[name].node.mirror.rule_store.save(own_rules)
        await federation.sleep(6)
    return federation
