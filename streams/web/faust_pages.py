"""Faust's `/assignment/` and `/graph/` pages, at its addresses and with its data.

Its own views cannot be mounted as they are: one asks the assignor that DWCP replaces and would
always be empty, and the other fails without Graphviz.
"""

import asyncio
import io
import shutil
import subprocess
from collections import defaultdict
from typing import Any, Final

from aiohttp import web

from streams.web.api.node import ASSIGNMENT, GRAPH, GraphQuery
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind
from streams.web.server.reasons import GRAPHVIZ
from streams.web.server.statuses import json_error

DRAW_S: Final = 30.0


def add_routes(server: web.Application, app: Any) -> None:
    """Add the pages of a Faust app to its web server."""
    drawing = asyncio.Lock()

    async def assignment(_: Call) -> dict[str, object]:
        actives = defaultdict(list)
        for topic, partition in sorted(assigned_partitions(app)):
            actives[topic].append(partition)
        return {"actives": actives, "standbys": {}}  # there are no tables

    async def graph(call: Call[GraphQuery]) -> web.Response:
        source = io.StringIO()
        (app.beacon.root or app.beacon).as_graph().to_dot(source)
        program = shutil.which("dot")
        if program is None or call.query.format == "dot":
            return web.Response(text=source.getvalue())
        try:
            async with drawing:
                image = await asyncio.to_thread(_draw, program, source.getvalue())
        except (OSError, subprocess.SubprocessError) as error:
            return json_error(*GRAPHVIZ, f"{error} Ask for ?format=dot instead")
        return web.Response(body=image, content_type="image/png")

    bind(server, ASSIGNMENT, assignment)
    bind(server, GRAPH, graph)


def assigned_partitions(app: Any) -> set[Any]:
    """Return the partitions of Faust's consumer; none before its first rebalance."""
    return set(app.consumer.assignment()) if app.rebalancing_count else set()


def _draw(program: str, source: str) -> bytes:
    return subprocess.check_output([program, "-Tpng"], input=source.encode(), timeout=DRAW_S)  # noqa: S603
