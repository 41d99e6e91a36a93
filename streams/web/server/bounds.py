"""How much is served at once, and how long a body may take."""

import asyncio
from collections import Counter
from dataclasses import dataclass
from typing import Final

from aiohttp import web

from schemas.partitioning import key_space_of
from streams.web.server.access import PROBES, READING, Handler, json_error
from streams.web.server.log_queues import LogQueues

BODY_S: Final = 30.0
LOG_BODY_BYTES_MAX: Final = 14 << 20  # the largest append, in base64
_RENEWAL_BYTES_MAX: Final = 4_096
_READ_BY_HANDLER: Final = frozenset({"/logs/{log}", "/logs/{log}/snapshot"})  # large bodies
_LONG_LIVED: Final = frozenset({"/watch"})  # has a limit of its own, as who waits for a key


@dataclass(frozen=True, slots=True)
class WebLimits:
    """Limits of the web server.

    Attributes:
        connections_max: Connections that have rights here, idle ones included.
        reads_max: Requests that read, at once; watches are counted for themselves.
        writes_max: Requests that write, at once: each may hold a whole body.
    """

    connections_max: int = 256
    reads_max: int = 64
    writes_max: int = 32


class Bounds:
    """A middleware that answers 429 at the limit; for requests that have the right.

    Small writes of keys are counted by key-space, so that one whose group is stuck costs no other
    its locks. Requests about a service log queue instead, by route. The number of connections
    bounds both.
    """

    def __init__(self, limits: WebLimits) -> None:
        self._limits = {True: limits.reads_max, False: limits.writes_max}
        self._busy: Counter[tuple[bool, str | None]] = Counter()
        self._log_queues = LogQueues()

    def add_to(self, app: web.Application) -> None:
        """Put it before all that the application has."""

        @web.middleware
        async def check(request: web.Request, handler: Handler) -> web.StreamResponse:
            return await self._check(request, handler)

        app.middlewares.insert(0, check)
        app.on_shutdown.append(self._log_queues.stop)

    async def _check(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        is_waiting = request.path.startswith("/kv/") and "changed_from" in request.query
        if is_waiting or request.path in _LONG_LIVED | PROBES:  # a refused probe restarts a node
            return await handler(request)
        if "waiter" in request.query and is_small_key_write(request):  # has a limit of its own
            return await refused_body(request) or await handler(request)
        is_reading = request.method in READING
        limit = self._limits[is_reading]
        if "log" in request.match_info:
            return await self._queued(request, handler, limit)
        kind = is_reading, _key_space(request)
        if self._busy[kind] >= limit:
            response = json_error(
                429, "TooManyRequests", f"{limit} requests are in progress: try later"
            )
            response.headers["Retry-After"] = "1"
            return response
        self._busy[kind] += 1
        try:
            return await refused_body(request) or await handler(request)
        finally:
            self._busy[kind] -= 1
            if not self._busy[kind]:
                del self._busy[kind]

    async def _queued(
        self, request: web.Request, handler: Handler, limit: int
    ) -> web.StreamResponse:
        resource = request.match_info.route.resource
        async with self._log_queues.place(request, limit):
            if resource is not None and resource.canonical in _READ_BY_HANDLER:
                return await handler(request)
            return await refused_body(request) or await handler(request)


def is_small_key_write(request: web.Request) -> bool:
    """Tell whether a request is about a key, and has a body no larger than a lock's."""
    is_small = 0 < (request.content_length or 0) <= _RENEWAL_BYTES_MAX
    is_plain = "Content-Encoding" not in request.headers
    return request.method == "POST" and request.path.startswith("/kv/") and is_small and is_plain


def _key_space(request: web.Request) -> str | None:
    return key_space_of(request.path.removeprefix("/kv/")) if is_small_key_write(request) else None


async def refused_body(request: web.Request, too_large: str = "") -> web.Response | None:
    """Read the whole body, unpacked, and keep it in the request; or say what is wrong with it."""
    try:
        async with asyncio.timeout(BODY_S):
            await request.read()
    except TimeoutError:
        response = json_error(408, "BodyTooSlow", f"the body took more than {BODY_S:g} s")
    except web.HTTPRequestEntityTooLarge as error:
        response = json_error(413, "BodyTooLarge", too_large or str(error.text))
    except web.RequestPayloadError as error:
        response = json_error(400, "BadBody", f"the body cannot be read: {error}")
    else:
        return None
    response.force_close()
    return response
