"""Two regions with their clients and live queries, and a model of what they must hold."""

import asyncio
import contextlib
import itertools
from collections.abc import AsyncIterator, Awaitable, Callable, Iterable, Mapping, Sequence
from pathlib import Path
from typing import Any, Final

import orjson
from dwcp_client import Client, DwcpError, Entity

from benchmarks.state_rates.fleet import Message
from benchmarks.state_rates.regions import ORIGIN, Regions, two_regions
from benchmarks.state_rates.stock import produce, stock_producer
from dwcp.config.region import StateConfig
from schemas.errors import NodeError
from schemas.partitioning import partition_of
from streams.topics import DEADLETTER, STATE, TABLES
from tests.harness.stock import StockKafka

LIVE: Final = "live/"
TABLE: Final = "stock"
PARTITION_COUNT: Final = StateConfig().partition_count
PATIENCE_S: Final = 300
_POLL_S: Final = 0.1
_OF_TABLE: Final = (f"{TABLE}/", f"{TABLES}{TABLE}/")  # its rows, and what nodes note about it


class Model:
    """What was written, as plain values. The table's rows have a model of their own.

    Attributes:
        documents: By entity.
        refused_count: Records that must become dead letters.
    """

    def __init__(self) -> None:
        self.documents: dict[str, Any] = {}
        self.refused_count = 0

    def put(self, entity: str, document: Any) -> Message:
        """Note a put, and return its record."""
        self.documents[entity] = document
        return record(entity, {"entity": entity, "document": document})

    def refuse(self, message: Message) -> Message:
        """Note a record that must change nothing, and return it."""
        self.refused_count += 1
        return message

    def wrong_count(self, documents: Iterable[tuple[str, Any]]) -> int:
        """Count the entities that are missing, different, invented or repeated."""
        missing, wrong = dict(self.documents), 0
        for entity, document in documents:
            if not entity.startswith(_OF_TABLE):
                wrong += entity not in missing or missing.pop(entity) != document
        return wrong + len(missing)


class Site:
    """The origin, which gets the overloads, and its peer.

    Attributes:
        clients: By region, like `producers`.
        live: Each region's result of a live query for the prefix `LIVE`.
    """

    def __init__(self, regions: Regions, clients: Mapping[str, Client]) -> None:
        self.regions = regions
        self.clients = clients
        self.model = Model()
        self.live: dict[str, Mapping[str, Entity]] = {name: {} for name in clients}
        bootstraps = regions.cluster.bootstraps
        self.producers = {name: stock_producer(bootstraps[name], STATE) for name in clients}
        self._times = Path(f"/proc/{regions.origin.node.pid}/schedstat")

    def loop_cpu_s(self) -> float:
        """Return the CPU time of the origin's event loop, which runs in the main thread."""
        return int(self._times.read_text().split()[0]) / 1e9

    def shows(self, entities: Sequence[str]) -> bool:
        """Tell whether all live queries have the model's documents of these entities."""
        return all(
            entity in result and result[entity].document == self.model.documents[entity]
            for result in self.live.values()
            for entity in entities
        )

    async def load(self, messages: Sequence[Message] = ()) -> None:
        """Produce at the origin, and wait until both regions have applied and published all.

        A last put in each partition tells that, when it reaches the live queries.
        """
        ends = [id_in(partition, f"{ORIGIN}-end") for partition in range(PARTITION_COUNT)]
        count = self.model.documents.get(ends[0], {}).get("loads", 0) + 1
        marks = [self.model.put(entity, {"loads": count}) for entity in ends]
        await asyncio.to_thread(produce, self.regions.producer, STATE, [*messages, *marks])

        async def has_arrived() -> bool:
            return self.shows(ends)

        await patiently(has_arrived, f"{len(messages):,} records")

    async def wrong_counts(self) -> dict[str, int]:
        """Count the differences from the model, in each place that has some."""
        await self.load()
        counts = await asyncio.to_thread(self.regions.wrong_counts, self.model)
        followed = {entity for entity in self.model.documents if entity.startswith(LIVE)}
        unknown = {entity for result in self.live.values() for entity in result} - followed
        counts["live queries"] = len(unknown) + sum(not self.shows([one]) for one in followed)
        kafka = StockKafka(self.regions.origin.broker.bootstrap)
        partitions = await asyncio.to_thread(kafka.records, DEADLETTER)
        letters = {letter.key for letters in partitions.values() for letter in letters}
        counts[DEADLETTER] = abs(len(letters) - self.model.refused_count)
        return {place: count for place, count in counts.items() if count}

    async def follow(self, region: str) -> None:
        """Keep a region's entry in `live` current."""
        async for result in self.clients[region].follow(LIVE):
            self.live[region] = result


@contextlib.asynccontextmanager
async def running_site(commit: str | None) -> AsyncIterator[Site]:
    """Start one node in each region, with the code of a commit; None for this source tree."""
    async with two_regions(1, PARTITION_COUNT, commit) as regions, site_of(regions) as site:
        yield site


@contextlib.asynccontextmanager
async def site_of(regions: Regions) -> AsyncIterator[Site]:
    """Connect the clients and live queries of regions that run."""
    async with contextlib.AsyncExitStack() as stack:
        clients = {
            name: await stack.enter_async_context(Client(url, retry_s=PATIENCE_S))
            for name, url in regions.cluster.urls.items()
        }
        site = Site(regions, clients)
        tasks = await stack.enter_async_context(asyncio.TaskGroup())
        for name in clients:
            stack.enter_context(site.producers[name])
            stack.callback(tasks.create_task(site.follow(name)).cancel)
        yield site


def record(key: str, value: bytes | Mapping[str, Any]) -> Message:
    """Return a record with these bytes, or with this JSON."""
    return Message(key.encode(), value if isinstance(value, bytes) else orjson.dumps(value))


async def patiently(holds: Callable[[], Awaitable[bool]], what: str) -> None:
    """Wait until something holds, at nodes that may refuse to answer."""
    deadline_s = asyncio.get_running_loop().time() + PATIENCE_S
    while asyncio.get_running_loop().time() < deadline_s:
        with contextlib.suppress(NodeError, DwcpError):
            if await holds():
                return
        await asyncio.sleep(_POLL_S)
    raise NodeError(f"{what}: not there after {PATIENCE_S} s")


def id_in(partition: int, name: str) -> str:
    """Return an id with that name, in a partition, which the live queries follow."""
    ids = (f"{LIVE}{name}-{number}" for number in itertools.count())
    return next(one for one in ids if partition_of(one, PARTITION_COUNT) == partition)
