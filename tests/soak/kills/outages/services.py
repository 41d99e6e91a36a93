"""The light mixed workload of the table, through the Python client with its default settings."""

import asyncio
import contextlib
import functools
import itertools
import random
import time
from collections import Counter

from dwcp_client import Client, DwcpError, LogEntry

from schemas.partitioning import partition_of
from tests.harness.memory_region import cancel
from tests.harness.waiting import pause_s
from tests.soak.kills.outages.waits import Probe

PARTITIONS = 4
CALL_S = 2
WRITE_S = 4  # for each partition: faster transactions would saturate two cores
RETRY_S = 0.2
HEARTBEAT_S = 10
LIFETIME_S = 30
HOST_PREFIX = "host-"
DEAD_HOST = f"{HOST_PREFIX}dead"


class Workload(contextlib.AsyncExitStack):
    """Tasks and their clients. Leaving it ends the tasks, and raises what one has failed with."""

    def __init__(self, tally):
        super().__init__()
        self._tally = tally
        self._tasks = []
        self._hurried = asyncio.Event()

    async def __aexit__(self, *details):
        self.push_async_callback(cancel, *self._tasks)  # all at once, before their clients close
        return await super().__aexit__(*details)

    def hurry(self):
        """Make every idle caller call now, so that its wait covers the whole of an outage."""
        self._hurried.set()
        self._hurried = asyncio.Event()

    async def _paced(self, interval_s):
        """Yield 1, 2, ... at an interval, with a random phase so that callers are not in step."""
        phase_s = random.uniform(0, interval_s)
        hurried = self._hurried
        for number in itertools.count(1):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout((phase_s - time.monotonic()) % interval_s):
                    await hurried.wait()
            hurried = self._hurried
            yield number

    def _spawn(self, coroutine):
        self._tasks.append(asyncio.create_task(coroutine))
        return self._tasks[-1]

    async def _call(self, probe, lane, call):
        """Time a call until it succeeds; return its result and the number of attempts."""
        attempts = 0
        with self._tally.waiting(probe, lane):
            while True:
                attempts += 1
                async with self._counting_errors(probe):
                    return await call(), attempts

    @contextlib.asynccontextmanager
    async def _counting_errors(self, what):
        try:
            yield
        except DwcpError as error:
            self._tally.errors[f"{what}: {error.reason}"] += 1
            await pause_s(RETRY_S)


class Hosts(Workload):
    """Hosts that each have a client, send heartbeats and hold a lease."""

    def __init__(self, tally, lease_s):
        super().__init__(tally)
        self._lease_s = lease_s
        self.names, self.without_lease = set(), set()

    async def start(self, urls, count):
        names = [f"{HOST_PREFIX}{number}" for number in range(count)]
        self.names, self.without_lease = {*names}, {*names}
        for name in names:
            client = await self.enter_async_context(Client(urls))
            self._spawn(self._beat(client, name))
            self._spawn(self._hold_lease(client, name))
            await pause_s(0.02)
        await client.put(DEAD_HOST, {}, type="host", ttl_s=HEARTBEAT_S)

    async def _beat(self, client, name):
        def put():
            return client.put(name, {"seen": time.time()}, type="host", ttl_s=LIFETIME_S)

        await self._call(Probe.HEARTBEAT, name, put)
        async for _ in self._paced(HEARTBEAT_S):
            await self._call(Probe.HEARTBEAT, name, put)

    async def _hold_lease(self, client, name):
        await pause_s(random.uniform(0, self._lease_s / 6))  # spreads the renewals
        while True:
            async with (
                self._counting_errors("lease"),
                client.keys.lock(f"hosts/{name}", holder=name, ttl_s=self._lease_s) as lock,
            ):
                self.without_lease.remove(name)
                await lock.lost.wait()
                self.without_lease.add(name)
                self._tally.lost_leases += 1


