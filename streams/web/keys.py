"""The handlers for the keys by which entities are encrypted."""

import time
from typing import TYPE_CHECKING

from aiohttp import web

from connectors.encryption import Encryption
from connectors.log import Log
from streams.security.encryption_keys import SEGMENT_HOURS, destroy_keys, rewrap_keys
from streams.web.api.erasure import DESTROY_KEYS, REWRAP_KEYS, DestroyBody
from streams.web.api.fields import Query
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind
from streams.web.server.statuses import json_error

if TYPE_CHECKING:  # a node that only mirrors does not load state
    from streams.erasure.io.eraser import Eraser


def add_routes(
    app: web.Application,
    encryption: Encryption | None,
    log_: Log,
    retention_hours: int,
    eraser: "Eraser | None" = None,
) -> None:
    """Add the routes; `retention_hours` are those of the state topics."""

    async def destroy(call: Call[Query, DestroyBody]) -> dict[str, object]:
        """Also say when what was not encrypted is gone: that needs no keys."""
        subject = call.body.subject
        destroyed = await destroy_keys(log_, encryption, subject)
        gone_s = time.time() + (retention_hours + SEGMENT_HOURS) * 3_600
        answer = {"subject": subject, **destroyed._asdict(), "gone_by_s": round(gone_s)}
        if call.body.erase and eraser is not None:
            answer["request"] = await eraser.request(subject)
            answer["too_old"] = sorted(eraser.too_old())
        return answer

    async def rewrap(_: Call) -> dict[str, int] | web.Response:
        if encryption is None:
            return json_error(400, "NoKeys", "this node has no master key: set encryption.keys")
        return {"keys": await rewrap_keys(log_, encryption), "unread": encryption.read_again()}

    bind(app, DESTROY_KEYS, destroy)
    bind(app, REWRAP_KEYS, rewrap)
