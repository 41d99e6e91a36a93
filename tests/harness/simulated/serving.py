"""A `Federation` under a load of writers and readers.

Kafka takes its time here, so that readers and kills fall between a change and its amendment.
"""

import contextlib

from connectors.log import NewRecord
from connectors.memory import MemoryLog
from schemas.partitioning import partition_of
from streams import topics
from tests.harness.oracles.merged_table import document_of
from tests.harness.sequential_writes import INDEXES, SequentialWrites
from tests.harness.simulated.topology import Federation
from tests.harness.virtual_time import OWNER

PACE_S = 0.08
SETTLE_S = 30


class ServingFederation(Federation):
    """The `Endpoints` of its loads.

    Attributes:
        lag_s: The mean time that a request to Kafka takes each way.
    """

    def __init__(self, edges, seed, partition_count=1):
        super().__init__(edges, partition_count, seed)
        self.lag_s = self.dice.choice((0.001, 0.004, 0.015))
        for region in self:
            region.cluster.create(topics.merged_spec(topics.TopicSettings(partition_count)))
            region.kafka.delay_s = self._kafka_delay_s
            region.configure(
                state={"indexes": INDEXES},
                link={"flush_ms": self.dice.choice((0, 25))},
            )

    def urls(self, region):
        return self[region].urls

    async def produce(self, region, entity, value):
        partition = partition_of(entity, self.partition_count)
        record = NewRecord(entity.encode(), value)
        (offset,) = await MemoryLog(self[region].cluster).append(topics.STATE, partition, [record])
        return partition, offset

    @contextlib.contextmanager
    def open_transaction(self, name):
        """Let a user's transaction hide all that is appended during the block; then it aborts."""
        cluster = self[name].cluster
        for partition in range(self.partition_count):
            offset = cluster.append(topics.STATE, partition, NewRecord(None, b""), is_aborted=True)
            cluster.open_transactions[topics.STATE, partition] = offset
        yield
        for partition in range(self.partition_count):
            cluster.append(topics.STATE, partition, NewRecord(None, None), is_aborted=True)
        cluster.open_transactions.clear()
        cluster.appended.set()

    @contextlib.asynccontextmanager
    async def judged(self, names, **options):
        """Yield a load on these regions; afterwards it has to settle with no wrong document."""
        if stopped := [name for name in names if not self[name].nodes]:
            await self.start(*stopped)
        async with SequentialWrites(self, names, self.dice.random(), PACE_S, **options) as load:
            for name in self.regions:
                load._spawn(self._consume(name, load))
            try:
                yield load
                await load.settle(SETTLE_S)
            finally:
                print(load.judge.describe())  # noqa: T201 - pytest shows it with a failure
        await self.sleep(0)
        assert not load.judge.wrong
        assert not any(node.digests.contradictions for n in names for node in self[n].nodes)

    def _kafka_delay_s(self):
        """A node gets its partitions at once, so that faults after a start meet its recovery."""
        node = OWNER.get()
        is_starting = node is not None and not node.manager.assigned
        return 0 if is_starting else self.dice.expovariate(1 / self.lag_s)

    def _path_between(self, source, target):
        path = super()._path_between(source, target)
        if path.delay_ms_min == self.delay_ms:  # a new one between regions
            path.delay_ms_min = self.dice.choice((1, 10, 40))
        return path

    async def _consume(self, name, load):
        starts = dict.fromkeys(range(self.partition_count), 0)
        tail = MemoryLog(self[name].cluster).tail(topics.MERGED, starts)
        async with contextlib.aclosing(tail):
            async for ranges in tail:
                for record in (record for part in ranges for record in part.records):
                    load.see_merged(name, record.key.decode(), document_of(record.value))
