"""Two topics of several partitions, for `Sessions` with a slow Kafka and a small window."""

from connectors.log import TopicSpec
from streams.mirror.registry.client import Registry
from streams.mirror.rules.rule import Rule
from tests.harness.simulated.mirror_sessions import SlowLog

TOPICS = ("orders", "payments")
ORDERS = ("orders", 0)
PARTITIONS = 4
_RULES = [Rule("east", "orders", schema_ids=True), Rule("east", "payments")]
# No record names a schema, so the registry is never asked.
_SETTINGS = {"log": SlowLog, "window_bytes": 2_000, "registry": Registry("")}


def start_orders(regions):
    regions.topic = ORDERS[0]
    for topic in TOPICS:
        regions.east.create(TopicSpec(topic, PARTITIONS))
    regions.source = east_node(regions)
    regions.target = regions.start("west", _RULES, **_SETTINGS)


def east_node(regions):
    return regions.node("east", **_SETTINGS)


async def restart_target(regions):
    """Kill the target node, and start one that knows only what Kafka holds."""
    await regions.kill(regions.target)
    regions.target = regions.start("west", _RULES, **_SETTINGS)
