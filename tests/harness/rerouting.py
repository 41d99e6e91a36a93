"""A region whose producers choose any partition, and whose node a test can kill at any step."""

import asyncio
import json

from connectors.log import NewRecord
from connectors.regions import claim_region, record_partition_count
from schemas.partitioning import partition_of
from streams import topics
from streams.state.admin.operators import dead_letters, replay_letter
from streams.state.admin.resending import Resender
from tests.harness.memory_region import MemoryRegion, new_cluster, wall_ms

COUNT = 4


def elsewhere(entity_id, step=1):
    return (partition_of(entity_id, COUNT) + step) % COUNT


class ReroutingRegion(MemoryRegion):
    """The region `ams`. `is_upgraded` says whether all its nodes can reroute."""

    def __init__(self, cluster=None, **options):
        self.ahead_ms, self.is_upgraded = 0, True
        cluster = cluster or new_cluster(clock=lambda: wall_ms() + self.ahead_ms, **options)
        super().__init__("ams", cluster)

    def replace_node(self):
        self.partitions = range(COUNT)
        super().replace_node()

    async def __aenter__(self):
        await claim_region(self.log, self.name)
        await record_partition_count(self.log, COUNT)
        return await self.restart()

    async def __aexit__(self, *_):
        await self.kill()

    async def kill(self):
        for number in self.partitions:
            await self.manager.release(number)

    async def restart(self, *, keeps_zombie=False):
        if not keeps_zombie:
            await self.kill()
        self.replace_node()
        self.manager.context.detours.is_agreed = self.is_upgraded
        await self.manager.recover_all()
        return self

    async def switch_rules(self):
        for owned in self.manager.active.values():
            await owned.amender.switch()
        await self.settle()

    async def produce(self, partition, value):
        if isinstance(value, dict):
            value = json.dumps(value).encode()
        await self.log.append(topics.STATE, partition, [NewRecord(b"key", value)])

    async def apply_new(self, *numbers):
        for number in numbers or self.partitions:
            await self.manager.get(number).catch_up()

    async def settle(self):
        await self.manager.maintenance.watch_logs()
        async with asyncio.timeout(30):
            for owned in self.manager.active.values() if self.is_upgraded else ():
                await owned.settle_detours()
            for owned in self.manager.active.values():
                await owned.settle(with_amendments=True)

    async def reasons(self):
        return [letter["reason"] for letter in (await dead_letters(self.log)).values()]

    async def replay_letters(self):
        resender = await Resender.of(self.log)
        for name, letter in (await dead_letters(self.log)).items():
            await replay_letter(self.log, name, letter, resender)
