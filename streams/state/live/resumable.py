"""`GET /watch?from=`: a watch that reads `dwcp.merged`, so it has versions and can resume.

It needs Kafka only: any node serves it, and it outlives a rebalance.
"""

import asyncio
import contextlib
from collections.abc import AsyncGenerator, Iterator, Sequence
from typing import Any, Final

from streams.state.live.feeds import Feeds
from streams.state.live.plain_watches import TooManyWatchersError
from streams.state.live.positions import FROM, NOW, START, Position, hash_of
from streams.state.live.source import Source
from streams.state.live.watch import TopicWatch
from streams.state.queries.client_table import ClientTable, IdBudget
from streams.state.queries.filters import Filter

RESUMABLE_MAX: Final = 20_000


class ResumableWatches:
    """The watches with `from` at one node. None begins where it could miss a change."""

    def __init__(self, source: Source) -> None:
        self._source = source
        self._feeds = Feeds(self._source)
        self._id_budget = IdBudget()
        self._handlers: set[asyncio.Task[Any] | None] = set()

    @contextlib.contextmanager
    def serving(self) -> Iterator[None]:
        """Count the calling task as a watch during a block; `stop` cancels it."""
        if len(self._handlers) >= RESUMABLE_MAX:
            text = f"{RESUMABLE_MAX} watches with `{FROM}` are open: try later, or at another node"
            raise TooManyWatchersError(text)
        handler = asyncio.current_task()
        self._handlers.add(handler)
        try:
            yield
        finally:
            self._handlers.discard(handler)

    async def stop(self, _app: object) -> None:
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
        region = self._source.region
        given = None if start in (NOW, START) else Position.parse(start, region, wanted.identity)
        ends = await self._source.ends()
        cursors = ends.last_cursors if start == NOW else ends.first_cursors
        hashes = hash_of(ends.topic_id), hash_of(wanted.identity)
        position = given or Position(region, *hashes, ends.asked_s, ends.retention_s, cursors)
        ends.check(position)
        table = ClientTable(self._id_budget, is_empty=start == START or held_ids is not None)
        watch = TopicWatch(wanted, position, table, is_frequent=is_frequent)
        return self._feeds.chunks(watch, held_ids or ())
