"""Exchanges requests and reports with all regions that can be reached, while there is news."""

import asyncio
import contextlib
import json
from collections.abc import Collection, Iterable
from typing import Final

from connectors.retries import backoff_s
from schemas.errors import LogError, MalformedMessageError
from streams.erasure.entries import Entry
from streams.erasure.io.ledger import Ledger
from streams.erasure.io.regions import Regions
from streams.links.io.queries import Json, Queries
from streams.links.query_kind import QueryKind, Reveals

QUERY: Final = QueryKind("erasures", Reveals.NOTHING_RESTRICTED)
ANSWER_S: Final = 20.0
URGENT_S: Final = 3.0  # while a link waits
PAUSE_MAX_S: Final = 2.0
_FAILURES_MAX: Final = 10  # outlast a reconnect: a region that lacks our report asks only hourly
_ENTRIES_AT_ONCE: Final = 200
_CHARS_AT_ONCE: Final = 128 << 10


class Spreading:
    """Tells each region our entries. It stores them, and answers with those that it knows better.

    Neighbours pass on what they learn, so a request needs no route from end to end.
    """

    def __init__(self, ledger: Ledger, regions: Regions, queries: Queries) -> None:
        self._ledger = ledger
        self._regions = regions
        self._queries = queries
        self._untold: dict[str, set[str]] = {}  # request ids by region
        self._woken = asyncio.Event()
        queries.handlers[QUERY] = self._answer

    def tell(self, request_ids: Collection[str]) -> None:
        """Let all other regions hear of some entries."""
        if request_ids:
            for region in self._regions.counted() - {self._regions.own}:
                self._untold.setdefault(region, set()).update(request_ids)
            self._woken.set()

    async def run(self) -> None:
        """Keep telling, until cancelled. A silent region holds up no other."""
        tellers: dict[str, asyncio.Task[None]] = {}
        async with asyncio.TaskGroup() as tasks:
            while await self._woken.wait():
                self._woken.clear()
                for region in sorted(self._untold):
                    if region not in tellers or tellers[region].done():
                        tellers[region] = tasks.create_task(self._keep_telling(region))

    async def ask(self, region: str, entries: Iterable[Entry]) -> None:
        """Learn what a region knows of some entries now, if it answers."""
        with contextlib.suppress(LogError, MalformedMessageError):
            await self._exchange(region, [entry.to_shared_json() for entry in entries], URGENT_S)

    async def _keep_telling(self, region: str) -> None:
        untold, failure_count = self._untold[region], 0
        while untold and region in self._regions.counted():
            # A region that is away gets an empty query, which costs nothing to make.
            batch = {} if failure_count else self._take(untold)
            try:
                await self._exchange(region, list(batch.values()), ANSWER_S if batch else URGENT_S)
                failure_count = 0
            except (LogError, MalformedMessageError):  # health names a region that stays silent
                untold.update(batch)
                failure_count += 1
                if failure_count >= _FAILURES_MAX:
                    self._drop_settled(untold)
                await asyncio.sleep(backoff_s(failure_count, PAUSE_MAX_S))
        del self._untold[region]

    def _take(self, untold: set[str]) -> dict[str, Json]:
        batch: dict[str, Json] = {}
        char_count = 0
        while untold and len(batch) < _ENTRIES_AT_ONCE and char_count < _CHARS_AT_ONCE:
            if entry := self._ledger.entries.get(untold.pop()):
                batch[entry.id] = entry.to_shared_json()
                char_count += len(json.dumps(batch[entry.id]))
        return batch

    def _drop_settled(self, untold: set[str]) -> None:
        """Give up once nothing but settled entries is left: whoever lacks one will ask."""
        counted, entries = self._regions.counted(), self._ledger.entries
        if all(name not in entries or entries[name].settled_ms(counted) for name in untold):
            untold.clear()

    async def _exchange(self, region: str, shared: list[Json], timeout_s: float) -> None:
        reply = await self._queries.ask(region, QUERY, {"entries": shared}, timeout_s)
        try:
            entries = [Entry.from_shared_json(one) for one in reply["entries"]]
        except (LookupError, TypeError, ValueError) as error:
            raise MalformedMessageError(f"the erasures of {region} cannot be read") from error
        await self._ledger.save(entries)

    async def _answer(self, _peer: str, query: Json) -> Json:
        theirs = {entry.id: entry for entry in map(Entry.from_shared_json, query["entries"])}
        if theirs:
            await self._ledger.catch_up()
            await self._ledger.save(theirs.values())
        better = [
            entry
            for entry in self._ledger.current(theirs)
            if entry.reports != theirs[entry.id].reports
            or entry.rewinds != theirs[entry.id].rewinds
        ]
        return {"entries": [entry.to_shared_json() for entry in better]}
