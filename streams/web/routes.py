"""The handlers of what every node says about itself."""

from collections.abc import Callable
from typing import Any

from aiohttp import web
from prometheus_client import CollectorRegistry, generate_latest

from streams.web.api.node import CONFIG, METRICS, READY, STATUS, Readiness, ReadyQuery
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind


def add_routes(
    app: web.Application,
    status: Callable[[], dict[str, Any]],
    registry: CollectorRegistry,
    config: dict[str, Any],
    is_serving: Callable[[bool], bool],
) -> None:
    """Add the routes. `is_serving` is told whether the direct sources count."""

    async def show_status(_: Call) -> dict[str, Any]:
        return status()

    async def show_ready(call: Call[ReadyQuery]) -> web.Response:
        is_ready = is_serving(call.query.sources)
        return web.json_response(Readiness(is_ready=is_ready), status=200 if is_ready else 503)

    async def show_metrics(_: Call) -> web.Response:
        return web.Response(body=generate_latest(registry), content_type="text/plain")

    async def show_config(_: Call) -> dict[str, Any]:
        return config

    bind(app, STATUS, show_status)
    bind(app, READY, show_ready)
    bind(app, METRICS, show_metrics)
    bind(app, CONFIG, show_config)
