"""Copies are not copied again, and a region's own topics are, whatever patterns match them."""

from connectors.encryption import KEYS_TOPIC
from connectors.log import TopicSpec
from streams.mirror.rules.rule import Rule
from tests.harness.waiting import pause_s

REGIONS = ("east", "west", "north")


def node(mirrors, region, *rules):
    return mirrors.node(region, rules, always=(KEYS_TOPIC,))


def link(mirrors, *pairs):
    for source, target in pairs:
        mirrors.run(target.run(), target)
        mirrors.link(source, target)


async def test_a_pattern_that_keeps_names_does_not_hold_back_a_region_s_own_topics(mirrors):
    def copies():
        return {name for name in north.topics() if name.startswith(REGIONS)}

    east, west, north = mirrors.east, mirrors.west, mirrors.add_region("north")
    east.create(TopicSpec("orders", 1))
    west.create(TopicSpec("audit", 1))
    east.write("orders", "east")
    for topic in ("audit", KEYS_TOPIC):
        west.write(topic, "west")
    takes_all = Rule("east", "*", same_name=True)
    middle, target = node(mirrors, "west", takes_all), node(mirrors, "north", Rule("west", "*"))
    link(mirrors, (node(mirrors, "east"), middle), (middle, target))
    await pause_s(60)

    assert west.values("orders") == "east"
    assert copies() == {"west.audit", f"west.{KEYS_TOPIC}"}
    assert north.values(f"west.{KEYS_TOPIC}") == "west"

    await mirrors.stop()
    link(mirrors, (node(mirrors, "west", takes_all), target))  # restarted, while east is away
    await pause_s(60)
    assert copies() == {"west.audit", f"west.{KEYS_TOPIC}"}


async def test_a_ring_of_regions_that_keep_names_is_no_loop(mirrors):
    mirrors.add_region("north")
    for cluster in mirrors.kafka.values():
        cluster.create(TopicSpec("orders", 1))
    nodes = [
        node(mirrors, region, Rule(REGIONS[number - 1], "*", same_name=True))
        for number, region in enumerate(REGIONS)
    ]
    link(mirrors, *zip(nodes, nodes[1:] + nodes[:1], strict=True))
    for _ in range(20):
        await pause_s(1)
        mirrors.east.write("orders", "east")
    await pause_s(40)

    assert mirrors.east.values("orders").split() == ["east"] * 20
    assert all(len(cluster.records("orders")) <= 20 for cluster in mirrors.kafka.values())
