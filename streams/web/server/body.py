"""Reads the bodies of requests, within limits of size and time."""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Callable
from typing import Any, Final

from aiohttp import web

from schemas.errors import InvalidChangeError
from streams.web.api.operation import BodyLimit
from streams.web.server.reasons import BAD_BODY, BODY_TOO_LARGE, BODY_TOO_SLOW
from streams.web.server.statuses import BodyError

BODY_S: Final = 30.0
TURNS_MAX: Final = 2
TURN_S: Final = 1.0
_BUFFERED_BYTES: Final = 512 << 10  # of a body, before aiohttp stops reading


class BodyReader:
    """A server's reader of whole bodies. It holds no more of one than its limit.

    Operations with a limit of their own take turns for large bodies, so that a body that its
    handler refuses is gone before the next ones are read.
    """

    def __init__(self) -> None:
        self._turns = asyncio.Semaphore(TURNS_MAX)

    def check_length(self, request: web.Request, limit: BodyLimit | None) -> None:
        """Raise `BodyError` if a request announces too large a body."""
        most_bytes = limit.size_bytes if limit else request.client_max_size
        if (request.content_length or 0) > most_bytes:
            raise _too_large(request, limit)

    async def read(self, request: web.Request, limit: BodyLimit | None) -> bytes:
        """Return a body, unpacked; raises `BodyError`."""
        try:
            if limit is not None:
                return await self._read_large(request, limit)
            if request.content.is_eof():  # usually it came with the headers; a timer is not free
                return await request.read()
            async with asyncio.timeout(BODY_S):
                return await request.read()
        except TimeoutError:
            raise BodyError(*BODY_TOO_SLOW, f"the body took more than {BODY_S:g} s") from None
        except web.HTTPRequestEntityTooLarge:
            raise _too_large(request, limit) from None
        except web.RequestPayloadError as error:
            raise BodyError(*BAD_BODY, f"the body cannot be read: {error}") from None

    async def _read_large(self, request: web.Request, limit: BodyLimit) -> bytes:
        """`request.read` would keep the body for as long as the request waits."""
        body = bytearray()

        async def read_beyond(size_bytes: int, within_s: float) -> None:
            async with asyncio.timeout(within_s):
                while len(body) <= size_bytes and (chunk := await request.content.readany()):
                    body.extend(chunk)

        await read_beyond(_BUFFERED_BYTES, BODY_S)
        if not request.content.at_eof():
            async with self._turns:
                with contextlib.suppress(TimeoutError):  # a slow sender goes on without a turn
                    await read_beyond(limit.size_bytes, TURN_S)
            await read_beyond(limit.size_bytes, BODY_S)
        if len(body) > limit.size_bytes:
            raise _too_large(request, limit)
        return bytes(body)


def buffered_bytes(request: web.Request) -> int:
    """Return how much of a body may be in memory before it is read."""
    if not request.body_exists:
        return 0
    if request.content_length is None or "Content-Encoding" in request.headers:
        return _BUFFERED_BYTES
    return min(request.content_length, _BUFFERED_BYTES)


async def chunks_of(request: web.Request) -> AsyncIterator[bytes]:
    """Yield a body as it arrives."""
    while True:
        try:
            async with asyncio.timeout(BODY_S):
                chunk = await request.content.readany()
        except TimeoutError:
            raise web.HTTPRequestTimeout from None
        except (web.RequestPayloadError, ConnectionError) as error:
            raise InvalidChangeError("body", "", f"send all of it ({error})") from error
        if not chunk:
            return
        yield chunk


def decode(body: bytes, parse: Callable[[bytes], Any]) -> Any:
    """Return a body's value, whatever charset it says to be in; raises `InvalidChangeError`."""
    try:
        return parse(body)
    except (ValueError, RecursionError) as error:
        shown = "..." if body else ""  # it may hold a token, and errors are audited
        raise InvalidChangeError("body", shown, f"send JSON ({error})") from error


def _too_large(request: web.Request, limit: BodyLimit | None) -> BodyError:
    usual = f"the body has more than {request.client_max_size} bytes: send less in one request"
    return BodyError(*BODY_TOO_LARGE, limit.message if limit else usual)
