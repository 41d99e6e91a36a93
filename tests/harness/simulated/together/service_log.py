"""A Raft service that ships its log from east, and may be taken over in west."""

import asyncio
import itertools

import aiohttp

from connectors.log import NewRecord
from schemas.registry import encode_event
from tests.harness.oracles.service_log import Entry, LogModel, Takeover, require
from tests.harness.simulated.service_logs.calls import LOG, TOPIC, LogCalls
from tests.harness.simulated.service_logs.leader import Leader
from tests.harness.simulated.together.load import TIMEOUT_S, Load, eventually, persist


class _Site(LogCalls):
    def __init__(self, http, region, dice):
        super().__init__(http, lambda: dice.choice(region.urls))
        self.region = region

    def produce(self, entries, **fields):
        if self.region.kafka.serves((TOPIC, 0)):
            batch = {"log": LOG, "entries": [entry._asdict() for entry in entries], **fields}
            record = NewRecord(None, encode_event("ServiceLogBatch", batch))
            self.region.cluster.append(TOPIC, 0, record)
            self.region.cluster.appended.set()


class ServiceLog(Load):
    """Also the schedule that a `Leader` asks."""

    is_sparse = False

    async def prepare(self):
        self.model = LogModel()
        self.terms = itertools.count(1)
        timeout = aiohttp.ClientTimeout(sock_connect=TIMEOUT_S, sock_read=2 * TIMEOUT_S)
        http = await self.run.enter_async_context(aiohttp.ClientSession(timeout=timeout))
        self._sites = [_Site(http, region, self.dice) for region in self.run.founders]
        home = self._sites[0]
        await persist(
            (await self.client(home.region)).append_log, LOG, failover=True, regions=["west"]
        )
        epoch = (await home.read()).ok().epoch
        self.model.take_over(epoch, Takeover([], set(), set()))
        self._leader = Leader(self, home, epoch, [], 0)

    def index_after(self, index):
        return index + 1

    def note(self, *_event):
        self.run.judged["log writes"] += 1

    async def use(self):
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(self._lead(self._leader))
            if self.dice.random() < 0.5:
                tasks.create_task(self._take_over(self._sites[1]))
            async for _ in self.turns(2):
                await self._read(self.dice.choice(self._sites))

    async def judge(self):
        self._leader.write(1)
        await eventually("all regions hold the service's log", self._difference)
        self.model.check_losses()
        for site in self._sites:
            entries = await persist(_read_by_client, await self.client(site.region))
            is_tail = entries == self._leader.history[-len(entries) :]
            require(is_tail, "the client reads the service's log", site.region, entries)

    async def _difference(self):
        if not await self._leader.ship("all"):
            return await self._leader.region.read(limit=1)
        for site in self._sites:
            restored = await self._read(site)
            if not restored or restored.history != self._leader.history:
                return f"{site.region} holds {restored}"
        return ""

    async def _lead(self, leader):
        async for _ in self.turns(1.5):
            await leader.step()

    async def _read(self, site):
        held = self.model.held_by(site.region.name)
        if restored := await site.restore():
            self.model.check_read(restored.page.epoch, restored.history)
            lacking = held[restored.page.epoch].difference(restored.history)
            require(not lacking, "a region holds what it confirmed", site.region, lacking)
            self.run.judged["log reads"] += 1
        return restored

    async def _take_over(self, site):
        async def try_once():
            if (answer := await site.promote()).status != 200:
                return answer
            if not (restored := await self._read(site)):
                return "the new origin does not read its log"
            history, page = restored
            self.model.take_over(page.epoch, Takeover(history, {site.region.name}, set()))
            self._leader = Leader(self, site, page.epoch, history, page.snapshot_index)
            return ""

        await asyncio.sleep(self.dice.uniform(2, self.run.stormy_s))
        self.run.note("the service log moves to west")
        await eventually("a takeover succeeds", try_once)
        self.run.judged["takeovers"] += 1
        await self._lead(self._leader)


async def _read_by_client(dwcp):
    return [Entry(*entry) async for entry in dwcp.read_log(LOG)]
