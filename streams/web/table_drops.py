"""Handlers of a table's drop; see docs/tables.md."""

from functools import partial
from typing import Any, cast

from aiohttp import web

from streams.links.io.queries import Queries
from streams.state.tables.declarations import Table
from streams.state.tables.io.clearing import Clearing, OtherRegions
from streams.state.tables.io.dropping import STEP_S, Dropping
from streams.state.tables.io.tables import Tables
from streams.state.tables.remains import NodeRemains
from streams.web.api import table_drops as api
from streams.web.api.fields import Query
from streams.web.api.tables import NamedTable
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind
from streams.web.server.forwarding import Forwarder
from streams.web.tables import checked_topic


def add_routes(
    app: web.Application,
    tables: Tables,
    regions: OtherRegions,
    queries: Queries,
    forwarder: Forwarder,
) -> Clearing:
    """Add the routes, and return this node's share of the work."""
    clearing = Clearing(tables, regions)

    async def ask_nodes(topic: str) -> list[NodeRemains]:
        others, _ = await forwarder.survey(api.SHOW_REMAINS, {"topic": topic}, within_s=STEP_S)
        return [await clearing.remains(topic), *cast("list[NodeRemains]", others)]

    async def show_remains(call: Call[api.TableRemainsQuery]) -> dict[str, Any]:
        return {**await clearing.remains(checked_topic(call.query.topic))}

    bind(app, api.SHOW_REMAINS, show_remains)
    bind(app, api.DROP_TABLE, partial(_drop, Dropping(tables, regions, queries, ask_nodes)))
    return clearing


async def _drop(dropping: Dropping, call: Call[Query, NamedTable]) -> api.TableDropped:
    topic = checked_topic(call.body.topic)
    found, left, heir, waiting = await dropping.drop(topic, is_dry_run=call.is_dry_run)
    answer: api.TableDropped = {
        "topic": topic,
        "output": Table(topic).output,
        "is_dropped": not (waiting or call.is_dry_run),
        "waiting": waiting,
        "heir": heir,
        "regions": [
            {
                "region": name,
                "rows": found.rows.get(name, 0),
                "rows_left": left.rows[name],
                "has_output": region["has_output"],
            }
            for name, region in left.regions.items()
        ]
        if found and left
        else [],
    }
    if call.is_dry_run:
        answer["is_dry_run"] = True
    return answer
