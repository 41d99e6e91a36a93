"""Users of state: random changes read on every route, and a fleet whose hosts have lifetimes."""

import asyncio
import contextlib
import itertools
import time
from functools import partial

from dwcp_client import Client, DwcpError

from connectors.log import NewRecord
from connectors.memory import MemoryLog
from schemas.absence import Absence, absence_in
from schemas.partitioning import partition_of
from streams import topics
from tests.harness.oracles.expiring_document import ExpiringDocument
from tests.harness.oracles.merged_table import document_of
from tests.harness.oracles.service_log import require
from tests.harness.sequential_writes import SequentialWrites
from tests.harness.simulated.together.load import (
    SETTLE_S,
    Load,
    eventually,
    persist,
    require_temporary,
)

TTL_S = 4
EXPIRY_S = 1  # how much later than its deadline an entity may still be shown
AFTER_BACKLOG_S = 0.5  # the same for one whose deadline passed while the log was behind
HEARTBEAT_S = 2
HEARTBEAT_TTL_S = 9  # shorter than many faults
GRACE_S = 30  # the most that repeated outages add to such a lifetime
RECOVERY_S = 15  # of a stuck transaction, which outlasts its fault


class Documents(Load):
    """The `Endpoints` of `SequentialWrites`."""

    async def prepare(self):
        names = [region.name for region in self.run.founders]
        writes = SequentialWrites(self, names, self.dice.random(), pace_s=0.7)
        self._writes = await self.run.enter_async_context(writes)
        for region in self.run.founders:
            self.run.follow(self._consume(region))
        writes.start_writing([writes.add_writer(name) for name in names])

    async def judge(self):
        await self._writes.settle(SETTLE_S)
        judge = self._writes.judge
        self.run.judged["documents"] += judge.judged.total()
        require(not judge.wrong, "readers get what was written", judge.describe())

    def urls(self, region):
        return self.world[region].urls

    async def produce(self, region, entity, value):
        kafka = self.world[region].kafka
        tp = (topics.STATE, partition_of(entity, len(kafka.cluster.offsets(topics.STATE))))
        await self.world.until(lambda: kafka.serves(tp), SETTLE_S, "leader")
        (offset,) = await MemoryLog(kafka.cluster).append(*tp, [NewRecord(entity.encode(), value)])
        return tp[1], offset

    async def _consume(self, region):
        log = MemoryLog(region.cluster)
        tail = log.tail(topics.MERGED, await log.start_offsets(topics.MERGED))
        async with contextlib.aclosing(tail):
            async for ranges in tail:
                for record in (record for part in ranges for record in part.records):
                    document = document_of(record.value)
                    self._writes.see_merged(region.name, record.key.decode(), document)


