"""Copies are not copied again, and a region's own topics are, whatever patterns match them."""

from connectors.encryption import KEYS_TOPIC
from connectors.log import TopicSpec
from streams.mirror.rules.rule import Rule
from tests.harness.waiting import pause_s

REGIONS = ("east", "west", "north")


def node(sessions, region, *rules):
    return sessions.node(region, rules, always=(KEYS_TOPIC,))


def link(sessions, *pairs):
    for source, target in pairs:
        sessions.run(target.run(), target)
        sessions.link(source, target)


async def test_a_pattern_that_keeps_names_does_not_hold_back_a_region_s_own_topics(sessions):
    def copies():
        return {name for name in north.topics() if name.startswith(REGIONS)}

    east, west, north = sessions.east, sessions.west, sessions.add_region("north")
    east.create(TopicSpec("orders", 1))
    west.create(TopicSpec("audit", 1))
    east.write("orders", "east")
    for topic in ("audit", KEYS_TOPIC):
        west.write(topic, "west")
    takes_all = Rule("east", "*", same_name=True)
    middle, target = node(sessions, "west", takes_all), node(sessions, "north", Rule("west", "*"))
    link(sessions, (node(sessions, "east"), middle), (middle, target))
    await pause_s(60)

    assert west.values("orders") == "east"
    assert copies() == {"west.audit", f"west.{KEYS_TOPIC}"}
    assert north.values(f"west.{KEYS_TOPIC}") == "west"

    await sessions.stop()
    link(sessions, (node(sessions, "west", takes_all), target))  # restarted, while east is away
    await pause_s(60)
    assert copies() == {"west.audit", f"west.{KEYS_TOPIC}"}


async def test_a_ring_of_regions_that_keep_names_is_no_loop(sessions):
    sessions.add_region("north")
    for cluster in sessions.kafka.values():
        cluster.create(TopicSpec("orders", 1))
    nodes = [
        node(sessions, region, Rule(REGIONS[number - 1], "*", same_name=True))
        for number, region in enumerate(REGIONS)
    ]
    link(sessions, *zip(nodes, nodes[1:] + nodes[:1], strict=True))
    for _ in range(20):
        await pause_s(1)
        sessions.east.write("orders", "east")
    await pause_s(40)

    assert sessions.east.values("orders").split() == ["east"] * 20
    assert all(len(cluster.records("orders")) <= 20 for cluster in sessions.kafka.values())
