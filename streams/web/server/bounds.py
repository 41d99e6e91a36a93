"""How much is served at once, and how long a body may take."""

import asyncio
import contextlib
import enum
import json
import math
from collections.abc import Callable
from dataclasses import dataclass
from http import HTTPStatus
from typing import Final, NamedTuple
from weakref import WeakValueDictionary

from aiohttp import web

from schemas.partitioning import key_space_of
from streams.web.server.access import PROBES, READING, Handler, json_error
from streams.web.server.forwarding import FORWARDED, REGION
from streams.web.server.log_queues import LogQueues
from streams.web.server.statuses import CLIENT_CLOSED

BODY_S: Final = 30.0
SMALL_WRITES_MAX: Final = 256  # they share commits, so places per commit time are their rate
QUEUE_S: Final = 3.0
REFUSALS_PER_S: Final = 25
REFUSAL_S_MAX: Final = 4.0  # from arrival; a client that times out needs a new connection
_REFUSAL_BURST_S: Final = 4.0
QUEUED_BYTES_MAX: Final = 128 << 20
LOG_BODY_BYTES_MAX: Final = 14 << 20  # the largest append, in base64
_BUFFERED_BYTES: Final = 512 << 10  # of a body, before aiohttp stops reading
_SMALL_BYTES_MAX: Final = 4_096
_SMALL_WRITES: Final = ("/state", "/kv/", "/sessions/")
_READ_BY_HANDLER: Final = frozenset({"/logs/{log}", "/logs/{log}/snapshot"})  # large bodies


@dataclass(frozen=True, slots=True)
class WebLimits:
    """Limits of the web server.

    Attributes:
        connections_max: Authenticated connections, idle ones included.
        reads_max: Requests that read, at once; watches are counted for themselves.
        writes_max: Requests that write, at once: each may hold a whole body.
        small_writes_max: If given, writes of up to 4 KiB have so many places of their own.
    """

    connections_max: int = 4_000
    reads_max: int = 64
    writes_max: int = 32
    small_writes_max: int | None = None


class _Sender(enum.Enum):
    """Two nodes that forward to each other must not wait for each other's places."""

    CLIENT = enum.auto()
    NODE = enum.auto()
    REGION = enum.auto()
    ANYBODY = enum.auto()  # needs no token


class _Lane(NamedTuple):
    """Requests that share places. A key-space whose group is stuck costs no other its locks."""

    sender: _Sender
    is_reading: bool
    size: int
    key_space: str | None


