"""The handlers that compare this region's entities with those of the others."""

from collections.abc import Awaitable, Callable
from typing import Any

from aiohttp import web

from streams.federation.figures import figures
from streams.state.admin.verifying import region_verdict
from streams.state.partitions.view import StateView
from streams.state.reads.entity import NotFoundError
from streams.state.reads.synchronising import EntitySync
from streams.web.api import state_regions as api
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind
from streams.web.server.forwarding import Forwarder
from streams.web.server.statuses import json_error


def add_region_routes(
    app: web.Application,
    view: StateView,
    forwarder: Forwarder,
    sync: EntitySync,
    compare_all: Callable[[], Awaitable[list[dict[str, Any]]]],
    status: Callable[[], dict[str, Any]],
) -> None:
    """Add the routes."""

    async def wait(call: Call[api.SyncQuery]) -> api.Synced | web.Response:
        entity_id = call.path["entity"]
        named = call.query.regions.split(",") if call.query.regions else []
        if (partition := view.store.partition_of(entity_id)) not in view.store.partitions:
            return await forwarder.fetch(call, partition, call.query.wait_s)
        try:
            regions = await sync.wait(entity_id, named, call.query.wait_s)
        except NotFoundError as error:
            return json_error(404, error.reason, str(error))
        return {"entity": entity_id, "regions": regions}

    async def verify(call: Call) -> dict[str, Any]:
        comparisons = await compare_all()
        if call.is_forwarded:
            return {"comparisons": comparisons}
        answers, silent = await forwarder.survey(api.VERIFY_STATE)
        for answer in answers:
            comparisons += answer["comparisons"]
        return region_verdict(view, comparisons, silent)

    async def show_figures(_: Call) -> dict[str, Any]:
        return figures(status())

    bind(app, api.SYNC_ENTITY, wait)
    bind(app, api.VERIFY_STATE, verify)
    bind(app, api.FEDERATION_METRICS, show_figures)
