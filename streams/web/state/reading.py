"""Brings a read to the partitions that answer it: here, at other nodes, or in another region."""

import json
import math
import re
from collections.abc import Collection
from dataclasses import replace
from typing import Final, NamedTuple

from aiohttp import web

from schemas.errors import NodeError, NotYetError, PartitionNotHeldError, PreconditionFailedError
from schemas.tokens import read_tokens
from streams.state.partitions.view import StateView
from streams.state.reads.documents import detail_bytes
from streams.state.reads.entity import NotFoundError, read_entity
from streams.state.reads.freshness import Demands, Freshness
from streams.state.repair.private import writers
from streams.web.api.operation import JSON
from streams.web.api.state import EntityHeaders, EntityQuery, FilterQuery, FreshQuery
from streams.web.server.call import REGION, Call
from streams.web.server.forwarding import PARTITIONS, Forwarder
from streams.web.server.statuses import AnsweredError

CHECK_PREFIX: Final = "\0"  # with `dry_run`, it asks a node only whether it is fresh enough
_ANY_ETAG: Final = "*"
_LISTED_ETAG: Final = re.compile(r'(?:W/)?"[^"]*"')

_EntityCall = Call[EntityQuery, object, EntityHeaders]
_FilterCall = Call[FilterQuery]


class Holders(NamedTuple):
    """Partitions that this node holds, and those of other nodes by their addresses."""

    here: frozenset[int]
    elsewhere: dict[str, list[int]]


class RegionReader:
    """Reads at any node for all of them, never less freshly than the reader demands."""

    def __init__(self, view: StateView, forwarder: Forwarder) -> None:
        self.view = view
        self.forwarder = forwarder
        self.freshness = Freshness(view)

    async def get(self, call: _EntityCall) -> web.Response:
        """Answer with one entity, if the reader's conditions hold (RFC 9110, section 13)."""
        response = await self._read(call)
        if (etag := response.headers.get("ETag")) is None:
            return response
        wanted, known = call.headers.if_match, call.headers.if_none_match
        if wanted is not None and wanted != _ANY_ETAG and etag not in _LISTED_ETAG.findall(wanted):
            raise PreconditionFailedError(f"If-Match = {wanted!r:.200}: the ETag is now {etag}")
        is_known = not {etag, f"W/{etag}"}.isdisjoint(_LISTED_ETAG.findall(known))
        # The ETag does not cover `versions`, which also lists writes that have lost.
        if known == _ANY_ETAG or (is_known and not call.query.versions):
            return web.Response(status=304, headers={"ETag": etag})
        return response

    def demands(self, query: FreshQuery) -> Demands:
        """Return the strictest of what a query asks for; raises `InvalidChangeError`."""
        positions = read_tokens(query.token, self.view.store.partition_count)
        return Demands(positions, min(query.max_staleness_s, default=math.inf), query.on_stale)

    def holders(self, call: _FilterCall, held: Collection[int]) -> Holders:
        """Return where the partitions of a list or watch are; raises `PartitionNotHeldError`."""
        wanted = call.query.partitions or frozenset(range(self.view.store.partition_count))
        here = wanted.intersection(held)
        return Holders(here, self.forwarder.plan(call, wanted - here))

    async def meet(
        self, call: _FilterCall, holders: Holders, *, may_forward: bool = False
    ) -> str | None:
        """Wait until all holders meet a call's demands, or name the region to forward to."""
        demands = self.demands(call.query)
        if not demands.are_binding:
            return None
        if demands.on_stale == "forward" and not may_forward:
            demands = replace(demands, on_stale="wait")
        others = [
            self._meet_at(url, call, theirs, demands) for url, theirs in holders.elsewhere.items()
        ]
        return await self.freshness.meet_in_region(holders.here, demands, others)

    async def _read(self, call: _EntityCall) -> web.Response:
        demands = self.demands(call.query)
        entity_id = call.path["entity"]
        partition = self.view.store.partition_of(entity_id)
        if partition not in self.view.readable:
            return await self.forwarder.fetch(call, partition)
        if ahead := await self.freshness.meet([partition], demands, may_forward=True):
            if self.forwarder.gate.may_mention(ahead, entity_id):
                return await self.forwarder.fetch_from(ahead, call)
            await self.freshness.meet([partition], demands)
        state = self.freshness.state(partition)
        count = int(min(call.query.versions, default=0))
        try:
            entity = await read_entity(self.view, state, entity_id, demands.positions, count)
        except NotFoundError as error:
            raise AnsweredError(404, error.reason, str(error), error.details) from error
        if REGION in call.request.headers:
            stored = state.entities.get(entity_id)
            # Earlier versions may be anybody's.
            regions = state.origins() if count or stored is None else set(writers(stored))
            self.forwarder.gate.check(call, regions)
        body, headers = detail_bytes(entity), {"ETag": entity["etag"]}
        return web.Response(body=body, content_type=JSON, charset="utf-8", headers=headers)

    async def _meet_at(
        self, url: str, call: _FilterCall, partitions: list[int], demands: Demands
    ) -> str | None:
        """Ask for a dry run of the list."""
        query = {
            PARTITIONS: ",".join(map(str, partitions)),
            "on_stale": demands.on_stale,
            "dry_run": "true",
            "prefix": CHECK_PREFIX,
        }
        target = call.url.update_query(query).raw_query_string
        try:
            _, body = await self.forwarder.ask(f"{url}/state?{target}")
            answer = json.loads(body)
        except (NodeError, ValueError) as error:
            raise PartitionNotHeldError(f"partition {partitions[0]}: {error}") from error
        match answer:
            case {"error": {"reason": "NotYet", "message": message}}:
                raise NotYetError(message)
            case {"error": {"message": message}} | {"error": message}:
                raise PartitionNotHeldError(message)
        ahead: str | None = answer["ahead"]
        return ahead