class Fleet(Load):
    """Guests are put once and stay. Hosts renew a lifetime for a while. A live query has both."""

    async def prepare(self):
        self._numbers = itertools.count()
        self._sent = {}
        self._acknowledged = set()
        self._refused = set()
        self._table = {}
        self._clients = {region: await self.client(region) for region in self.world}
        self.run.follow(self._follow(self._clients[self.dice.choice(self.run.founders)]))
        self._heartbeats = _Heartbeats(self.run)
        await self._heartbeats.prepare()

    async def use(self):
        clients = [self._clients[region] for region in self.run.founders]
        async with asyncio.TaskGroup() as tasks:
            for dwcp in clients:
                tasks.create_task(self._put_guests(dwcp))
            tasks.create_task(self._run_hosts(self.dice.choice(clients), clients))

    async def judge(self):
        await eventually("every region has just the acknowledged writes", self._difference)
        self.run.judged["puts"] += len(self._acknowledged)
        await self._heartbeats.judge()

    async def _difference(self):
        tables = {"the live query": {*self._table}}
        for region in self.run.members:
            tables[region.name] = await persist(self._list, self._clients[region])
        allowed = {name for name in self._sent if "guest" in name} - self._refused
        for reader, names in tables.items():
            if lacking := self._acknowledged - names:
                return f"{reader} lacks {sorted(lacking)}"
            if surplus := names - allowed:
                return f"{reader} has {sorted(surplus)}"
            if differing := names ^ tables["east"]:
                return f"{reader} and east differ in {sorted(differing)}"
        return ""

    async def _list(self, dwcp):
        return {self._see(entity) async for entity in dwcp.query("fleet/")}

    async def _follow(self, dwcp):
        while True:
            try:
                async for table in dwcp.follow("fleet/", where={"/power": "on"}):
                    self._table = table
                    for entity in table.values():
                        self._see(entity)
                    self.run.judged["live tables"] += 1
            except DwcpError as error:
                require_temporary(error)

    def _see(self, entity):
        require(entity.document == self._sent[entity.entity], "a document was written", entity)
        return entity.entity

    def _new(self, kind):
        number = next(self._numbers)
        name = f"fleet/{kind}-{number}"
        self._sent[name] = {"power": "on", "number": number}
        return name, self._sent[name]

    async def _put_guests(self, dwcp):
        async for _ in self.turns(0.8):
            name, document = self._new("guest")
            try:
                await dwcp.put(name, document, type="vm", if_absent=self.dice.random() < 0.3)
                self._acknowledged.add(name)
            except DwcpError as error:
                require_temporary(error)
                if not error.is_outcome_unknown:
                    self._refused.add(name)

    async def _run_hosts(self, dwcp, readers):
        while not self.run.is_calm:
            try:
                await self._run_host(dwcp, readers)
            except DwcpError as error:  # its model cannot go on after an unknown outcome
                require_temporary(error)
                await asyncio.sleep(0.5)

    async def _run_host(self, dwcp, readers):
        """A write takes effect between its call and its answer, so each has a model."""
        name, document = self._new("host")
        earliest, latest = ExpiringDocument(), ExpiringDocument()
        token = None
        async for _ in self.turns(0.3):
            change = {"ttl_s": TTL_S} if token else {"document": document, "ttl_s": TTL_S}
            earliest.write(change, time.monotonic())
            if token:
                token = await dwcp.renew(name, TTL_S, token=token)
            else:
                token = await dwcp.put(name, document, type="host", ttl_s=TTL_S)
            latest.write(change, time.monotonic() + EXPIRY_S)
            await asyncio.sleep(self.dice.choice((0, 1, TTL_S - 0.5, TTL_S + 2 * EXPIRY_S)))
            read = partial(
                self.dice.choice(readers).get, name, token=token, max_staleness_s=SETTLE_S
            )
            if await _is_overdue(read, earliest, latest):
                await asyncio.sleep(AFTER_BACKLOG_S)
                is_hidden = not await _is_overdue(read, earliest, latest)
                require(is_hidden, "an entity is hidden after its lifetime", name)
            self.run.judged["lifetimes"] += 1


class _Heartbeats(Load):
    """In each founder, one host never stops putting its entity. Another has put it only once."""

    async def prepare(self):
        for region in self.run.founders:
            for url in region.urls:  # so that it does not matter how soon a client leaves a node
                dwcp = await self.run.enter_async_context(Client(url))
                self.run.follow(self._beat(dwcp, f"hosts/{region}"))
        await persist(dwcp.put, "hosts/dead", {}, ttl_s=HEARTBEAT_TTL_S)

    async def judge(self):
        for region in self.run.members:
            await region.settled()
        deadline_s = time.monotonic() + RECOVERY_S + GRACE_S
        for region in self.run.members:
            while await persist(self._absence, region, "hosts/dead") != Absence.EXPIRED:
                require(time.monotonic() < deadline_s, "a dead host expires", region)
                await asyncio.sleep(1)
        for region, home in itertools.product(self.run.members, self.run.founders):
            has_expired = Absence.EXPIRED in _published(region, f"hosts/{home}")
            require(not has_expired, "no live host expires", f"that of {home}, in {region}")
            self.run.judged["live hosts"] += 1

    async def _beat(self, dwcp, name):
        while True:
            try:
                async with asyncio.timeout(HEARTBEAT_S):
                    await dwcp.put(name, {}, ttl_s=HEARTBEAT_TTL_S)
            except TimeoutError:
                continue
            except DwcpError as error:
                require_temporary(error)
            await asyncio.sleep(HEARTBEAT_S)

    async def _absence(self, region, name):
        async with region.client() as dwcp:
            entity = await dwcp.get(name, with_absence=True)
        return entity and entity.absence


def _published(region, name):
    partition = partition_of(name, len(region.cluster.offsets(topics.MERGED)))
    records = region.cluster.read_uncommitted((topics.MERGED, partition))
    return [absence_in(record.headers) for record in records if record.key == name.encode()]


async def _is_overdue(read, earliest, latest):
    """Trouble in a log delays an expiry, but then the answer has to say that it is stale."""
    asked_s = time.monotonic()
    if (entity := await read()) is None:
        require(not earliest.read(time.monotonic()), "an entity lives for its lifetime", read.args)
        return False
    require(entity.document == latest.read(0), "a document was written", entity)
    return latest.read(asked_s - entity.staleness_s) is None
