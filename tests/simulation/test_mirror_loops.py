"""Copies are not copied again, and a region's own topics are, whatever patterns match them."""

import asyncio

from connectors.encryption import KEYS_TOPIC
from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from streams import topics
from streams.mirror.io.mirror import Mirror, MirrorSettings
from streams.mirror.rules import Rule
from tests.harness.simulated.mirror import SLOTS, Schedule, World, _link, _values
from tests.harness.virtual_time import run

REGIONS = ("eu", "us", "ap")


class Region:
    """One region with topics of its own, of one partition each."""

    def __init__(self, name: str, *own: str) -> None:
        self.name = name
        self.cluster = MemoryCluster(lambda: 0)
        for spec in topics.topic_specs(topics.TopicSettings(SLOTS)):
            self.cluster.create(spec)
        for topic in own:
            self.cluster.create(TopicSpec(topic, 1))

    def write(self, topic: str) -> None:
        self.cluster.append(topic, 0, NewRecord(b"k", self.name.encode(), (), 0))
        self.cluster.appended.set()

    def node(self, *rules: Rule) -> Mirror:
        """Start a node, which knows what Kafka has."""
        peers = tuple(name for name in REGIONS if name != self.name)
        settings = MirrorSettings(self.name, peers, SLOTS, always=(KEYS_TOPIC,))
        return Mirror(settings, MemoryLog(self.cluster), rules)

    def copies(self) -> set[str]:
        return {name for name in self.cluster.topics() if name.startswith(REGIONS)}


async def link(*pairs: tuple[Mirror, Mirror]) -> None:
    """Connect sources with targets for a minute."""
    world = World(Schedule(0, failures=0, records=0))
    everything = frozenset(range(SLOTS))
    async with asyncio.TaskGroup() as tasks:
        running = [tasks.create_task(target.run()) for _, target in pairs]
        await _link(world, 60, [(*pair, everything) for pair in pairs], is_calm=True)
        for task in running:
            task.cancel()


def test_a_pattern_that_keeps_names_does_not_hold_back_a_region_s_own_topics() -> None:
    async def test() -> None:
        eu, us, ap = Region("eu", "orders"), Region("us", "audit"), Region("ap")
        for region, topic in ((eu, "orders"), (us, "audit"), (us, KEYS_TOPIC)):
            region.write(topic)
        takes_all = Rule("eu", "*", same_name=True)
        target = ap.node(Rule("us", "*"))
        await link((eu.node(), middle := us.node(takes_all)), (middle, target))

        assert _values(us.cluster, "orders", 0) == [b"eu"]
        assert ap.copies() == {"us.audit", f"us.{KEYS_TOPIC}"}
        assert _values(ap.cluster, f"us.{KEYS_TOPIC}", 0) == [b"us"]
        await link((us.node(takes_all), target))  # after a restart, while `eu` is away
        assert ap.copies() == {"us.audit", f"us.{KEYS_TOPIC}"}

    run(test())


def test_a_ring_of_regions_that_keep_names_is_no_loop() -> None:
    async def test() -> None:
        regions = [Region(name, "orders") for name in REGIONS]
        nodes = [
            region.node(Rule(REGIONS[number - 1], "*", same_name=True))
            for number, region in enumerate(regions)
        ]
        linked = asyncio.ensure_future(link(*zip(nodes, nodes[1:] + nodes[:1], strict=True)))
        for _ in range(20):
            await asyncio.sleep(1)
            regions[0].write("orders")
        await linked
        found = [_values(region.cluster, "orders", 0) for region in regions]
        assert found[0] == [b"eu"] * 20
        assert all(len(values) <= 20 for values in found)

    run(test())
