"""The HTTP route that finds entities."""

import contextlib

from aiohttp import web

from streams.state.crdt.entity import Entity
from streams.state.partitions.view import StateView
from streams.state.queries.filters import Filter
from streams.state.queries.search import Search
from streams.web.api import console as api
from streams.web.console.federation import Federation
from streams.web.console.paging import page_of, page_start
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind
from streams.web.server.forwarding import Forwarder


def add_entities(
    app: web.Application, view: StateView, search: Search, forwarder: Forwarder
) -> None:
    """Add the route."""
    federation = Federation(forwarder, {})

    async def find(call: Call[api.EntitySearchQuery]) -> api.EntityPage:
        query = call.query
        unsearched = set(range(view.store.partition_count)) - view.store.partitions.keys()
        summaries = await _summaries(query, view, search)
        longer = query.model_dump(exclude_none=True) | {"limit": query.limit + 1}  # is there more?
        answers = {} if query.scope == "node" else await federation.nodes("/entities", **longer)
        for answer in answers.values():
            if answer is not None:
                summaries += answer["entities"]
                unsearched &= set(answer["unsearched_partitions"])
        entities, following = page_of(query, summaries, lambda summary: (summary["entity"],))
        return {
            "entities": entities,
            "next": following,
            "unsearched_partitions": sorted(unsearched),
        }

    bind(app, api.FIND_ENTITIES, find)


async def _summaries(
    query: api.EntitySearchQuery, view: StateView, search: Search
) -> list[api.EntitySummary]:
    """Return this node's entities of the page, and one more."""
    wanted = Filter("", query.type or None)
    after, *_ = page_start(query) or ("",)
    states, summaries = list(view.store.partitions.values()), []
    entities = search.find(states, wanted, str(after))
    async with contextlib.aclosing(entities):
        async for entity in entities:
            if query.search in entity.entity_id and (summary := _summary(entity)):
                summaries.append(summary)
                if len(summaries) > query.limit:
                    break
    return summaries


def _summary(entity: Entity) -> api.EntitySummary | None:
    newest = entity.newest
    if newest is None or not entity.is_visible:
        return None
    return api.EntitySummary(
        entity=entity.entity_id,
        type=entity.entity_type,
        region=newest.region,
        at_ms=newest.stamp >> 16,
    )