class Bounds:
    """A middleware that lets requests queue for a place, and answers 429 after `QUEUE_S`.

    Requests about a service log wait without that deadline, by route. Probes, renewals and
    requests that only wait need no place: the number of connections bounds them.
    """

    def __init__(self, limits: WebLimits) -> None:
        self._limits = limits
        self._places: WeakValueDictionary[_Lane, asyncio.Semaphore] = WeakValueDictionary()
        self._queued_bytes = 0
        self._last_refusal_s = -math.inf
        self._log_queues = LogQueues()

    def add_to(self, app: web.Application) -> None:
        """Put it before all that the application has."""
        app.middlewares.insert(0, self._check)
        app.on_shutdown.append(self._log_queues.stop)

    @web.middleware
    async def _check(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        is_key_write = is_small_key_write(request)
        if is_key_write and (refusal := await refused_body(request)):
            return refusal
        may_pass = is_key_write or request.method in READING
        if may_pass and (only_waits(request) or await is_urgent(request)):
            return await handler(request)
        deadline_s = asyncio.get_running_loop().time() + REFUSAL_S_MAX
        response = await self._serve_in_place(request, handler)
        if response.status == HTTPStatus.SERVICE_UNAVAILABLE:
            await self._pace_refusal(request, deadline_s)
        return response

    async def _pace_refusal(self, request: web.Request, deadline_s: float) -> None:
        """Slow a flood of them: a fleet's retries would starve the recovery that they await."""
        if FORWARDED in request.headers or _buffered_bytes(request) > _SMALL_BYTES_MAX:
            return
        now_s = asyncio.get_running_loop().time()
        due_s = max(self._last_refusal_s, now_s - _REFUSAL_BURST_S) + 1 / REFUSALS_PER_S
        self._last_refusal_s = min(due_s, now_s + REFUSAL_S_MAX)
        await asyncio.sleep(min(self._last_refusal_s, deadline_s) - now_s)

    async def _serve_in_place(self, request: web.Request, handler: Handler) -> web.StreamResponse:
        size_bytes = _buffered_bytes(request)
        limit = self._limit_of(request, size_bytes)
        try:
            leave = await self._take_place(request, limit, size_bytes)
        except (TimeoutError, asyncio.QueueFull):
            return try_later(429, "TooManyRequests", f"{limit} requests are in progress")
        try:
            resource = request.match_info.route.resource
            if resource is not None and resource.canonical in _READ_BY_HANDLER:
                return await handler(request)
            return await refused_body(request) or await handler(request)
        finally:
            leave()

    def _limit_of(self, request: web.Request, size_bytes: int) -> int:
        if request.method in READING:
            return self._limits.reads_max
        is_small = size_bytes <= _SMALL_BYTES_MAX
        is_data = request.path.startswith(_SMALL_WRITES)
        if is_small and is_data and self._limits.small_writes_max is not None:
            return self._limits.small_writes_max
        return self._limits.writes_max

    async def _take_place(
        self, request: web.Request, limit: int, size_bytes: int
    ) -> Callable[[], None]:
        """Wait for a place, and return what gives it up."""
        if size_bytes > _SMALL_BYTES_MAX and self._queued_bytes >= QUEUED_BYTES_MAX:
            raise asyncio.QueueFull
        self._queued_bytes += size_bytes
        try:
            if "log" in request.match_info:
                return await self._log_queues.take_place(request, limit)
            lane = _lane_of(request, limit)
            if (places := self._places.get(lane)) is None:
                places = self._places[lane] = asyncio.Semaphore(limit)
            if places.locked():
                async with asyncio.timeout(0 if lane.sender is _Sender.ANYBODY else QUEUE_S):
                    await places.acquire()
            else:
                await places.acquire()
            return places.release
        finally:
            self._queued_bytes -= size_bytes


async def is_urgent(request: web.Request) -> bool:
    """Tell whether it is a probe, whose refusal restarts a node, or the renewal of a lease."""
    if not is_small_key_write(request):
        return request.method in READING and request.path in PROBES
    if await refused_body(request):
        return False
    try:
        command = json.loads(await request.read())
    except (ValueError, RecursionError):
        return False
    return isinstance(command, dict) and "renew" in command


def try_later(status: int, reason: str, cause: str) -> web.Response:
    """Refuse a request that has had no effect."""
    response = json_error(status, reason, f"{cause}: try later")
    response.headers["Retry-After"] = "1"
    return response


def is_small_key_write(request: web.Request) -> bool:
    """Tell whether a request is about a key, and has a body no larger than a lock's."""
    if request.method != "POST" or not request.path.startswith("/kv/"):
        return False
    is_small = 0 < (request.content_length or 0) <= _SMALL_BYTES_MAX
    return is_small and "Content-Encoding" not in request.headers


def only_waits(request: web.Request) -> bool:
    """Tell whether it is a watch, or waits for a key or lock."""
    if request.method not in READING:
        return "waiter" in request.query and is_small_key_write(request)
    is_key_watch = request.path.startswith("/kv/") and "changed_from" in request.query
    return is_key_watch or request.path == "/watch"


def _lane_of(request: web.Request, size: int) -> _Lane:
    sender = _Sender.CLIENT
    if request.path == "/login" or (request.method in READING and request.body_exists):
        sender = _Sender.ANYBODY  # a slow body for a file of the console would hold a place
    elif FORWARDED in request.headers:
        sender = _Sender.NODE
    elif REGION in request.headers:
        sender = _Sender.REGION
    key = request.path.removeprefix("/kv/")
    key_space = key_space_of(key) if is_small_key_write(request) else None
    return _Lane(sender, request.method in READING, size, key_space)


def _buffered_bytes(request: web.Request) -> int:
    """Return how much of a body may be in memory before its request has a place."""
    if not request.body_exists:
        return 0
    if request.content_length is None or "Content-Encoding" in request.headers:
        return _BUFFERED_BYTES
    return min(request.content_length, _BUFFERED_BYTES)


async def refused_body(request: web.Request, too_large: str = "") -> web.Response | None:
    """Read the whole body, unpacked, and keep it in the request; or say what is wrong with it."""
    try:
        has_arrived = request.content.is_eof()  # usually with the headers; a timer is not free
        async with contextlib.nullcontext() if has_arrived else asyncio.timeout(BODY_S):
            await request.read()
    except TimeoutError:
        response = json_error(408, "BodyTooSlow", f"the body took more than {BODY_S:g} s")
    except web.HTTPRequestEntityTooLarge as error:
        response = json_error(413, "BodyTooLarge", too_large or str(error.text))
    except web.RequestPayloadError as error:
        response = json_error(400, "BadBody", f"the body cannot be read: {error}")
    except ConnectionError:
        response = web.Response(status=CLIENT_CLOSED)
    else:
        return None
    response.force_close()
    return response
