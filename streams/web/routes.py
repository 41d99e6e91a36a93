"""HTTP routes that every node has, added to Faust's own web server.

============================  ==========================================================
route                         answer
============================  ==========================================================
GET  /status                  what the node knows of itself and its links
GET  /ready                   200 once it has held its partitions, else 503; for anybody
GET  /ready?sources=true      also needs settings that have worked for each direct source
GET  /metrics                 the status for Prometheus
============================  ==========================================================

Errors of all routes are {"error": {"reason", "message"}}.
"""

from collections.abc import Callable
from typing import Any
from urllib.parse import unquote

from aiohttp import web
from prometheus_client import CollectorRegistry, generate_latest

from connectors.urls import PATH_HEADER
from schemas.errors import DwcpError, InvalidChangeError
from streams.security.residency import Residency
from streams.web.answers.node import Readiness
from streams.web.deprecated import with_deprecated_fields
from streams.web.server.access import Handler, json_error
from streams.web.server.demands import demands_guard
from streams.web.server.lines import announce_progress
from streams.web.server.residency import add_residency
from streams.web.server.route_guards import add_route_guard
from streams.web.server.statuses import CLIENT_CLOSED, status_of


def add_routes(
    app: web.Application,
    status: Callable[[], dict[str, Any]],
    registry: CollectorRegistry,
    residency: Residency,
    is_serving: Callable[[bool], bool] = lambda _: True,
) -> None:
    """Add the routes, and the middlewares that all other routes rely on.

    `is_serving` is told whether the direct sources count.
    """

    async def show_status(_: web.Request) -> web.Response:
        return web.json_response(with_deprecated_fields(status()))

    async def show_ready(request: web.Request) -> web.Response:
        if (sources := request.query.get("sources", "false")) not in ("true", "false"):
            raise InvalidChangeError("sources", sources, "write true or false")
        is_ready = is_serving(sources == "true")
        return web.json_response(Readiness(is_ready=is_ready), status=200 if is_ready else 503)

    async def show_metrics(_: web.Request) -> web.Response:
        return web.Response(body=generate_latest(registry), content_type="text/plain")

    app.middlewares.extend((errors_as_json, _refuse_changed_path))
    add_route_guard(app, demands_guard)
    app.on_response_prepare.extend((_forbid_caching, announce_progress))
    add_residency(app, residency)
    app.router.add_get("/status", show_status)
    app.router.add_get("/ready", show_ready)
    app.router.add_get("/metrics", show_metrics)


async def _forbid_caching(_: web.Request, response: web.StreamResponse) -> None:
    """A cache may otherwise reuse an answer (RFC 9111, 4.2.2), even a linearizable read."""
    response.headers.setdefault("Cache-Control", "no-store")


@web.middleware
async def _refuse_changed_path(request: web.Request, handler: Handler) -> web.StreamResponse:
    """A proxy that merges slashes or resolves dots would have us use another entity or key."""
    sent = request.headers.get(PATH_HEADER)
    if sent is not None and unquote(sent) != unquote(request.rel_url.raw_path):
        remedy = f"it reached the node as {request.path!r}: let proxies keep paths unchanged"
        raise InvalidChangeError("path", unquote(sent), remedy)
    return await handler(request)


@web.middleware
async def errors_as_json(request: web.Request, handler: Any) -> web.StreamResponse:
    """Answer what went wrong as {"error": {"reason", "message"}}."""
    try:
        response: web.StreamResponse = await handler(request)
    except DwcpError as error:
        return json_error(status_of(error), error.reason, str(error))
    except ConnectionError:  # that is how a watch usually ends, and aiohttp would log a traceback
        if request.transport is not None and not request.transport.is_closing():
            raise
        return web.Response(status=CLIENT_CLOSED)
    except web.HTTPRequestEntityTooLarge as error:
        return json_error(413, "BodyTooLarge", str(error.text))
    except web.HTTPClientError as error:
        reason = error.reason.title().replace(" ", "")
        answer = json_error(
            error.status, reason, f"{request.method} {request.path}: {error.reason}"
        )
        if "Allow" in error.headers:
            answer.headers["Allow"] = error.headers["Allow"]
        return answer
    return response
