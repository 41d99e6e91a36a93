"""The handlers that read, write and watch entities."""

from collections.abc import AsyncGenerator, Callable, Sequence
from functools import partial

from aiohttp import web

from connectors.producer import StateProducer
from schemas.errors import InvalidChangeError
from streams.state.live.plain_watches import PlainWatches
from streams.state.live.positions import FROM, PositionExpiredError
from streams.state.live.resumable import ResumableWatches
from streams.state.partitions.owning.manager import PartitionManager
from streams.state.queries.filters import Filter
from streams.state.queries.search import Search
from streams.state.reads.freshness import Demands
from streams.web.api import state as api
from streams.web.api.state_regions import SETTLE_DETOURS
from streams.web.api.state_writes import WRITE_ENTITIES
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind
from streams.web.server.forwarding import FILTERED, Forwarder
from streams.web.server.lines import send_lines, wants_progress
from streams.web.server.reasons import MODULE_OFF, POSITION_EXPIRED
from streams.web.server.statuses import json_error
from streams.web.state.listing import Listing
from streams.web.state.reading import Holders, RegionReader
from streams.web.state.writing import StateWriter

_WatchCall = Call[api.WatchQuery, object, api.EntityWatchHeaders]


class StateRoutes:
    """Serves the entities of the whole region, whichever node holds them.

    Attributes:
        resumable: Serves watches with `from`; set it before `add_to` where `dwcp.merged` is on.
        search: Its `run` has to be running.
        writer: The node's only one, because conditions rely on its turns.
    """

    def __init__(
        self,
        partitions: PartitionManager,
        producer: StateProducer,
        forwarder: Forwarder,
        indexes: Sequence[str] = (),
    ) -> None:
        view = partitions.view
        self.forwarder = forwarder
        self.resumable: ResumableWatches | None = None
        self.search = Search(view, indexes)
        self.writer = StateWriter(partitions, producer, forwarder)
        self._plain = PlainWatches(view)
        self._reader = RegionReader(view, forwarder)

    def add_to(self, app: web.Application) -> None:
        """Add the routes."""
        bind(app, api.READ_ENTITY, self._reader.get)
        bind(app, api.LIST_ENTITIES, lambda call: Listing(call, self._reader, self.search).answer())
        bind(app, WRITE_ENTITIES, self.writer.post)
        bind(app, SETTLE_DETOURS, self.writer.settle_detours)
        bind(app, api.WATCH_ENTITIES, self._watch)
        app.on_shutdown.append(self.forwarder.holding.stop)
        if self.resumable is not None:
            app.on_shutdown.append(self.resumable.stop)

    async def _watch(self, call: _WatchCall) -> web.StreamResponse:
        query = call.query
        demands = self._reader.demands(query)
        wanted = Filter.parse(query.prefix, query.type, query.where)
        with call.cancelled_on_hang_up():
            if query.start is None:
                return await self._watch_owners(call, wanted, demands)
            if demands.are_binding:
                name = "token" if any(demands.positions.values()) else "max_staleness_s"
                remedy = f"a watch with `{FROM}` cannot keep it: leave one of the two out"
                raise InvalidChangeError(name, getattr(query, name)[0], remedy)
            return await self._watch_from(call, wanted, query.start)

    async def _watch_from(self, call: _WatchCall, wanted: Filter, start: str) -> web.StreamResponse:
        if self.resumable is None:
            text = f"`{FROM}` needs dwcp.merged: remove `state.merged_topic: false` from all nodes"
            return json_error(*MODULE_OFF, text)
        with self.resumable.serving():
            try:
                chunks = await self.resumable.open(
                    start, wanted, call.headers.held_ids(), is_frequent=wants_progress(call)
                )
            except PositionExpiredError as error:
                return json_error(*POSITION_EXPIRED, str(error))
            return await send_lines(call, chunks, {FILTERED: "true"})

    async def _watch_owners(
        self, call: _WatchCall, wanted: Filter, demands: Demands
    ) -> web.StreamResponse:
        async def plan() -> Holders:
            """A partition that has lost its writer can be read, but would report no change."""
            return self._reader.holders(call, self._reader.view.store.partitions)

        def lines_at(url: str, on_begun: Callable[[], None]) -> AsyncGenerator[bytes, None]:
            return self.forwarder.lines(url, call, holders.elsewhere[url], on_begun=on_begun)

        holders = await self.forwarder.read(call, plan)
        next_move = self.forwarder.moves.next()
        keep_bound = partial(self._reader.freshness.keep_bound, holders.here, demands)
        only = holders.here if call.query.partitions else None
        async with self._plain.serving(wanted, only) as watch:
            await self._reader.meet(call, holders)
            async with watch.following(holders.elsewhere, lines_at, keep_bound, next_move):
                # Only now, because the client relies on all changes after our answer.
                chunks = watch.chunks(is_frequent=wants_progress(call))
                return await send_lines(call, chunks, {FILTERED: "true"})
