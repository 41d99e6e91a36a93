"""Records each administrative request before it is carried out, and shows the audit log.

============================  ==========================================================
route                         answer
============================  ==========================================================
GET  /audit                   all acts, the oldest first, one JSON object a line
============================  ==========================================================

All that writes is administrative, but for the data itself: new routes are recorded as they are.
"""

import re
import time
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any, Final

from aiohttp import web
from aiohttp.typedefs import Middleware

from connectors.log import Log
from schemas.changes import dump_text, dump_value
from schemas.registry import MAGIC
from streams.security.audit import read_acts, write_act
from streams.web.server.access import READING
from streams.web.server.body import is_dry_run, read_json
from streams.web.server.dry_runs import DRY_RUN_ROUTES
from streams.web.server.route_guards import Operation, add_route_guard

Handler = Callable[[web.Request], Awaitable[web.StreamResponse]]

_DATA: Final = re.compile(
    r"/state|/login|/federation/(grant|release)|/(kv|sessions|demo)/.+|/logs/[^/]+(/snapshot)?",
    re.DOTALL,
)
_BAD: Final = 400


async def _content(request: web.Request) -> Any:
    """Return what the audit log keeps of a request's body."""
    body = await request.read()
    if request.path == "/placements" and body.startswith(MAGIC):
        return f"an Avro event of {len(body):,} bytes"
    return await read_json(request) if body else None


def _check_values(content: Any) -> None:
    """Raise InvalidChangeError for what Python reads but JSON cannot hold, such as NaN."""
    if isinstance(content, dict):
        for name, value in content.items():
            dump_value(name, value)
    dump_value("body", content)


def add_audit(
    app: web.Application, log_: Log, place: tuple[str, str], who: Callable[[web.Request], str]
) -> None:
    """Record requests, and add the route; after all other guards.

    Args:
        app: The node's web application.
        log_: The region's log.
        place: Region and node.
        who: Says by what right a request was let in.
    """
    region, node = place

    async def write(request: web.Request, act: str, content: Any) -> int:
        """Append an act; `From` is what the client says of itself."""
        fields = {
            "node": node,
            "who": request.headers.get("From", ""),
            "right": who(request),
            "address": request.remote,
            "act": act,
        }
        return await write_act(log_, region, time.time(), fields, content)

    def choose(operation: Operation) -> Middleware | None:
        if operation.is_read or _DATA.fullmatch(operation.path):
            return None
        return partial(record, operation.path)

    async def record(path: str, request: web.Request, handler: Handler) -> web.StreamResponse:
        is_read = request.method in READING  # the routes of a module that is off take any method
        if is_read or (is_dry_run(request) and path in DRY_RUN_ROUTES):
            return await handler(request)
        content = await _content(request)
        try:
            number = await write(request, f"{request.method} {request.path}", content)
        except (ValueError, RecursionError):
            _check_values(content)
            raise
        try:
            response = await handler(request)
        except Exception as error:
            await write(request, "failed", {"number": number, "error": str(error)})
            raise
        if response.status >= _BAD:
            await write(request, "failed", {"number": number, "error": response.status})
        return response

    async def show(_: web.Request) -> web.Response:
        lines = "".join(f"{dump_text(act)}\n" for act in await read_acts(log_))
        return web.Response(text=lines, content_type="application/x-ndjson")

    add_route_guard(app, choose)
    app.router.add_get("/audit", show)
