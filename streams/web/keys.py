"""The handlers for the keys by which entities are encrypted."""

import time
from typing import TYPE_CHECKING

from aiohttp import web

from connectors.encryption import Encryption
from connectors.log import Log
from schemas.errors import LogError
from streams import topics
from streams.cleanup_times import expiry, latest_s
from streams.security.encryption_keys import destroy_keys, rewrap_keys
from streams.web.api.erasure import DESTROY_KEYS, REWRAP_KEYS, DestroyBody
from streams.web.api.fields import Query
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind
from streams.web.server.reasons import NO_KEYS
from streams.web.server.statuses import json_error

if TYPE_CHECKING:  # a node that only mirrors does not load state
    from streams.erasure.io.eraser import Eraser


def add_routes(
    app: web.Application,
    encryption: Encryption | None,
    log_: Log,
    eraser: "Eraser | None" = None,
) -> None:
    """Add the routes."""

    async def destroy(call: Call[Query, DestroyBody]) -> dict[str, object]:
        """Also say when what was not encrypted is gone: that needs no keys."""
        subject = call.body.subject
        destroyed = await destroy_keys(log_, encryption, subject)
        answer = {"subject": subject, **destroyed._asdict(), "gone_by_s": await _gone_by_s(log_)}
        if call.body.erase and eraser is not None:
            answer["request"] = await eraser.request(subject)
        return answer

    async def rewrap(_: Call) -> dict[str, int] | web.Response:
        if encryption is None:
            return json_error(*NO_KEYS, "this node has no master key: set encryption.keys")
        return {"keys": await rewrap_keys(log_, encryption), "unread": encryption.read_again()}

    bind(app, DESTROY_KEYS, destroy)
    bind(app, REWRAP_KEYS, rewrap)


async def _gone_by_s(log_: Log) -> int | None:
    """Return when all changes that the region holds now have expired; None if that is unknown."""
    try:
        described = await log_.inspect_topics(topics.OF_CHANGES)
    except LogError:  # the erasure must go on
        return None
    now_s = time.time()
    expiries = (expiry(name, topic, now_s, is_replaced=False) for name, topic in described.items())
    return latest_s([round(now_s), *(each.gone_by_s for each in expiries)])
