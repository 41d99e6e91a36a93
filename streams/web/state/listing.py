"""One answer to `GET /state`: the matching entities of this node and of the region's others.

For a page, each node sends its first `limit` entities in order, and this one merges them.
"""

import asyncio
import contextlib
import heapq
from collections.abc import AsyncGenerator, Collection, Mapping, Sequence

from aiohttp import web

from connectors.json_lines import CHUNK_BYTES
from schemas.errors import NodeError, NotYetError, PartitionNotHeldError
from streams.state.crdt.entity import Entity
from streams.state.crdt.partition import PartitionState
from streams.state.queries.filters import Filter
from streams.state.queries.search import Search
from streams.state.reads.documents import (
    entity_json,
    entity_or_expired_json,
    entity_or_tombstone_json,
    id_in_line,
    merged_json,
)
from streams.web.api.state import ListQuery
from streams.web.server.call import Call
from streams.web.server.forwarding import FILTERED, MET, OwnerAwayError
from streams.web.server.lines import begin_lines, end_marker, error_line, keep_alive
from streams.web.state.reading import CHECK_PREFIX, Holders, RegionReader

_Lines = AsyncGenerator[bytes, None]


class Listing:
    """One list. It has each matching entity once, or its last line is an error."""

    def __init__(self, call: Call[ListQuery], reader: RegionReader, search: Search) -> None:
        query = call.query
        # Another node would take a client's `dry_run` for a check.
        self._call = call.with_query(dry_run=None) if query.dry_run else call
        self._is_check = call.is_forwarded and any(query.dry_run) and query.prefix == CHECK_PREFIX
        self._reader = reader
        self._view = reader.view
        self._forwarder = reader.forwarder
        self._search = search
        self._filter = Filter.parse(query.prefix, query.type, query.where)
        self._limit = query.limit
        self._after = query.after if query.limit is None else query.after or ""

    async def answer(self) -> web.StreamResponse:
        """Write the lines of our partitions, and of those that other nodes hold."""
        states, elsewhere, ahead = await self._forwarder.read(self._call, self._plan)
        if self._is_check:
            return web.json_response({"ahead": ahead})
        if ahead:
            return await self._forwarder.lines_from(ahead, self._call)
        response = await begin_lines(self._call, {MET: "true", FILTERED: "true"})
        async with contextlib.AsyncExitStack() as stack:
            may_scan = bool(self._filter.where) or self._after is not None
            if may_scan and self._call.is_forwarded:
                stack.callback(asyncio.ensure_future(keep_alive(response)).cancel)
            sources = [self._own_lines(states, self._after)]
            sources += map(self._lines_of_owners, elsewhere.values())
            rest = await self._write(self._joined(sources, stack), response)
        await response.write_eof(rest)
        return response

    async def _plan(self) -> tuple[list[PartitionState], Mapping[str, list[int]], str | None]:
        holders = self._reader.holders(self._call, self._view.readable)
        has_begun = self._call.is_forwarded and not self._is_check  # at the node that asks us
        # Under rules of residency, another region's list might lack entities.
        may_forward = not (has_begun or self._forwarder.gate.withholds_entities)
        ahead = await self._reader.meet(self._call, holders, may_forward=may_forward)
        return [*map(self._reader.freshness.state, holders.here)], holders.elsewhere, ahead

    def _joined(self, sources: Sequence[_Lines], stack: contextlib.AsyncExitStack) -> _Lines:
        """Return the lines of all sources, which are closed with the stack."""
        for source in sources:
            stack.push_async_callback(source.aclose)
        if len(sources) == 1:
            return sources[0]
        lines = _chained(sources) if self._after is None else _merged(sources)
        stack.push_async_callback(lines.aclose)
        return lines

    async def _lines_of_owners(self, partitions: list[int]) -> _Lines:
        """Yield the lines of another node's partitions; ordered ones go on at its successor."""
        after = self._after
        while True:
            last_line: bytes | None = None
            try:
                async with contextlib.aclosing(self._lines_after(partitions, after)) as lines:
                    async for last_line in lines:
                        yield last_line
            except OwnerAwayError:
                if after is None or last_line is None:
                    raise
                after = id_in_line(last_line)
            else:
                return

    async def _lines_after(self, partitions: list[int], after: str | None) -> _Lines:
        """Yield the lines of some partitions. They may move until the first has come."""
        async with contextlib.AsyncExitStack() as stack:

            async def begin() -> tuple[bytes | None, _Lines]:
                await stack.aclose()  # the sources of the last attempt
                lines = self._joined(await self._sources_of(partitions, after), stack)
                try:
                    return await anext(lines, None), lines
                except OwnerAwayError as error:
                    raise PartitionNotHeldError(str(error)) from error

            try:
                first, lines = await self._forwarder.read(self._call, begin)
            except (PartitionNotHeldError, NotYetError) as error:
                raise NodeError(str(error)) from error
            if first is not None:
                yield first
                async for line in lines:
                    yield line

    async def _sources_of(self, partitions: list[int], after: str | None) -> list[_Lines]:
        here = frozenset(partitions).intersection(self._view.readable)
        sources = []
        if here:
            await self._reader.meet(self._call, Holders(here, {}))
            sources.append(self._own_lines([*map(self._reader.freshness.state, here)], after))
        call = self._call.with_query(after=after)  # an empty `after` orders, too
        for url, theirs in self._forwarder.plan(call, set(partitions) - here).items():
            sources.append(self._forwarder.lines(url, call, theirs))
        return sources

    async def _write(self, lines: _Lines, response: web.StreamResponse) -> bytes:
        """Write whole chunks, and return the rest."""
        chunk, count = bytearray(), 0
        try:
            async for line in lines:
                chunk += line
                if (count := count + 1) == self._limit:
                    break
                if len(chunk) >= CHUNK_BYTES:
                    await response.write(bytes(chunk))
                    chunk.clear()
            chunk += end_marker(self._call)
        except NodeError as error:  # the answer has begun: only a line can say it
            chunk += error_line(error.reason, str(error))
        return bytes(chunk)

    async def _own_lines(self, states: Collection[PartitionState], after: str | None) -> _Lines:
        entities = self._search.find(states, self._filter, after, self._require_client)
        async with contextlib.aclosing(entities):
            async for entity in entities:
                if line := self._line(entity):
                    yield f"{line}\n".encode()

    def _line(self, entity: Entity) -> str | None:
        query = self._call.query
        if any(query.merged):
            return merged_json(entity)
        if any(query.deleted):
            return entity_or_tombstone_json(entity, self._view)
        line_of = entity_or_expired_json if any(query.expired) else entity_json
        return line_of(entity, self._view)

    def _require_client(self) -> None:
        """A scan without matches would not notice that its client left."""
        if self._call.has_left:
            raise ConnectionResetError("the client has left")


async def _chained(sources: Sequence[_Lines]) -> _Lines:
    for source in sources:
        async for line in source:
            yield line


async def _merged(sources: Sequence[_Lines]) -> _Lines:
    heads: list[tuple[str, int, bytes]] = []

    async def advance(number: int) -> None:
        if line := await anext(sources[number], None):
            heapq.heappush(heads, (id_in_line(line), number, line))

    # All nodes search at once. None may still be running when its generator is closed.
    for error in await asyncio.gather(*map(advance, range(len(sources))), return_exceptions=True):
        if error is not None:
            raise error
    while heads:
        _, number, line = heapq.heappop(heads)
        yield line
        await advance(number)
