"""A consumer group changes region again and again, and reads each record once.

In virtual time: the product's loops, logs and groups in memory. Both regions write, copy each
other's topic, and lose their links now and then. Either some of what is written is aborted, which
leaves gaps, or nodes are killed and offset maps are tiny.
"""

import asyncio
import itertools
import random

from connectors.log import NewRecord, TopicSpec
from schemas.errors import LogUnavailableError
from streams.mirror.groups.homes import Home
from streams.mirror.offset_sync.reports import move_report
from streams.mirror.positions import offset_map as offsets
from streams.mirror.rules.rule import Rule
from tests.harness.waiting import pause_s

OTHER = {"east": "west", "west": "east"}
PARTITIONS = 3
GROUP = "billing"


def start(mirrors, region):
    rules, homes = [Rule(OTHER[region], "orders")], [Home("bill*", "east")]
    return mirrors.start(region, rules, homes, has_window=False, flush_s=0.05)


def start_both(mirrors, dice):
    """Return each region's node; sessions between them end at any moment."""

    async def keep_linking(source, target):
        while True:
            session = mirrors.link(nodes[source], nodes[target], dice=dice)
            await asyncio.wait([session], timeout=dice.expovariate(0.1))
            session.cancel()
            await asyncio.wait([session])
            await pause_s(0.001)  # a killed node is replaced meanwhile

    for cluster in mirrors.kafka.values():
        cluster.create(TopicSpec("orders", PARTITIONS))
    for ends in OTHER.items():
        mirrors.run(keep_linking(*ends))
    nodes = {region: start(mirrors, region) for region in OTHER}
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


async def move(node, source):
    """Do as `dwcp mirror failover`."""
    target = OTHER[source]

    async def may_move():
        try:
            rows = await node.group_sync.rows()
        except LogUnavailableError:  # the node has just been started
            return False
        if node.homes.require(GROUP).region == target:
            return False  # it has not heard of the last move yet
        return not move_report(rows, GROUP, source, target)["problems"]

    while not await may_move():
        await pause_s(1)
    await node.stored_homes.save(node.homes.moved(GROUP, target, source))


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
        await move(nodes[OTHER[home]], home)
    writing.cancel()
    await pause_s(15)  # for all to be copied
    read += consume(mirrors.east)

    assert sorted(read) == [*range(next(numbers))]
    assert len(read) > 100
