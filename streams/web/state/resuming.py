"""`GET /watch?from=`: a watch that reads `dwcp.merged`, so it has versions and can resume.

It needs Kafka only: any node serves it, and it outlives a rebalance.
"""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Callable, Sequence
from typing import Any, Final
from urllib.parse import parse_qs

from aiohttp import web

from connectors.log import Log
from schemas.errors import DwcpError, InvalidChangeError, LogError
from streams.state.partitions.view import StateView
from streams.state.queries.client_table import ClientTable, IdBudget
from streams.state.queries.filters import Filter
from streams.web.server.access import json_error
from streams.web.server.forwarding import FILTERED, Forwarder
from streams.web.server.lines import begin_lines, error_line, wants_progress
from streams.web.state.live.feeds import Feeds
from streams.web.state.live.source import Source
from streams.web.state.live.watch import TopicWatch
from streams.web.state.positions import FROM, NOW, START, Position, PositionExpiredError, hash_of

RESUMABLE_MAX: Final = 20_000
HOLDS: Final = "Dwcp-Holds"


class ResumableWatches:
    """The watches with `from` at one node.

    Args:
        log_: The region's log.
        view: Names the region, and decrypts.
        forwarder: Asks the region's other nodes.
        status: Returns this node's `merged_topic` of `/status`.
    """

    def __init__(
        self,
        log_: Log,
        view: StateView,
        forwarder: Forwarder,
        status: Callable[[], dict[str, Any] | None],
    ) -> None:
        self._region = view.region
        self._source = Source(log_, view, forwarder, status)
        self._feeds = Feeds(self._source)
        self._id_budget = IdBudget()
        self._handlers: set[asyncio.Task[Any] | None] = set()

    async def serve(self, request: web.Request, wanted: Filter) -> web.StreamResponse:
        """Send lines for as long as the client reads."""
        if len(self._handlers) >= RESUMABLE_MAX:
            text = f"{RESUMABLE_MAX} watches with `{FROM}` are open: try later, or at another node"
            return json_error(503, "TooManyWatchers", text)
        handler = asyncio.current_task()
        self._handlers.add(handler)
        try:
            return await self._serve(request, wanted)
        finally:
            self._handlers.discard(handler)

    async def stop(self, _: web.Application) -> None:
        """End all watches: the web server would wait for them."""
        for handler in filter(None, self._handlers):
            handler.cancel()
        await self._feeds.close()

    async def open(
        self,
        start: str,
        wanted: Filter,
        held_ids: Sequence[str] | None = None,
        *,
        is_frequent: bool = False,
    ) -> AsyncGenerator[bytes, None]:
        """Begin a watch now, at the topic's start, or at a position; see `Feeds.chunks`.

        `held_ids` are all entities in the client's table, if it has named them. With
        `is_frequent`, the watch reports frequent progress.

        Raises:
            InvalidChangeError: `start` is none of these.
            PositionExpiredError: Changes since the position may be missing.
            LogError: Kafka cannot tell.
        """
        region = self._region
        given = None if start in (NOW, START) else Position.parse(start, region, wanted.identity)
        ends = await self._source.ends()
        cursors = ends.last_cursors if start == NOW else ends.first_cursors
        hashes = hash_of(ends.topic_id), hash_of(wanted.identity)
        position = given or Position(region, *hashes, ends.asked_s, ends.retention_s, cursors)
        ends.check(position)
        table = ClientTable(self._id_budget, is_empty=start == START or held_ids is not None)
        watch = TopicWatch(wanted, position, table, is_frequent=is_frequent)
        return self._feeds.chunks(watch, held_ids or ())

    async def _serve(self, request: web.Request, wanted: Filter) -> web.StreamResponse:
        try:
            chunks = await self.open(
                request.query[FROM], wanted, _held_ids(request), is_frequent=wants_progress(request)
            )
        except PositionExpiredError as error:
            return json_error(410, error.reason, str(error))
        except LogError as error:
            return json_error(503, error.reason, str(error))
        response = await begin_lines(request, {FILTERED: "true"})
        try:
            async with contextlib.aclosing(chunks):
                async for chunk in chunks:
                    await response.write(chunk)
        except DwcpError as error:
            await response.write(error_line(error.reason, str(error)))
        return response


def _held_ids(request: web.Request) -> list[str] | None:
    if (text := request.headers.get(HOLDS)) is None:
        return None
    fields = parse_qs(text)
    held_ids = fields.get("id", [])
    if fields.get("count") != [str(len(held_ids))]:
        remedy = "name all ids of your table, URL-encoded: count=2&id=vm-1&id=vm-2"
        raise InvalidChangeError(HOLDS, text, remedy)
    return held_ids
