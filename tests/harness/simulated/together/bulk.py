"""What shares the links with state: a mirrored topic, and a guest that moves."""

import asyncio
import itertools

from connectors.log import NewRecord, TopicSpec
from tests.harness.oracles.mirror import violations
from tests.harness.oracles.service_log import require
from tests.harness.simulated.guest_move import GuestMove
from tests.harness.simulated.together.load import Load, eventually

TOPIC = "orders"
PARTITIONS = range(2)


class MirroredTopic(Load):
    async def prepare(self):
        self._source, self._target = self.dice.sample(self.run.founders, 2)
        self._source.cluster.create(TopicSpec(TOPIC, len(PARTITIONS)))
        self._copy = await (await self.client(self._target)).copy(TOPIC, self._source.name)

    async def use(self):
        kafka, numbers = self._source.kafka, itertools.count()
        async for _ in self.turns(1):
            tp = (TOPIC, self.dice.choice(PARTITIONS))
            for _ in range(self.dice.randint(1, 4) if kafka.serves(tp) else 0):
                record = NewRecord(b"%d" % next(numbers), self.dice.randbytes(20))
                kafka.cluster.append(*tp, record, is_aborted=self.dice.random() < 0.1)
            kafka.cluster.appended.set()
            await self._lacking()

    async def judge(self):
        await eventually("the mirror catches up", self._lacking)
        for partition in PARTITIONS:
            self.run.judged["mirrored records"] += len(_read(self._source, TOPIC, partition))

    async def _lacking(self):
        """Any other difference is wrong at once."""
        lacking = []
        for partition in PARTITIONS:
            source = _read(self._source, TOPIC, partition)
            copy = _read(self._target, self._copy, partition)
            for kind, text in violations(source, copy, lambda record: int(record.key)):
                require(kind == "lost", "the mirror copies exactly once", kind, partition, text)
                lacking.append(text)
        return lacking


def _read(region, *tp):
    """Return the committed records, without their offsets."""
    cluster = region.cluster
    if not cluster.has(*tp):
        return []
    start, end = cluster.offsets(tp[0])[tp[1]]
    records = cluster.read(*tp, start, cluster.open_transactions.get(tp, end)).records
    return [record._replace(offset=0) for record in records]


class MovingGuest(Load):
    async def prepare(self):
        regions = self.dice.sample(self.run.founders, 2)
        source, target = (self.dice.choice(region.nodes) for region in regions)
        self._move = GuestMove("vm", source, target, page_s=self.dice.choice((0.02, 0.2, 0.28)))

    async def use(self):
        await asyncio.sleep(self.dice.uniform(0, self.run.stormy_s / 2))
        self.run.note("the guest begins to move")
        await self._move.start()
        if self.dice.random() < 0.2:
            await asyncio.sleep(self.dice.expovariate(1))
            self.run.note("its move is cancelled")
            await self._move.cancel()

    async def judge(self):
        await self._move.judge()
        self.run.judged[f"moves {(self._move.shown or {}).get('state', 'refused')}"] += 1
