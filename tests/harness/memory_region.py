"""A Kafka in memory with one partition manager, for tests of that component and of `links.py`."""

import asyncio
import contextlib
import time

from connectors.log import NewRecord
from connectors.memory import MemoryCluster, MemoryLog
from schemas.partitioning import partition_of
from streams import topics
from tests.harness.events import event
from tests.harness.own_topics import create_own_topics
from tests.harness.partitions import DrivenManager

PARTITION_COUNT = 4


def wall_ms():
    return time.time_ns() // 1_000_000


def new_cluster(partition_count=PARTITION_COUNT, *, limits=None, clock=wall_ms, is_switched=True):
    """Return a Kafka with a node's topics; see `create_own_topics`."""
    cluster = MemoryCluster(clock)
    create_own_topics(cluster, partition_count, limits, is_switched=is_switched)
    return cluster


async def cancel(*tasks):
    """End tasks, and raise what one of them had failed with."""
    for task in tasks:
        task.cancel()
    for outcome in await asyncio.gather(*tasks, return_exceptions=True):
        if isinstance(outcome, Exception):
            raise outcome


@contextlib.asynccontextmanager
async def in_background(*coroutines):
    tasks = [asyncio.ensure_future(coroutine) for coroutine in coroutines]
    try:
        yield
    finally:
        await cancel(*tasks)


class GatedLog(MemoryLog):
    """Appends to the replica topic while its gate is open, and fails there as it is told.

    Attributes:
        waiting: Appends that stand before the gate.
        fail_before: Raised once, before something is written.
        fail_after: Raised once, after it was written: the answer is lost.
    """

    def __init__(self, cluster):
        super().__init__(cluster)
        self.gate = asyncio.Event()
        self.gate.set()
        self.waiting = 0
        self.fail_before = self.fail_after = None

    async def append(self, topic, partition, records):
        if topic != topics.REPLICA:
            return await super().append(topic, partition, records)
        self.waiting += 1
        try:
            await self.gate.wait()
        finally:
            self.waiting -= 1
        before, self.fail_before = self.fail_before, None
        if before is not None:
            raise before
        offsets = await super().append(topic, partition, records)
        after, self.fail_after = self.fail_after, None
        if after is not None:
            raise after
        return offsets


class MemoryRegion:
    """A region's Kafka and the manager of one node, which owns nothing until it recovers."""

    def __init__(self, name, cluster=None):
        self.name, self.cluster = name, cluster or new_cluster()
        self.partitions = range(len(self.cluster.offsets(topics.STATE)))
        self.log = GatedLog(self.cluster)
        self.replace_node()

    def replace_node(self, **options):
        """The previous one is neither stopped nor asked for a snapshot."""
        self.manager = DrivenManager(self.name, len(self.partitions), self.log, **options)

    async def restart(self):
        self.replace_node()
        await self.manager.recover_all()
        return self

    def stored(self, topic, partition=0):
        start, end = self.cluster.offsets(topic)[partition]
        return self.cluster.read(topic, partition, start, end).records

    def count(self, topic):
        return sum(len(self.stored(topic, p)) for p in range(len(self.cluster.offsets(topic))))

    def shown(self, name):
        entity = self.manager.view.store.get(name)
        return None if entity is None else entity.materialise()

    async def write(self, *changes):
        """Write changes into the log, and fold them."""
        for change in changes:
            partition = partition_of(change["entity_id"], len(self.partitions))
            value = event(change | {"origin_region": self.name})
            await self.log.append(topics.STATE, partition, [NewRecord(None, value)])
        await self.fold()

    async def fold(self):
        """Fold both topics from their beginning; what is known is passed over."""
        for partition in self.partitions:
            for topic in topics.APPLIED:
                await self.manager.apply(topic, partition, self.stored(topic, partition))

    def folding(self):
        """Fold what is appended during a block, as Faust's agents do."""
        return in_background(*(self._follow(self.manager, topic) for topic in topics.APPLIED))

    def expire_log(self):
        """Drop the whole state topic, as retention does."""
        for partition, (_, end) in enumerate(self.cluster.offsets(topics.STATE)):
            self.cluster.truncate(topics.STATE, partition, end)

    async def _follow(self, manager, topic):
        starts = {p: self.cluster.offsets(topic)[p][0] for p in self.partitions}
        async with contextlib.aclosing(self.log.tail(topic, starts)) as tail:
            async for ranges in tail:
                for part in ranges:
                    await manager.apply(topic, part.partition, part.records)


class AssignedRegion(MemoryRegion):
    """Its node owns what `manager` is assigned; `moves` and `failures` are what that has told."""

    def replace_node(self):
        self.moves, self.failures = [], []
        super().replace_node(
            on_moved=lambda: self.moves.append(sorted(self.manager.announced)),
            fail=self.failures.append,
        )
