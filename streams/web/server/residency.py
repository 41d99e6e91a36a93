"""Refuses a node of another region what `residency.key_spaces` keeps from that region."""

from typing import Any, Final

from aiohttp import web

from streams.security.residency import Residency
from streams.web.server.access import json_error
from streams.web.server.forwarding import REGION

_WITHOUT_ENTITIES: Final = ("/forecasts", "/mirror")  # of what the console asks by `/answers`


def add_residency(app: web.Application, residency: Residency) -> None:
    """Let such a node read single entities that it may have, and routes known to show none."""

    @web.middleware
    async def check(request: web.Request, handler: Any) -> web.StreamResponse:
        region, entity_id = request.headers.get(REGION), request.match_info.get("entity")
        if region is not None and (residency.kept_from(region) or residency.clear_text):
            is_free = entity_id is not None and residency.may_have(region, entity_id)
            if not is_free and request.path not in _WITHOUT_ENTITIES:
                is_kept = residency.kept_from(region)
                setting = "residency.key_spaces" if is_kept else "encryption.clear_text"
                text = f"{setting}: the response could contain data that must not be in {region}"
                return json_error(403, "Residency", text)
        response: web.StreamResponse = await handler(request)
        return response

    app.middlewares.append(check)
