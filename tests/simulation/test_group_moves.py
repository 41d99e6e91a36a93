"""A consumer group changes region again and again, and reads each record once.

In virtual time: the product's loops, logs and groups in memory. Both regions write, copy each
other's topic, and lose their links now and then. Either some of what is written is aborted, which
leaves gaps, or nodes are killed and offset maps are tiny.
"""

import asyncio
import itertools
import random
from unittest.mock import patch

import pytest

from connectors.log import NewRecord, TopicSpec
from connectors.memory import MemoryCluster, MemoryLog
from schemas.errors import LogUnavailableError
from streams import topics
from streams.mirror import offsets
from streams.mirror.group_reports import move_report
from streams.mirror.groups import Home
from streams.mirror.io.mirror import Mirror, MirrorSettings
from streams.mirror.rules import Rule
from tests.harness.simulated.mirror import session
from tests.harness.virtual_time import run
from tests.harness.waiting import pause_s

REGIONS = ("east", "west")
SLOTS = 2
PARTITIONS = 3
GROUP = "billing"


class World:
    """Two regions with a node each, and one consumer."""

    def __init__(self, seed: int, *, has_gaps: bool) -> None:
        self.dice = random.Random(seed)
        self.has_gaps = has_gaps
        self.clusters = {region: MemoryCluster(lambda: 0) for region in REGIONS}
        self.mirrors: dict[str, Mirror] = {}
        self.sessions: set[asyncio.Future[None]] = set()
        self.running: dict[str, asyncio.Future[None]] = {}
        for region, other in (REGIONS, REGIONS[::-1]):
            for spec in topics.topic_specs(topics.TopicSettings(SLOTS)):
                self.clusters[region].create(spec)
            self.clusters[region].create(TopicSpec("orders", PARTITIONS))
            self.start(region, other)
        self.numbers = itertools.count()
        self.read: list[int] = []

    def start(self, region: str, other: str) -> None:
        """Start a node."""
        settings = MirrorSettings(region, (other,), SLOTS, has_window=False, flush_s=0.05)
        log, homes = MemoryLog(self.clusters[region]), [Home("bill*", "east")]
        self.mirrors[region] = Mirror(settings, log, [Rule(other, "orders")], homes)
        self.running[region] = asyncio.ensure_future(self.mirrors[region].run())

    async def kill(self, region: str, other: str) -> None:
        """End a node, and start another one that knows nothing."""
        self.mirrors[region]._slots._slots.clear()  # it has no time to close them
        ending = {self.running[region], *self.sessions}
        for task in ending:
            task.cancel()
        await asyncio.wait(ending)
        self.start(region, other)

    async def write(self) -> None:
        """Write in both regions, now and then in a transaction that is aborted."""
        while True:
            cluster = self.clusters[self.dice.choice(REGIONS)]
            is_aborted = self.has_gaps and self.dice.random() < 0.2
            number = -1 if is_aborted else next(self.numbers)
            record = NewRecord(None, b"%d" % number, (), 0)
            cluster.append("orders", self.dice.randrange(PARTITIONS), record, is_aborted=is_aborted)
            cluster.appended.set()
            await asyncio.sleep(self.dice.expovariate(10))

    async def link(self, source: str, target: str) -> None:
        """Copy from one region to the other, in sessions that end at any moment."""
        while True:
            ends = (self.mirrors[source], self.mirrors[target], frozenset(range(SLOTS)))
            running = asyncio.ensure_future(session(self.dice, *ends, is_calm=True))
            self.sessions.add(running)
            await asyncio.wait({running}, timeout=self.dice.expovariate(0.1))
            running.cancel()
            await asyncio.wait({running})
            self.sessions.remove(running)

    def consume(self, region: str, *, is_all: bool = False) -> None:
        """Read some of what is there, or all, and commit."""
        cluster = self.clusters[region]
        offsets = cluster.group_offsets.setdefault(GROUP, {})
        for topic in ("orders", *(f"{other}.orders" for other in REGIONS if other != region)):
            if topic not in cluster.topics():
                continue
            for partition, (_, end) in enumerate(cluster.offsets(topic)):
                at = offsets.get((topic, partition), 0)
                found = cluster.read(
                    topic, partition, at, end if is_all else self.dice.randint(at, end)
                ).records
                self.read += [int(record.value or b"") for record in found]
                if found:
                    offsets[topic, partition] = found[-1].offset + 1

    async def move(self, source: str, target: str) -> None:
        """Do as `dwcp mirror failover`."""
        while not await self._may_move(source, target):
            await pause_s(1)
        homes = self.mirrors[target].homes
        await self.mirrors[target].move(homes.moved(GROUP, target, source))

    async def _may_move(self, source: str, target: str) -> bool:
        try:
            rows = await self.mirrors[target].groups()
        except LogUnavailableError:  # the node has just been started
            return False
        if self.mirrors[target].homes.require(GROUP).region == target:
            return False  # it has not heard of the last move yet
        return not move_report(rows, GROUP, source, target)["problems"]


async def simulate(seed: int, *, has_gaps: bool) -> World:
    """Let the group change region four times."""
    world = World(seed, has_gaps=has_gaps)
    writing = asyncio.ensure_future(world.write())
    linked = [asyncio.ensure_future(world.link(*ends)) for ends in (REGIONS, REGIONS[::-1])]
    home, other = REGIONS
    for _ in range(4):
        world.clusters[home].groups_with_members.add(GROUP)
        for _ in range(world.dice.randint(1, 20)):
            world.consume(home)
            await asyncio.sleep(world.dice.random())
        world.clusters[home].groups_with_members.remove(GROUP)
        await asyncio.sleep(world.dice.expovariate(0.1))
        if not has_gaps:
            await world.kill(*world.dice.sample(REGIONS, 2))
        await world.move(home, other)
        home, other = other, home
    writing.cancel()
    await asyncio.sleep(60)  # for all to be copied
    world.consume(home, is_all=True)
    running = (writing, *linked, *world.running.values())
    for task in running:
        task.cancel()
    await asyncio.wait(running)
    return world


@pytest.mark.parametrize("has_gaps", [True, False])
@pytest.mark.parametrize("seed", range(3))
def test_a_group_that_changes_region_reads_each_record_once(seed: int, has_gaps: bool) -> None:  # noqa: FBT001 - pytest's
    with patch.object(offsets, "SPANS_MAX", 256 if has_gaps else 8):
        world = run(simulate(seed, has_gaps=has_gaps))
    assert sorted(world.read) == [*range(next(world.numbers))]
    assert len(world.read) > 100


def test_a_move_waits_for_offsets_in_an_open_transaction():
    async def scenario():
        world = World(0, has_gaps=False)
        east = world.clusters["east"]
        east.append("orders", 0, NewRecord(None, b"0"))
        east.group_offsets[GROUP] = {("orders", 0): 0}
        east.groups_with_pending_commit.add(GROUP)
        linked = [asyncio.ensure_future(world.link(*ends)) for ends in (REGIONS, REGIONS[::-1])]
        moving = asyncio.ensure_future(world.move(*REGIONS))
        await pause_s(30)
        assert not moving.done()
        world.consume("east", is_all=True)
        east.groups_with_pending_commit.clear()
        await asyncio.wait_for(moving, 60)
        world.consume("west", is_all=True)
        assert world.read == [0]
        await asyncio.wait([task for task in (*linked, *world.running.values()) if task.cancel()])

    run(scenario())
