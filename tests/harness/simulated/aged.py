"""Regions under residency rules whose logs expire before a new one joins."""

import asyncio
import contextlib

from connectors.log import NewRecord
from connectors.memory import MemoryLog
from schemas.partitioning import partition_of
from streams import topics
from tests.harness.events import event
from tests.harness.residency_model import ResidencyModel
from tests.harness.reviewed_regions import avro_change
from tests.harness.simulated.topology import Federation


class Aged(Federation):
    """Its region `n` is the new one. With `is_old`, the others' logs begin under merge rules 1."""

    def __init__(self, edges, rules, partition_count=1, *, is_old=False):
        super().__init__(edges, partition_count)
        self._old = [region.name for region in self if is_old and region.name != "n"]
        for name in self._old:
            self[name].cluster.recreate(topics.STATE)  # without its switch
        self.model = ResidencyModel(dict(rules))
        for region in self:
            region.configure(residency={"key_spaces": rules.get(region.name, {})})

    @property
    def running(self):
        return [region for region in self if region.nodes]

    async def age(self):
        if self._old:
            await self.write_round(self._old)
        await asyncio.gather(*(region.start() for region in self if region.name != "n"))
        await self.write_round()
        await self.write_round()
        await self.expire_logs()

    async def produce(self, name, change, **fields):
        record = NewRecord(change["entity"].encode(), event(avro_change(name, change) | fields))
        partition = partition_of(change["entity"], self.partition_count)
        await MemoryLog(self[name].cluster).append(topics.STATE, partition, [record])

    async def write_round(self, names=None):
        for name in names or [region.name for region in self.running]:
            for change in self.model.next_changes(name):
                await self.produce(name, change)

    async def expire_logs(self, expiring=topics.APPLIED):
        await self.sleep(3)
        ends = {(r, topic): r.cluster.offsets(topic) for r in self.running for topic in expiring}
        await self.sleep(2)
        for (region, topic), spans in ends.items():
            await region.node.snapshot()
            for partition, (_, end) in enumerate(spans):
                region.cluster.truncate(topic, partition, end)

    async def restart(self, name):
        self.kill(name)
        await self[name].start()

    def documents(self, name):
        entities = (e for node in self[name].nodes for e in node.manager.view.store.entities())
        return {entity.entity_id: entity.materialise() for entity in entities if entity.is_visible}

    async def blocked(self, origin):
        transfers = self["n"].node.exchange.transfers
        await self.until(lambda: transfers.blocked(origin, 0), 20, "blocked transfer")
        return transfers.blocked(origin, 0)

    async def agree(self, wire, names="n"):
        """The regions match the model, follow the logs again, and are left with no transfer."""

        def match():
            return all(self.documents(name) == self.model.documents(name) for name in names)

        for is_last in (False, True):
            with contextlib.suppress(AssertionError):  # the next assertion says more
                await self.until(match, 40, "agreement")
            for name in names:
                assert self.documents(name) == self.model.documents(name)
            await (self.sleep(3) if is_last else self.write_round())
        for name in names:
            region = self[name]
            await region.node.snapshot()
            records = [r for topic in region.cluster.topics() for r in region.records(topic)]
            logged = [entry for _, node, entry in self.events if node and node.region is region]
            assert not self.model.leaks(name, wire[name] + repr((records, logged)).encode())
            assert not any(p.state.buckets_ahead for p in region.node.manager.active.values())
        for node in (node for region in self.running for node in region.nodes):
            assert node.exchange.transfers.taking() == node.exchange.transfers.giving() == []
            assert not node.digests.contradictions
        assert any(wire.values())
