"""HTTP route of placed task graphs.

============================  ==========================================================
route                         answer
============================  ==========================================================
GET  /placements              the newest placement of each graph: tasks by region, what
                              crosses between regions, and what moved last
POST /placements              submits a graph as JSON; 202 when it is durable
============================  ==========================================================
"""

import functools
from collections import Counter
from typing import Any

from aiohttp import web

from connectors.log import NewRecord
from schemas.errors import EventError, TaskGraphError
from schemas.registry import Record, encode_event
from streams import topics
from streams.placement.agent import Placing, checked_graph
from streams.placement.placements import Placements
from streams.web.answers.workloads import GraphAccepted
from streams.web.server.access import json_error
from streams.web.server.body import is_dry_run


def add_routes(
    app: web.Application, placements: Placements, placing: Placing | None = None
) -> None:
    """Add the routes; without `placing`, only the one that reads."""

    async def show(_: web.Request) -> web.Response:
        rows = [_row(placement) for _, placement in sorted(placements.newest.items())]
        return web.json_response({"placements": rows})

    app.router.add_get("/placements", show)
    if placing is not None:
        app.router.add_post("/placements", functools.partial(_submit, placements, placing))


async def _submit(placements: Placements, placing: Placing, request: web.Request) -> web.Response:
    try:
        graph = await checked_graph(placing, await request.read())
        placements.check_room(graph["name"])
    except (EventError, TaskGraphError) as error:
        return json_error(400, error.reason, str(error))
    answer: GraphAccepted = {"graph": graph["name"], "tasks": len(graph["tasks"])}
    if is_dry_run(request):
        return web.json_response(answer | {"is_dry_run": True})
    # As Avro, which nodes of earlier releases read too.
    record = NewRecord(graph["name"].encode(), encode_event("TaskGraph", graph))
    await placing.log.append(topics.TASKS, 0, [record])
    return web.json_response(answer, status=202)


def _row(placement: Record) -> dict[str, Any]:
    """Return a placement with tasks counted: there may be a hundred thousand."""
    counts = Counter(placement["assignment"].values())
    rest = {name: value for name, value in placement.items() if name not in ("assignment", "moves")}
    return {**rest, "tasks": dict(sorted(counts.items())), "moved": len(placement["moves"])}
