"""Serves the operations on task graphs and their placements."""

from collections import Counter
from functools import partial
from typing import Any

from aiohttp import web

from schemas.errors import NotYetError
from schemas.registry import Record
from streams.placement.agent import Placing, checked_graph, delete_graph, write_graph
from streams.placement.graph import unknown_regions
from streams.placement.placements import Placements
from streams.placement.rates import assumption_warning
from streams.web.api import placements as api
from streams.web.api.fields import Query
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind
from streams.web.server.reasons import NOT_FOUND
from streams.web.server.statuses import AnsweredError


def add_routes(app: web.Application, placements: Placements, placing: Placing) -> None:
    """Add the routes."""

    async def show(_: Call) -> object:
        rows = [_row(placement) for _, placement in sorted(placements.newest.items())]
        return {"placements": rows}

    bind(app, api.PLACEMENTS, show)
    bind(app, api.READ_GRAPH, partial(_show_graph, placements))
    bind(app, api.SUBMIT_GRAPH, partial(_submit, placements, placing))
    bind(app, api.DELETE_GRAPH, partial(_delete, placing))


async def _show_graph(placements: Placements, call: Call) -> object:
    name = call.path["graph"]
    if name not in placements.graphs:
        if not placements.is_caught_up:
            raise NotYetError("this node is still reading the graphs: try again")
        raise _not_found(name)
    trouble = placements.troubles.get(name)
    placement = placements.newest.get(name)
    if placement is None:
        raise NotYetError(f"{name!r} is not placed yet: {trouble or 'try again'}")
    warnings = [str(trouble)] if trouble else []
    if assumed := placement.get("assumed_links"):
        warnings.append(assumption_warning(assumed))
    answer = placement | _row(placement)
    return answer | {"warnings": warnings} if warnings else answer


async def _delete(placing: Placing, call: Call) -> api.GraphDeleted:
    name = call.path["graph"]
    if not await delete_graph(placing.log, name):
        raise _not_found(name)
    return {"graph": name}


def _not_found(name: str) -> AnsweredError:
    return AnsweredError(*NOT_FOUND, f"there is no graph {name!r}: see GET /placements")


async def _submit(placements: Placements, placing: Placing, call: Call[Query, bytes]) -> object:
    graph = await checked_graph(placing, call.body)
    placements.check_room(graph["name"])
    answer: api.GraphAccepted = {"graph": graph["name"], "tasks": len(graph["tasks"])}
    named = [region["name"] for region in graph["regions"]]
    if warnings := unknown_regions("regions", named, placing.regions):
        answer["warnings"] = warnings
    if call.is_dry_run:
        return answer | {"is_dry_run": True}
    await write_graph(placing.log, graph)
    return web.json_response(answer, status=202)


def _row(placement: Record) -> dict[str, Any]:
    """Return a placement with tasks counted: there may be a hundred thousand."""
    counts = Counter(placement["assignment"].values())
    rest = {name: value for name, value in placement.items() if name not in ("assignment", "moves")}
    return {**rest, "tasks": dict(sorted(counts.items())), "moved": len(placement["moves"])}
