"""HTTP routes of entities.

============================  ==========================================================
route                         answer
============================  ==========================================================
GET  /state/{entity}          the entity and its version, 404 when there is none
GET  /state?prefix=&type=     all entities, one JSON object a line; with `merged=true` their
                              counters, sets and concurrent values, also of deleted ones
POST /state                   one change or {"changes": [...]}, answered when durable;
                              with `?dry_run=true` only checked
GET  /watch?prefix=           changes as they are applied, one JSON object a line; with `from=`
                              they have versions and positions: `streams.state.live.resumable`
============================  ==========================================================

A change is {"entity", "type", "document"} (document null deletes), or has some of "patch",
"remove", "add", "insert", "discard" and "concurrent": `schemas.field_writes`. What a read may ask
for is in `streams.web.state.freshness`; a watch ends when its bound is no longer met. Lists and
watches take `prefix`, `type` and `where`, lists also `limit` and `after`, and writes the headers of
`streams.web.state.guards`.

Any node of a region answers for all of them (`streams.web.server.forwarding`).
"""

import contextlib
import functools
from collections.abc import AsyncGenerator, Callable, Collection, Sequence
from typing import Final, NamedTuple
from urllib.parse import parse_qs

from aiohttp import web

from connectors.producer import StateProducer
from schemas.errors import DwcpError, InvalidChangeError, LogError
from streams.state.crdt.partition import PartitionState
from streams.state.live.plain_watches import PlainWatches
from streams.state.live.positions import FROM, PositionExpiredError
from streams.state.live.resumable import ResumableWatches
from streams.state.partitions.manager import PartitionManager
from streams.state.queries.search import Search
from streams.web.server.access import json_error
from streams.web.server.body import is_dry_run
from streams.web.server.connection import cancelled_on_hang_up
from streams.web.server.forwarding import FILTERED, FORWARDED, PARTITIONS, Forwarder
from streams.web.server.lines import begin_lines, error_line, wants_progress
from streams.web.state.freshness import Demands, Freshness
from streams.web.state.listing import Listing, filter_of
from streams.web.state.reading import EntityReader
from streams.web.state.writing import StateWriter

HOLDS: Final = "Dwcp-Holds"

_Split = tuple[frozenset[int], dict[str, list[int]]]


class _ListPlan(NamedTuple):
    states: list[PartitionState]
    elsewhere: dict[str, list[int]]
    ahead: str | None  # the region to ask instead


class StateRoutes:
    """The handlers.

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
        self._view = view
        self._plain = PlainWatches(view)
        self._reader = EntityReader(view, forwarder)
        self._freshness = Freshness(view, forwarder)
        self.writer = StateWriter(partitions, producer, forwarder)

    def add_to(self, app: web.Application) -> None:
        """Add the routes."""
        app.router.add_get(r"/state/{entity:[\s\S]+}", self._reader.get)
        app.router.add_get("/state", self.get_state)
        app.router.add_post("/state", self.writer.post)
        app.router.add_get("/watch", self.watch)
        app.on_shutdown.append(self.forwarder.holding.stop)
        if self.resumable is not None:
            app.on_shutdown.append(self.resumable.stop)

    async def get_state(self, request: web.Request) -> web.StreamResponse:
        """Answer with the entities that match, without holding up the agents for long."""
        listing = Listing(request, self._view, self.search, self.forwarder)
        plan = await self.forwarder.read(request, lambda: self._plan_list(request))
        if FORWARDED in request.headers and is_dry_run(request):
            return web.json_response({"ahead": plan.ahead})
        if plan.ahead:
            return await self.forwarder.lines_from(plan.ahead, request)
        return await listing.answer(plan.states, plan.elsewhere)

    async def _plan_list(self, request: web.Request) -> _ListPlan:
        here, elsewhere = self._split(request, self._view.readable)
        # Under rules of residency, another region's list might lack entities.
        rules = self.forwarder.residency
        may_forward = not (rules.key_spaces or rules.clear_text)
        ahead = await self._freshness.meet_in_region(
            request, here, elsewhere, may_forward=may_forward
        )
        states = [self._freshness.state(partition) for partition in here]
        return _ListPlan(states, elsewhere, ahead)

    async def watch(self, request: web.Request) -> web.StreamResponse:
        """Send every entity that changes, for as long as the client reads."""
        with cancelled_on_hang_up():
            return await self._watch(request)

    async def _watch(self, request: web.Request) -> web.StreamResponse:
        demands = Demands.of(request.query, self._view.store.partition_count)
        wanted = filter_of(request)
        if FROM in request.query:
            if demands.are_binding:
                name = "token" if any(demands.positions.values()) else "max_staleness_s"
                remedy = f"a watch with `{FROM}` cannot keep it: leave one of the two out"
                raise InvalidChangeError(name, request.query[name], remedy)
            if self.resumable is None:
                text = f"`{FROM}` needs dwcp.merged: set `state.merged_topic: true` on all nodes"
                return json_error(404, "ModuleOff", text)
            with self.resumable.serving():
                try:
                    chunks = await self.resumable.open(
                        request.query[FROM],
                        wanted,
                        _held_ids(request),
                        is_frequent=wants_progress(request),
                    )
                except PositionExpiredError as error:
                    return json_error(410, error.reason, str(error))
                except LogError as error:
                    return json_error(503, error.reason, str(error))
                return await _send(request, chunks)
        here, elsewhere = await self.forwarder.read(request, lambda: self._plan_watch(request))
        next_move = self.forwarder.moves.next()

        def lines_at(url: str, on_begun: Callable[[], None]) -> AsyncGenerator[bytes, None]:
            return self.forwarder.lines(
                url, request, elsewhere[url], is_filtered=not wanted.is_by_id, on_begun=on_begun
            )

        async with self._plain.serving(
            wanted, here if PARTITIONS in request.query else None
        ) as watch:
            await self._freshness.meet_in_region(request, here, elsewhere, may_forward=False)
            keep_bound = functools.partial(self._freshness.keep_bound, here, demands)
            async with watch.following(elsewhere, lines_at, keep_bound, next_move):
                return await _send(request, watch.chunks(is_frequent=wants_progress(request)))

    async def _plan_watch(self, request: web.Request) -> _Split:
        """A partition that has lost its writer can be read, but would report no change."""
        return self._split(request, self._view.store.partitions)

    def _split(self, request: web.Request, held: Collection[int]) -> _Split:
        """Return which of the wanted partitions are here, and where to fetch the others."""
        store = self._view.store
        given = request.query.get(PARTITIONS, "")
        try:
            named = frozenset(map(int, given.split(","))) if given else None
        except ValueError as error:
            raise InvalidChangeError(PARTITIONS, given, "write numbers, 0,3,7") from error
        wanted = frozenset(range(store.partition_count)) if named is None else named
        here = wanted.intersection(held)
        return here, self.forwarder.plan(request, wanted - here)


async def _send(request: web.Request, chunks: AsyncGenerator[bytes, None]) -> web.StreamResponse:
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
