"""Users who time their calls to east, and the streams that show what they wrote."""

import asyncio
import contextlib
import itertools
import time
from collections import defaultdict
from functools import partial

from dwcp_client import DwcpError

from connectors.log import NewRecord, TopicSpec
from tests.harness.simulated.together.load import require_temporary

PACE_S = 1
HOSTS = [f"hosts/{number}" for number in range(4)]  # on all partitions
LIFETIME_S = 30  # of hosts and leases
TOPIC = "orders"
LOG = "journal"


class Waits(contextlib.AsyncExitStack):
    """Clients have their default settings. An error of a call fails the run.

    Attributes:
        longest_s: By kind of call or stream.
        expired: The live hosts that a region has published as expired.
        locks: Held from the start.
    """

    def __init__(self, east, west):
        super().__init__()
        self.longest_s = defaultdict(float)
        self.expired = set()
        self.locks = []
        self._east, self._west = east, west
        self._is_ending = False
        self._users, self._readers = [], []
        self._shown = defaultdict(int)  # the last number, by stream and name

    async def __aenter__(self):
        self._tasks = await self.enter_async_context(asyncio.TaskGroup())
        dwcp = await self._client(self._east)
        for region, source in itertools.permutations((self._east, self._west)):
            source.cluster.create(TopicSpec(TOPIC, 1))
            await (await self._client(region)).copy(TOPIC, source.name)
        await dwcp.append_log(LOG, [(1, 1, b"")], wait="one")
        for name in HOSTS:
            await self._put(name, dwcp, 0)
            lock = (await self._client(self._east)).keys.lock(name, ttl_s=LIFETIME_S)
            self.locks.append(await self.enter_async_context(lock))
            await asyncio.sleep(1.3)  # so that a fault meets them at different ages
        await self._start_users()
        self.callback(self._cancel)
        return self

    async def finish(self):
        """Let every call end, and every stream catch up."""
        self._is_ending = True
        await asyncio.wait(self._users)

    def _cancel(self):
        for task in self._users + self._readers:
            task.cancel()

    async def _client(self, region):
        return await self.enter_async_context(region.client())

    async def _start_users(self):
        """Each has its own client, so none learns of a silent node from another."""
        east, west = self._east, self._west
        steps = [partial(self._write, name) for name in HOSTS]
        steps += [partial(self._mirror, east, west), partial(self._mirror, west, east)]
        for step in (*steps, self._read, self._list, self._use_key, self._lock, self._append):
            self._users.append(
                self._tasks.create_task(self._repeat(step, await self._client(east)))
            )
        readers = (
            self._follow(await self._client(east)),
            self._follow_log(await self._client(east)),
            self._watch("watch", await self._client(east)),
            self._watch("to the peer", await self._client(west)),
        )
        self._readers += map(self._tasks.create_task, readers)

    async def _repeat(self, step, dwcp):
        for number in itertools.count(2):
            await step(dwcp, number)
            if self._is_ending:
                return
            await asyncio.sleep(PACE_S)

    async def _time(self, kind, work):
        began_s = time.monotonic()
        await work
        self.longest_s[kind] = max(self.longest_s[kind], time.monotonic() - began_s)

    async def _time_until(self, kind, condition):
        await self._time(kind, self._east.world.until(condition, 200, kind))

    async def _time_stream(self, stream, name, number):
        await self._time_until(stream, lambda: self._shown[stream, name] >= number)

    async def _put(self, name, dwcp, number):
        await dwcp.put(name, {"power": "on", "number": number}, type="host", ttl_s=LIFETIME_S)

    async def _write(self, name, dwcp, number):
        streams = ("live query", "watch", "to the peer")
        await asyncio.gather(
            self._time("write", self._put(name, dwcp, number)),
            *(self._time_stream(stream, name, number) for stream in streams),
        )

    async def _read(self, dwcp, _number):
        await self._time("read", asyncio.gather(*map(dwcp.get, HOSTS)))

    async def _list(self, dwcp, _number):
        async def list_hosts():
            return [host async for host in dwcp.query("hosts/")]

        await self._time("list", list_hosts())

    async def _use_key(self, dwcp, number):
        await self._time("key", dwcp.keys.put("jobs/number", number))

    async def _lock(self, dwcp, _number):
        async def take_and_release():
            async with dwcp.keys.lock("scheduler"):
                pass

        await self._time("lock", take_and_release())

    async def _append(self, dwcp, number):
        await asyncio.gather(
            self._time("log append", dwcp.append_log(LOG, [(1, number, b"")], wait="one")),
            self._time_stream("log follower", LOG, number),
        )

    async def _mirror(self, source, target, _dwcp, number):
        copy, key = (f"{source}.{TOPIC}", 0), b"%d" % number

        def has_arrived():
            cluster = target.cluster
            if not cluster.has(*copy):
                return False
            start, end = cluster.offsets(copy[0])[0]
            end = cluster.open_transactions.get(copy, end)
            records = cluster.read(*copy, max(start, end - 10), end).records
            return any(record.key == key for record in records)

        source.cluster.append(TOPIC, 0, NewRecord(key, b""))
        source.cluster.appended.set()
        await self._time_until(f"mirror to {target}", has_arrived)

    async def _follow(self, dwcp):
        async for table in dwcp.follow("hosts/", where={"/power": "on"}):
            for name, host in table.items():
                self._shown["live query", name] = host.document["number"]

    async def _watch(self, stream, dwcp):
        """A watch ends with its node; the caller resumes it."""
        position = "start"
        while True:
            try:
                async for host in dwcp.watch("hosts/", start=position):
                    position = host.position
                    if host.document:
                        self._shown[stream, host.entity] = host.document["number"]
                    elif host.absence == "expired":
                        self.expired.add(host.entity)
            except DwcpError as error:
                require_temporary(error)
            await asyncio.sleep(0.1)

    async def _follow_log(self, dwcp):
        async for entry in dwcp.follow_log(LOG):
            self._shown["log follower", LOG] = entry.index
