"""The HTTP route that finds entities.

============================  ==========================================================
route                         answer
============================  ==========================================================
GET  /entities?search=&type=  entities whose id has the text in it, in pages
============================  ==========================================================
"""

import asyncio
import contextlib
from functools import partial
from typing import Any, Final

from aiohttp import web

from streams.state.crdt.entity import Entity
from streams.state.partitions.view import StateView
from streams.state.queries.filters import Filter
from streams.state.queries.search import Search
from streams.web.console.federation import Federation
from streams.web.server.forwarding import Neighbours
from streams.web.server.paging import LIMIT, LIMIT_MAX, page_of, page_start, whole_number

_SUMMARY: Final = ("entity", "type", "region", "at_ms")


def add_entities(
    app: web.Application, view: StateView, search: Search, neighbours: Neighbours
) -> None:
    """Add the route."""
    federation = Federation(neighbours, {})

    async def find(request: web.Request) -> web.Response:
        found = await _summaries(request, view, search)
        if request.query.get("scope") != "node":
            one_more = whole_number(request, "limit", LIMIT, LIMIT_MAX) + 1  # tells of a next page
            query = {**request.query, "limit": one_more}
            for answer in await federation.nodes("/entities", **query):
                found += answer["entities"]
        entities, following = page_of(request, found, lambda one: (one["entity"],))
        return web.json_response({"entities": entities, "next": following})

    app.router.add_get("/entities", find)
    app.on_cleanup.append(lambda _: federation.close())


async def _summaries(request: web.Request, view: StateView, search: Search) -> list[dict[str, Any]]:
    """Return this node's entities of the page, and one more."""
    text, wanted = request.query.get("search", ""), Filter("", request.query.get("type") or None)
    limit = whole_number(request, "limit", LIMIT, LIMIT_MAX + ("scope" in request.query))
    after, *_ = page_start(request) or ("",)
    states, summaries = list(view.store.partitions.values()), []
    entities = search.find(states, wanted, str(after), partial(asyncio.sleep, 0))
    async with contextlib.aclosing(entities):
        async for entity in entities:
            if text in entity.entity_id and (summary := _summary(entity)):
                summaries.append(summary)
                if len(summaries) > limit:
                    break
    return summaries


def _summary(entity: Entity) -> dict[str, Any] | None:
    newest = entity.newest
    if newest is None or not entity.is_visible:
        return None
    values = (entity.entity_id, entity.entity_type, newest.region, newest.stamp >> 16)
    return dict(zip(_SUMMARY, values, strict=True))
