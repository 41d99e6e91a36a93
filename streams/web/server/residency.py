"""Refuses a node of another region what `residency.key_spaces` keeps from that region."""

from typing import Final

from aiohttp import web

from streams.security.residency import Residency
from streams.web.server.access import Handler, json_error
from streams.web.server.forwarding import REGION
from streams.web.server.route_guards import add_route_guard

_WITHOUT_ENTITIES: Final = ("/forecasts", "/mirror")  # of what the console asks by `/answers`


def add_residency(app: web.Application, residency: Residency) -> None:
    """Let such a node read single entities that it may have, and routes known to show none."""

    async def check(request: web.Request, handler: Handler) -> web.StreamResponse:
        region = request.headers.get(REGION)
        if region is not None and (residency.kept_from(region) or residency.clear_text):
            entity_id = request.match_info.get("entity")
            if entity_id is None or not residency.may_have(region, entity_id):
                is_kept = residency.kept_from(region)
                setting = "residency.key_spaces" if is_kept else "encryption.clear_text"
                text = f"{setting}: the response could contain data that must not be in {region}"
                return json_error(403, "Residency", text)
        return await handler(request)

    add_route_guard(app, lambda operation: None if operation.path in _WITHOUT_ENTITIES else check)
