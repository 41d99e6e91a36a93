"""Reads tables into their sums, a few seconds at a time, also for other regions.

A large table takes longer than a request may. So a scan is kept between requests, and goes on
where it has stopped. Nothing runs while nobody asks.
"""

import asyncio
import contextlib
import math
from collections.abc import AsyncGenerator, Callable, Hashable
from functools import partial
from typing import Final, Generic, TypeVar

from connectors.batches.record_batch import read_records
from connectors.log import LogRecord
from connectors.timing import now_s
from schemas.errors import LogUnavailableError
from streams.links.io.queries import Json
from streams.mirror.inspection.hashing import Hashing
from streams.mirror.inspection.inspector import Inspector, LogRange
from streams.mirror.inspection.table_sum import TablePass, TableSum, Terms, key_hash
from streams.mirror.protocol import query_kinds

ANSWER_S: Final = 5.0
KEPT_S: Final = 90.0
KEPT_MAX: Final = 8
REWRITTEN_MAX: Final = 200_000  # keys, whose hashes must fit into a query

Read = Callable[[LogRange], AsyncGenerator[list[LogRecord], None]]
"""Yields the records that still exist in a range, batch by batch."""

_T = TypeVar("_T")


class Unfinished(Generic[_T]):
    """Work that waits for its next request. It is forgotten if none comes."""

    def __init__(self) -> None:
        self._kept: dict[Hashable, tuple[_T, asyncio.TimerHandle]] = {}

    def take(self, key: Hashable) -> _T | None:
        """Remove and return it, so that no two requests work on it."""
        if key not in self._kept:
            return None
        work, eviction = self._kept.pop(key)
        eviction.cancel()
        return work

    def keep(self, key: Hashable, work: _T) -> None:
        """Raise LogError if there is no room: with evictions, rivals might never finish."""
        self.take(key)
        if len(self._kept) >= KEPT_MAX:
            raise LogUnavailableError("too many large tables are being compared: try again later")
        self._kept[key] = work, asyncio.get_running_loop().call_later(KEPT_S, self.take, key)


class TableScan:
    """The reading of one table.

    Args:
        rewritten_from: Keys that have a record from this offset on do not count.

    Attributes:
        rewritten: The `key_hash` of each of those.
    """

    def __init__(
        self, read: Read, range_: LogRange, terms: Terms, rewritten_from: float = math.inf
    ) -> None:
        self.rewritten: set[int] = set()
        self._read = read
        self._range = range_
        self._hashing = terms.hashing
        self._rewritten_from = rewritten_from
        self._pass: TablePass | None = TablePass(terms)
        self._offset = range_.start
        self._sum = TableSum(0, 0)

    async def advance(self, deadline_s: float) -> TableSum | None:
        """Return None if time has run out; raises LogError."""
        while self._pass is not None:
            rest = self._range._replace(start=self._offset)
            async with contextlib.aclosing(self._read(rest)) as batches:
                async for records in batches:
                    if records:
                        self._pass.add(map(self._counted, records))
                        self._offset = records[-1].offset + 1
                    await asyncio.sleep(0)  # hashing must not hold up heartbeats
                    if now_s() >= deadline_s and self._offset > rest.start:
                        return None
            for keys, checksum in self._pass.sums():
                self._sum = TableSum(self._sum.keys + keys, self._sum.checksum + checksum)
                await asyncio.sleep(0)
            self._pass = self._pass.next_pass()
            self._offset = self._range.start
        return self._sum

    def _counted(self, record: LogRecord) -> LogRecord:
        if record.offset < self._rewritten_from or record.key is None:
            return record
        self.rewritten.add(key_hash(self._hashing, record.key))
        if len(self.rewritten) > REWRITTEN_MAX:
            raise LogUnavailableError("they differ, or new records have compacted one of them")
        return record._replace(value=None)


async def own_records(
    inspector: Inspector, range_: LogRange
) -> AsyncGenerator[list[LogRecord], None]:
    """See `Read`. An open range includes the records that arrive meanwhile, and may compact it."""
    for _ in range(2 if range_.end is None else 1):
        existing = await inspector.existing(range_)
        end = existing.end or 0
        async with contextlib.aclosing(inspector.batches(existing)) as batches:
            async for batch in batches:
                yield [record for record in read_records(batch) if record.offset < end]
        range_ = range_._replace(start=end)


class RemoteScan:
    """A `TableScan` in another region."""

    def __init__(self, inspector: Inspector, region: str, range_: LogRange, terms: Terms) -> None:
        self._ask = partial(inspector.queries.ask, region, query_kinds.TABLE_SUM)
        self._query = {
            "range": range_,
            "hashing": terms.hashing.to_json(),
            "since_ms": terms.since_ms,
            "left_out": [*terms.left_out],
        }
        self._sum: TableSum | None = None

    async def advance(self, deadline_s: float) -> TableSum | None:
        """See `TableScan`."""
        while self._sum is None:
            reply = await self._ask(self._query | {"within_s": deadline_s - now_s()})
            if reply["sum"] is not None:
                self._sum = TableSum(*reply["sum"])
            elif now_s() >= deadline_s:
                break
        return self._sum


class TableAnswers:
    """Answers other regions' queries for the sums of our tables."""

    def __init__(self, inspector: Inspector) -> None:
        self._read = partial(own_records, inspector)
        self._scans = Unfinished[TableScan]()
        self.handlers = {query_kinds.TABLE_SUM: self._answer}

    async def _answer(self, peer: str, query: Json) -> Json:
        topic, partition, start, end = query["range"]
        range_ = LogRange(topic, int(partition), int(start), int(end))
        hashing = Hashing.from_json(query["hashing"])
        terms = Terms(hashing, query["since_ms"], frozenset(query["left_out"]))
        key = (peer, range_, terms)
        scan = self._scans.take(key) or TableScan(self._read, range_, terms)
        total = await scan.advance(now_s() + min(ANSWER_S, query["within_s"]))
        if total is None:
            self._scans.keep(key, scan)
        return {"sum": total}
