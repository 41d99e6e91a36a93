"""The light users of each feature, whom an overload must not harm.

Each writes in numbered rounds, as the upgrade's loads do, and tells when a round has arrived.
"""

import asyncio
import contextlib
import json
import time
from collections.abc import Sequence
from typing import Final, Protocol

from confluent_kafka import TopicPartition

from benchmarks.overloads.site import LIVE, TABLE, Site, record
from benchmarks.state_rates.regions import ORIGIN, PEER
from benchmarks.state_rates.stock import produce
from dwcp.client.http import post_json
from streams.topics import STATE, TABLES
from tests.harness.oracles.shared_table import SharedTable, Write
from tests.harness.stock import StockKafka
from tests.harness.upgrade.load import KeyLoad, LogLoad, TopicLoad

HTTP_WRITE: Final = "HTTP write"
LEASE_S: Final = 6
_TOPIC: Final = "orders"
_GROUP: Final = "billing"
_COUNTER: Final = f"{LIVE}counter"


class User(Protocol):
    """`written` counts its acknowledged rounds."""

    written: int

    async def connect(self, stack: contextlib.AsyncExitStack) -> None:
        """Prepare the first round."""

    async def write(self) -> None:
        """Write the next round."""

    async def has_arrived(self, rounds: int) -> bool:
        """Tell whether readers have so many; raises `AssertionError` if they have wrong ones."""


class _SiteUser:
    written = 0

    def __init__(self, site: Site) -> None:
        self._site = site

    async def connect(self, stack: contextlib.AsyncExitStack) -> None:
        pass

    async def has_arrived(self, _rounds: int) -> bool:
        return True


class Adder(_SiteUser):
    """Adds over HTTP to a counter that both regions write."""

    def __init__(self, site: Site, region: str) -> None:
        super().__init__(site)
        self._client = site.clients[region]

    async def write(self) -> None:
        """Add one."""
        await self._client.add(_COUNTER, {"/n": 1})
        self._site.model.documents.setdefault(_COUNTER, {"n": 0})["n"] += 1


class Putter(_SiteUser):
    """Produces a put in each region, and waits for both live queries."""

    async def write(self) -> None:
        """Put a new entity in each region."""
        for region, producer in self._site.producers.items():
            put = self._site.model.put(f"{LIVE}{region}-{self.written}", {"n": self.written})
            await asyncio.to_thread(produce, producer, STATE, [put])

    async def has_arrived(self, rounds: int) -> bool:
        """Tell whether both live queries show both puts."""
        return self._site.shows([f"{LIVE}{region}-{rounds - 1}" for region in self._site.clients])


class TableWriters(_SiteUser):
    """Each region writes a row of its own, and one that the other writes too."""

    def __init__(self, site: Site) -> None:
        super().__init__(site)
        self._model = SharedTable()
        self._kafkas = {r: StockKafka(at) for r, at in site.regions.cluster.bootstraps.items()}

    async def connect(self, _stack: contextlib.AsyncExitStack) -> None:
        """Create and share the table."""
        for region, url in self._site.regions.cluster.urls.items():
            await asyncio.to_thread(self._kafkas[region].create, TABLE)
            await post_json(url, "/tables", {"topic": TABLE})

    async def write(self) -> None:
        """Write two rows in each region."""
        for region, producer in self._site.producers.items():
            keys, row = (f"both-{self.written % 5}", region), {"by": region, "n": self.written}
            now_ms = round(time.time() * 1_000)
            for key in keys:
                self._model.write(key, Write(region, 0, row, now_ms, now_ms))
            await asyncio.to_thread(produce, producer, TABLE, [record(key, row) for key in keys])

    async def has_arrived(self, rounds: int) -> bool:
        """Tell whether each region has the other's row."""
        for writer, reader in ((ORIGIN, PEER), (PEER, ORIGIN)):
            row = await self._site.clients[reader].get(f"{TABLE}/{writer}")
            if row is None or row.document != {"by": writer, "n": rounds - 1}:
                return False
        return True

    def check_outputs(self) -> None:
        """Raise `AssertionError` unless both outputs have rows that the model allows."""
        outputs = {
            region: {
                row.key.decode(): json.loads(row.value)
                for rows in kafka.records(TABLES + TABLE).values()
                for row in rows
            }
            for region, kafka in self._kafkas.items()
        }
        self._model.check(outputs, round(time.time() * 1_000))


class Committer(_SiteUser):
    """A group that commits what the mirror has copied, and waits for the translation."""

    def __init__(self, site: Site, mirror: TopicLoad) -> None:
        super().__init__(site)
        self._copy = f"{ORIGIN}.{_TOPIC}"
        self._copied: Sequence[int] = mirror.copied[self._copy, 0]
        self._peer = StockKafka(site.regions.peer.broker.bootstrap)
        self._read_count = 0

    async def connect(self, stack: contextlib.AsyncExitStack) -> None:
        """Let the group be synced."""
        origin = self._site.regions.origin
        kafka = StockKafka(origin.broker.bootstrap)
        await asyncio.to_thread(kafka.commit, _GROUP, _TOPIC, 0)
        self._consumer = stack.enter_context(kafka.consumer(_GROUP))
        await post_json(origin.url, "/mirror/groups", {"group": _GROUP, "home": ORIGIN})

    async def write(self) -> None:
        """Commit before the newest record that is known to be copied."""
        self._read_count = max(0, len(self._copied) - 1)
        offsets = [TopicPartition(_TOPIC, 0, self._read_count)]
        await asyncio.to_thread(self._consumer.commit, offsets=offsets, asynchronous=False)

    async def has_arrived(self, _rounds: int) -> bool:
        """Tell whether the group would go on with that record at the peer."""
        if not self._read_count:
            return True
        commits = await asyncio.to_thread(self._peer.committed, _GROUP, self._copy)
        offset = commits[0].offset if commits else 0
        assert offset <= self._copied[self._read_count], "the group would skip a record"
        return offset > self._copied[self._read_count - 1]


class Contenders(_SiteUser):
    """Two workers that take one lock in turn."""

    _fence = 0
    _is_held = False

    async def write(self) -> None:
        """Let each hold the lock for a moment."""
        await asyncio.gather(self._hold(), self._hold())

    async def _hold(self) -> None:
        async with self._site.clients[ORIGIN].keys.lock("contended", ttl_s=LEASE_S) as lock:
            assert not self._is_held, "a lock has two holders"
            assert lock.fence > self._fence, "a fencing token has not risen"
            self._is_held, self._fence = True, lock.fence
            await asyncio.sleep(0.05)
            self._is_held = False


async def connect_users(site: Site, stack: contextlib.AsyncExitStack) -> dict[str, User]:
    """Set up every feature, and return its user by the name of its column."""
    origin, peer = site.regions.origin, site.regions.peer
    mirror = TopicLoad(origin, peer, {_TOPIC: 2})
    users: dict[str, User] = {
        HTTP_WRITE: Adder(site, ORIGIN),
        "at the peer": Adder(site, PEER),
        "live query": Putter(site),
        "table": TableWriters(site),
        "mirror": mirror,
        "group": Committer(site, mirror),
        "key": KeyLoad(origin),
        "lock": Contenders(site),
        "log": LogLoad(origin, peer, has_failover=False),
    }
    for user in users.values():
        await user.connect(stack)
    return users
