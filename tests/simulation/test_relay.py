"""A third region passes state on while links come and go: each record arrives once, in order.

In virtual time, with the product's own ends of a relay; only sockets and Kafka are stood in for.
"""

import asyncio
import contextlib
import random
from collections.abc import Callable, Iterator
from typing import Any

import pytest

from connectors.log import NewRecord
from connectors.memory import MemoryCluster, MemoryLog
from schemas.registry import Record
from streams import topics
from streams.gossip.io.direct_copy import DirectCopy, finished
from streams.gossip.io.relay import RelaySource, RelayTarget
from streams.residency import Residency
from streams.state.io.replica import Replica
from tests.simulation.virtual_time import run

PARTITIONS = 2
RECORDS = 400
ORIGIN, RELAY, READER = "fra", "ams", "iad"


class Region:
    """A region's Kafka and node; also the door that keeps links and relays apart."""

    def __init__(self, name: str) -> None:
        self.cluster = MemoryCluster(lambda: round(asyncio.get_running_loop().time() * 1_000))
        for spec in topics.topic_specs(topics.TopicSettings(PARTITIONS)):
            self.cluster.create(spec)
        self.log = MemoryLog(self.cluster)
        self.replica = Replica(name, PARTITIONS, self.log)
        self.replica.regions = frozenset({ORIGIN, RELAY, READER})
        self.copies: list[DirectCopy] = []
        self.is_linked = False
        self.relay_count = 0

    def is_served(self, region: str) -> bool:
        return region == ORIGIN and (self.is_linked or bool(self.copies))

    @contextlib.contextmanager
    def copying(self, copy: DirectCopy) -> Iterator[None]:
        assert not self.is_served(copy.peer), "two write the same log: records could come twice"
        self.copies.append(copy)
        self.relay_count += 1
        try:
            yield
        finally:
            self.copies.remove(copy)
            copy.ended.set()

    def origins(self, partition: int) -> list[bytes]:
        start, end = self.cluster.offsets(topics.REPLICA)[partition]
        return [
            record.headers[-1][1]
            for record in self.cluster.read(topics.REPLICA, partition, start, end).records
        ]


async def link(origin: Region, target: Region) -> None:
    """Bring the origin's log over a link, until cancelled."""
    while target.copies:
        target.copies[0].end()
        await target.copies[0].ended.wait()
    target.is_linked = True
    try:
        tail = origin.log.tail(topics.STATE, target.replica.cursors(ORIGIN), bytes_max=200)
        async with contextlib.aclosing(tail):
            async for ranges in tail:
                for part in ranges:
                    await asyncio.sleep(0.01)
                    await finished(target.replica.take_in(ORIGIN, part))
    finally:
        target.is_linked = False


async def relay(dice: random.Random, source: Region, target: Region) -> None:
    """Run both ends of a relay, until cancelled."""

    def later(act: Callable[[Record], None]) -> Callable[[Record], Any]:
        delay_s = dice.random() * 0.2
        return lambda record: asyncio.get_running_loop().call_later(delay_s, act, record)

    def answer(record: Record) -> None:
        taking.on_answer(record)

    giving = RelaySource(source.log, READER, Residency(), later(answer))
    taking = RelayTarget(target, target.replica, later(giving.on_request))
    async with asyncio.TaskGroup() as tasks:
        tasks.create_task(giving.run())
        tasks.create_task(taking.run(RELAY, frozenset(range(PARTITIONS))))


async def for_a_while(dice: random.Random, work: Any) -> None:
    """Run something, and cancel it after some seconds."""
    with contextlib.suppress(TimeoutError):
        await asyncio.wait_for(work, dice.expovariate(1 / 5))


async def simulate(seed: int) -> tuple[Region, Region]:
    dice = random.Random(seed)
    origin, third, reader = Region(ORIGIN), Region(RELAY), Region(READER)
    for region in (third, reader):
        await region.replica.restore()

    async def write() -> None:
        for number in range(RECORDS):
            await origin.log.append(
                topics.STATE, dice.randrange(PARTITIONS), [NewRecord(None, b"%d" % number)]
            )
            await asyncio.sleep(dice.expovariate(10))

    async def come_and_go(begin: Callable[[], Any]) -> None:
        while True:
            await for_a_while(dice, begin())
            await asyncio.sleep(dice.expovariate(1 / 5))

    feeding = asyncio.ensure_future(link(origin, third))
    moving = [
        asyncio.ensure_future(come_and_go(lambda: link(origin, reader))),
        asyncio.ensure_future(come_and_go(lambda: relay(dice, third, reader))),
        asyncio.ensure_future(relay(dice, third, reader)),  # one node too many wants to help
        asyncio.ensure_future(relay(dice, third, reader)),
    ]
    await write()
    for task in moving:
        task.cancel()
    await asyncio.wait(moving)
    for task in moving:
        assert task.cancelled() or task.exception() is None, task.exception()
    await for_a_while(random.Random(3), link(origin, reader))
    feeding.cancel()
    await asyncio.wait([feeding])
    return origin, reader


@pytest.mark.parametrize("seed", range(20))
def test_each_record_arrives_once_and_in_order(seed: int) -> None:
    origin, reader = run(simulate(seed))

    for partition, (start, end) in enumerate(origin.cluster.offsets(topics.STATE)):
        assert reader.origins(partition) == [b"%d" % offset for offset in range(start, end)]
    assert reader.relay_count > 0