class Service(Workload):
    """Calls every partition, a key and a log, and follows its own writes."""

    def __init__(self, name, tally, audit):
        super().__init__(tally)
        self._name, self._audit = name, audit
        self._adders, self._is_ending = [], False
        self._last_adds = {}  # the number and token, by entity
        self._last_index = 0
        self._following = None

    async def start(self, urls, peer_url):
        self._peer = await self.enter_async_context(Client(peer_url))
        await self.use(urls)
        self._spawn(self._follow(Probe.TO_PEER, self._peer))
        self._spawn(self._add_to_key())
        self._spawn(self._append())
        for entity in _one_per_partition(f"{self._name}/"):
            self._adders.append(self._spawn(self._add(entity)))
            self._spawn(self._read(entity))

    async def use(self, urls):
        """Go on with a new client, because an old one stays with the node that last served it."""
        self._client = await self.enter_async_context(Client(urls))
        if self._following:
            await cancel(self._following)
        self._following = self._spawn(self._follow(Probe.LIVE_QUERY, self._client))

    async def audit(self):
        self._is_ending = True
        await asyncio.gather(*self._adders)
        for place, client in (("region", self._client), ("peer", self._peer)):
            for entity, (count, token) in self._last_adds.items():
                sums = (await client.get(entity, token=token)).document
                self._audit.compare_sums(f"state in the {place}", count, sums["count"], sums["sum"])
            acknowledged = range(1, self._last_index + 1)
            stored = Counter([int(entry.data) async for entry in client.read_log(self._name)])
            self._audit.compare(f"log in the {place}", acknowledged, stored)

    async def _add(self, entity):
        """Add 1 and the write's number, so that the two sums tell whether each add counted once."""
        async for number in self._paced(WRITE_S):
            for stream in (Probe.LIVE_QUERY, Probe.TO_PEER):
                self._tally.begin(stream, entity, number)
            amounts, key = {"/count": 1, "/sum": number}, f"{entity}-{number}"
            add = functools.partial(self._client.add, entity, amounts, idempotency_key=key)
            token, _ = await self._call(Probe.KEYED_WRITE, entity, add)
            self._last_adds[entity] = number, token
            if self._is_ending:
                return

    async def _read(self, entity):
        async for _ in self._paced(CALL_S):
            await self._call(Probe.READ, entity, lambda: self._client.get(entity))

    async def _follow(self, probe, client):
        while True:
            async with (
                self._counting_errors(probe),
                contextlib.aclosing(client.follow(f"{self._name}/")) as tables,
            ):
                async for table in tables:
                    for name, entity in table.items():
                        self._tally.end(probe, name, entity.document["count"])

    async def _add_to_key(self):
        key, total = f"sums/{self._name}", 0
        async for _ in self._paced(CALL_S):
            held, attempts = await self._call(Probe.KEY, key, lambda: self._client.keys.add(key, 1))
            self._audit.compare_step("keys", held.value - total, attempts)
            total = held.value

    async def _append(self):
        async for index in self._paced(CALL_S):
            entries = [LogEntry(1, index, b"%d" % index)]
            append = functools.partial(self._client.append_log, self._name, entries, wait="one")
            await self._call(Probe.LOG_APPEND, self._name, append)
            self._last_index = index


class PlainWriter(Workload):
    """Puts without an idempotency key. Such a client cannot change nodes, so it asks a survivor."""

    async def start(self, url):
        await self.use(url)
        for entity in _one_per_partition("plain/"):
            self._spawn(self._put(entity))

    async def use(self, url):
        self._client = await self.enter_async_context(Client(url, retry_s=0))

    async def _put(self, entity):
        async for number in self._paced(WRITE_S):
            put = functools.partial(self._client.put, entity, {"number": number})
            await self._call(Probe.PLAIN_WRITE, entity, put)


def _one_per_partition(prefix):
    names = (f"{prefix}{number}" for number in range(100))
    return {partition_of(name, PARTITIONS): name for name in names}.values()
