"""The HTTP route that finds entities.

============================  ==========================================================
route                         answer
============================  ==========================================================
GET  /entities?search=&type=  entities whose id has the text in it, in pages
============================  ==========================================================
"""

from collections.abc import Iterator
from typing import Any, Final

from aiohttp import web

from streams.state.crdt.entity import Entity
from streams.state.partitions.view import StateView
from streams.web.console.federation import Federation
from streams.web.server.forwarding import Neighbours
from streams.web.server.paging import LIMIT, LIMIT_MAX, page_of, whole_number

_SUMMARY: Final = ("entity", "type", "region", "at_ms")


def add_entities(app: web.Application, view: StateView, neighbours: Neighbours) -> None:
    """Add the route."""
    federation = Federation(neighbours, {})

    async def search(request: web.Request) -> web.Response:
        found = list(_summaries(view, request.query.get("search", ""), request.query.get("type")))
        if request.query.get("scope") != "node":
            one_more = whole_number(request, "limit", LIMIT, LIMIT_MAX) + 1  # tells of a next page
            query = {**request.query, "limit": one_more}
            for answer in await federation.nodes("/entities", **query):
                found += answer["entities"]
        entities, following = page_of(request, found, lambda one: (one["entity"],))
        return web.json_response({"entities": entities, "next": following})

    app.router.add_get("/entities", search)
    app.on_cleanup.append(lambda _: federation.close())


def _summaries(view: StateView, text: str, kind: str | None) -> Iterator[dict[str, Any]]:
    for entity in view.store.entities():
        if text in entity.entity_id and kind in (None, "", entity.entity_type):
            summary = _summary(entity)
            if summary is not None:
                yield summary


def _summary(entity: Entity) -> dict[str, Any] | None:
    newest = entity.newest
    if newest is None or not entity.is_visible:
        return None
    values = (entity.entity_id, entity.entity_type, newest.region, newest.stamp >> 16)
    return dict(zip(_SUMMARY, values, strict=True))
