"""A consumer group changes region again and again, and reads each record once.

Both regions have a real node, write, copy each other's topic, and lose their links now and then.
Either some of what is written is aborted, which leaves gaps, or nodes are killed and offset maps
are tiny.
"""

import itertools
import random

from connectors.log import NewRecord, TopicSpec
from streams.mirror.positions import offset_map as offsets
from tests.harness.waiting import pause_s

OTHER = {"east": "west", "west": "east"}
PARTITIONS = 3
GROUP = "billing"


def start(mirrors, region):
    section = {
        "topics": [{"from": OTHER[region], "topic": "orders"}],
        "groups": {"bill*": "east"},
        "encoding": "raw",
        "flush_ms": 50,
    }
    return mirrors.start(region, mirror=section)


def link(mirrors, nodes):
    for source, target in OTHER.items():
        mirrors.link(nodes[source], nodes[target])


def start_both(mirrors, dice):
    """Return each region's node; sessions between them end at any moment."""

    async def keep_linking():
        while True:
            link(mirrors, nodes)
            await pause_s(dice.expovariate(0.1))
            await mirrors.stop(*nodes.values())

    for cluster in mirrors.kafka.values():
        cluster.create(TopicSpec("orders", PARTITIONS))
    mirrors.world.delay_ms = dice.uniform(1, 100)
    nodes = {region: start(mirrors, region) for region in OTHER}
    mirrors.run(keep_linking())
    return nodes


async def keep_writing(mirrors, dice, numbers, aborted_share):
    while True:
        cluster = dice.choice((mirrors.east, mirrors.west))
        is_aborted = dice.random() < aborted_share
        record = NewRecord(None, b"%d" % (-1 if is_aborted else next(numbers)), (), 0)
        cluster.append("orders", dice.randrange(PARTITIONS), record, is_aborted=is_aborted)
        cluster.appended.set()
        await pause_s(dice.expovariate(10))


def consume(cluster, up_to=max):
    """Read each partition up to an offset between the group's and the end, and commit."""
    committed, numbers = cluster.group_offsets.setdefault(GROUP, {}), []
    for topic in sorted(cluster.user_topics()):
        for partition, (_, end) in enumerate(cluster.offsets(topic)):
            offset = committed.get((topic, partition), 0)
            if records := cluster.read(topic, partition, offset, up_to(offset, end)).records:
                numbers += [int(record.value) for record in records]
                committed[topic, partition] = records[-1].offset + 1
    return numbers


async def move(mirrors, node):
    """Ask for a failover into a node's region until it succeeds."""
    while node.homes.require(GROUP).region == node.settings.region:
        await pause_s(1)  # it has not heard of the last move yet
    while not (await mirrors.ask(node, "/mirror/failover", {"group": GROUP}))["moved"]:
        await pause_s(1)


async def assert_each_record_is_read_once(mirrors, monkeypatch, seed, *, has_gaps):
    """Let the group change region four times."""
    monkeypatch.setattr(offsets, "SPANS_MAX", 256 if has_gaps else 8)
    dice, numbers, read = random.Random(seed), itertools.count(), []
    nodes = start_both(mirrors, dice)
    writing = mirrors.run(keep_writing(mirrors, dice, numbers, 0.2 if has_gaps else 0))
    for home in [*OTHER] * 2:
        mirrors.kafka[home].groups_with_members.add(GROUP)
        for _ in range(dice.randint(1, 20)):
            read += consume(mirrors.kafka[home], dice.randint)
            await pause_s(dice.random())
        mirrors.kafka[home].groups_with_members.remove(GROUP)
        await pause_s(dice.expovariate(0.1))
        if not has_gaps:
            killed = dice.choice([*OTHER])
            await mirrors.kill(nodes[killed])
            nodes[killed] = start(mirrors, killed)
            link(mirrors, nodes)
            await mirrors.joined()
        await move(mirrors, nodes[OTHER[home]])
    writing.cancel()
    await pause_s(15)  # for all to be copied
    read += consume(mirrors.east)

    assert sorted(read) == [*range(next(numbers))]
    assert len(read) > 100
