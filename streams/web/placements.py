"""HTTP route of placed task graphs.

============================  ==========================================================
route                         answer
============================  ==========================================================
GET  /placements              the newest placement of each graph: tasks by region, what
                              crosses between regions, and what moved last
POST /placements              submits a graph as JSON; 202 when it is durable
GET  /placements/{graph}      the same for one graph, with each task's region
DELETE /placements/{graph}    deletes a graph and its placement
============================  ==========================================================
"""

import functools
from collections import Counter
from typing import Any

from aiohttp import web

from schemas.errors import EventError, TaskGraphError
from schemas.registry import Record
from streams.placement.agent import Placing, checked_graph, delete_graph, write_graph
from streams.placement.graph import unknown_regions
from streams.placement.placements import Placements
from streams.placement.rates import assumption_warning
from streams.web.answers.workloads import GraphAccepted, GraphDeleted
from streams.web.server.access import json_error
from streams.web.server.body import is_dry_run
from streams.web.server.demands import refuse_freshness


def add_routes(
    app: web.Application, placements: Placements, placing: Placing | None = None
) -> None:
    """Add the routes; without `placing`, only those that read."""

    async def show(_: web.Request) -> web.Response:
        rows = [_row(placement) for _, placement in sorted(placements.newest.items())]
        return web.json_response({"placements": rows})

    app.router.add_get("/placements", show)
    app.router.add_get(r"/placements/{graph:[\s\S]+}", functools.partial(_show_graph, placements))
    if placing is not None:
        app.router.add_post("/placements", functools.partial(_submit, placements, placing))
        app.router.add_delete(r"/placements/{graph:[\s\S]+}", functools.partial(_delete, placing))


async def _show_graph(placements: Placements, request: web.Request) -> web.Response:
    refuse_freshness(request, "a placement is not state: leave it out")
    name = request.match_info["graph"]
    if name not in placements.graphs:
        if not placements.is_caught_up:
            return json_error(503, "NotYet", "this node is still reading the graphs: try again")
        return _not_found(name)
    trouble = placements.troubles.get(name)
    placement = placements.newest.get(name)
    if placement is None:
        return json_error(503, "NotYet", f"{name!r} is not placed yet: {trouble or 'try again'}")
    warnings = [trouble] if trouble else []
    if assumed := placement.get("assumed_links"):
        warnings.append(assumption_warning(assumed))
    answer = placement | _row(placement)
    return web.json_response(answer | {"warnings": warnings} if warnings else answer)


async def _delete(placing: Placing, request: web.Request) -> web.Response:
    name = request.match_info["graph"]
    if not await delete_graph(placing.log, name):
        return _not_found(name)
    answer: GraphDeleted = {"graph": name}
    return web.json_response(answer)


def _not_found(name: str) -> web.Response:
    return json_error(404, "NotFound", f"there is no graph {name!r}: see GET /placements")


async def _submit(placements: Placements, placing: Placing, request: web.Request) -> web.Response:
    try:
        graph = await checked_graph(placing, await request.read())
        placements.check_room(graph["name"])
    except (EventError, TaskGraphError) as error:
        return json_error(400, error.reason, str(error))
    answer: GraphAccepted = {"graph": graph["name"], "tasks": len(graph["tasks"])}
    named = [region["name"] for region in graph["regions"]]
    if warnings := unknown_regions("regions", named, placing.regions):
        answer["warnings"] = warnings
    if is_dry_run(request):
        return web.json_response(answer | {"is_dry_run": True})
    await write_graph(placing.log, graph)
    return web.json_response(answer, status=202)


def _row(placement: Record) -> dict[str, Any]:
    """Return a placement with tasks counted: there may be a hundred thousand."""
    counts = Counter(placement["assignment"].values())
    rest = {name: value for name, value in placement.items() if name not in ("assignment", "moves")}
    return {**rest, "tasks": dict(sorted(counts.items())), "moved": len(placement["moves"])}
