"""One answer to `GET /state`: the matching entities of this node and of the region's others.

For a page, each node sends its first `limit` entities in order, and this one merges them.
"""

import asyncio
import contextlib
import difflib
import heapq
import json
import re
from collections.abc import AsyncGenerator, Collection, Mapping, Sequence
from typing import Final

from aiohttp import web

from connectors.json_lines import CHUNK_BYTES, KEEP_ALIVE_S
from schemas.errors import InvalidChangeError, NodeError, NotYetError, PartitionNotHeldError
from streams.state.crdt.entity import Entity
from streams.state.crdt.partition import PartitionState
from streams.state.partitions.view import StateView
from streams.state.queries.filters import Filter
from streams.state.queries.search import Search
from streams.state.reads.documents import (
    entity_json,
    entity_or_expired_json,
    entity_or_tombstone_json,
    merged_json,
)
from streams.web.server.forwarding import FILTERED, FORWARDED, MET, Forwarder, OwnerAwayError
from streams.web.server.lines import begin_lines, end_marker, error_line
from streams.web.state.freshness import Freshness

PAGE_MAX: Final = 10_000
_ID: Final = re.compile(rb'\{"entity": ?("(?:[^"\\]|\\.)*")')  # begins every line
_FILTERS: Final = ("prefix", "type", "where")
_MEANT: Final = {"prefix": "prefix", "type": "type", "entity_type": "type", "filter": "where"}
_SIMILARITY_MIN: Final = 0.8

_Lines = AsyncGenerator[bytes, None]


def filter_of(request: web.Request) -> Filter:
    """Return the filter of a list or a watch; raises `InvalidChangeError`."""
    query = request.query
    for name, value in query.items():
        if value and name not in _FILTERS:  # ignoring it would return other entities
            for similar in difflib.get_close_matches(
                name[:100].lower(), _MEANT, 1, _SIMILARITY_MIN
            ):
                remedy = f"there is no such parameter: write {_MEANT[similar]}"
                raise InvalidChangeError(name, value, remedy)
    return Filter.parse(query.get("prefix", ""), query.get("type"), query.getall("where", ()))


class Listing:
    """A checked request; the constructor raises `InvalidChangeError`."""

    def __init__(
        self, request: web.Request, view: StateView, search: Search, forwarder: Forwarder
    ) -> None:
        query = request.query
        self._request = request
        self._view = view
        self._search = search
        self._forwarder = forwarder
        self._filter = filter_of(request)
        self._limit = _limit(query["limit"]) if "limit" in query else None
        self._after = query.get("after", None if self._limit is None else "")
        self._options = {name for name, value in query.items() if value == "true"}

    @property
    def is_query(self) -> bool:
        """Whether it has parameters that release 0.3.0 ignores."""
        return bool(self._filter.where) or self._after is not None

    async def answer(
        self, states: Collection[PartitionState], elsewhere: Mapping[str, list[int]]
    ) -> web.StreamResponse:
        """Write the lines of our partitions, and of those that other nodes hold."""
        response = await begin_lines(self._request, {MET: "true", FILTERED: "true"})
        async with contextlib.AsyncExitStack() as stack:
            if self.is_query and FORWARDED in self._request.headers:
                stack.callback(asyncio.ensure_future(_keep_alive(response)).cancel)
            sources = [self._own_lines(states, self._after)]
            sources += map(self._lines_of_owners, elsewhere.values())
            rest = await self._write(self._joined(sources, stack), response)
        await response.write_eof(rest)
        return response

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
                after = _id_of(last_line)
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
                first, lines = await self._forwarder.read(self._request, begin)
            except (PartitionNotHeldError, NotYetError) as error:
                raise NodeError(str(error)) from error
            if first is not None:
                yield first
                async for line in lines:
                    yield line

    async def _sources_of(self, partitions: list[int], after: str | None) -> list[_Lines]:
        here = [partition for partition in partitions if partition in self._view.readable]
        sources = []
        if here:
            freshness = Freshness(self._view, self._forwarder)
            await freshness.meet_in_region(self._request, here, {}, may_forward=False)
            sources.append(self._own_lines([*map(freshness.state, here)], after))
        request = self._forwarded_request(after)
        for url, theirs in self._forwarder.plan(request, set(partitions) - set(here)).items():
            sources.append(self._forwarder.lines(url, request, theirs, is_filtered=self.is_query))
        return sources

    def _forwarded_request(self, after: str | None) -> web.Request:
        """Release 0.4.0 refuses a larger page, so we ask for all entities and stop reading."""
        is_too_large = self._limit is not None and self._limit > PAGE_MAX
        if after is None or (after == self._after and not is_too_large):
            return self._request
        dropped = ("after", "limit") if is_too_large else ("after",)
        query = [item for item in self._request.query.items() if item[0] not in dropped]
        query.append(("after", after))  # even an empty one keeps them in order
        return self._request.clone(rel_url=self._request.rel_url.with_query(query))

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
            chunk += end_marker(self._request)
        except NodeError as error:  # the answer has begun: only a line can say it
            chunk += error_line(error.reason, str(error))
        return bytes(chunk)

    async def _own_lines(self, states: Collection[PartitionState], after: str | None) -> _Lines:
        entities = self._search.find(states, self._filter, after, self._pause)
        async with contextlib.aclosing(entities):
            async for entity in entities:
                if line := self._line(entity):
                    yield f"{line}\n".encode()

    def _line(self, entity: Entity) -> str | None:
        if "merged" in self._options:
            return merged_json(entity)
        if "deleted" in self._options:
            return entity_or_tombstone_json(entity, self._view)
        line_of = entity_or_expired_json if "expired" in self._options else entity_json
        return line_of(entity, self._view)

    async def _pause(self) -> None:
        """Let records be applied. A scan without matches would not notice that its client left."""
        await asyncio.sleep(0)
        if self._request.transport is None:
            raise ConnectionResetError("the client has left")


def _limit(text: str) -> int:
    if not re.fullmatch(r"[0-9]{1,20}", text) or not int(text):
        raise InvalidChangeError("limit", text, "give a whole number above 0, or leave it out")
    return int(text)


def _id_of(line: bytes) -> str:
    if (quoted := _ID.match(line)) is None:
        raise NodeError(f"another node sent a line without an entity: {line[:100]!r}")
    return str(json.loads(quoted[1]))


async def _keep_alive(response: web.StreamResponse) -> None:
    """Send empty lines, or the asking node would take a long scan for a dead node."""
    with contextlib.suppress(ConnectionError):
        while True:
            await asyncio.sleep(KEEP_ALIVE_S)
            await response.write(b"\n")


async def _chained(sources: Sequence[_Lines]) -> _Lines:
    for source in sources:
        async for line in source:
            yield line


async def _merged(sources: Sequence[_Lines]) -> _Lines:
    heads: list[tuple[str, int, bytes]] = []

    async def advance(number: int) -> None:
        if line := await anext(sources[number], None):
            heapq.heappush(heads, (_id_of(line), number, line))

    # All nodes search at once. None may still be running when its generator is closed.
    for error in await asyncio.gather(*map(advance, range(len(sources))), return_exceptions=True):
        if error is not None:
            raise error
    while heads:
        _, number, line = heapq.heappop(heads)
        yield line
        await advance(number)
