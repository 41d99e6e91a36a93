"""Answers that are one JSON object a line. They end when their request's credential does."""

import asyncio
import contextlib
import json
from collections.abc import AsyncGenerator, Callable, Mapping

from aiohttp import web

from connectors.json_lines import (
    CONTENT_TYPE,
    END_HEADER,
    END_MARKER,
    KEEP_ALIVE_S,
    PROGRESS_S,
    WITH_END_MARKER,
)
from schemas.errors import DwcpError
from streams.web.api.fields import YES
from streams.web.server.call import Call


class _OnlyHeaders(web.StreamResponse):
    """The answer to HEAD. aiohttp would send what is written, as the start of the next answer."""

    async def write(self, data: object) -> None:
        """Drop it."""

    async def write_eof(self, data: bytes = b"") -> None:  # noqa: ARG002
        await super().write_eof()


class _Lines(web.StreamResponse):
    """An answer whose writes raise as `Call.confirm_access`. A quiet watch writes, too."""

    def __init__(
        self, headers: Mapping[str, str] | None, confirm_access: Callable[[], None]
    ) -> None:
        super().__init__(headers=headers)
        self._confirm_access = confirm_access

    async def write(self, data: bytes | bytearray | memoryview) -> None:
        """Send lines."""
        self._confirm_access()
        await super().write(data)

    async def write_eof(self, data: bytes = b"") -> None:
        """Send the last lines."""
        if data:
            self._confirm_access()
        await super().write_eof(data)

    async def write_error(self, error: DwcpError) -> None:
        """End with an error, which needs no credential."""
        await super().write_eof(error_line(error.reason, str(error)))


def wants_progress(call: Call) -> bool:
    """Tell whether a client has asked for frequent progress, to notice a silent node."""
    return _is_set(call.request, "Dwcp-Progress")


def announce_progress(request: web.Request, response: web.StreamResponse) -> None:
    """Promise such a client frequent lines in a watch, and prompt answers from `/ready`."""
    if _is_set(request, "Dwcp-Progress"):
        response.headers["Dwcp-Progress-S"] = f"{PROGRESS_S:g}"


def lines_type(call: Call) -> str:
    """Return the media type of lines: the operation's other one, if a client takes only that."""
    other = call.operation.answers[200].other_media_type
    return other if other and call.request.headers.get("Accept") == other else CONTENT_TYPE


async def begin_lines(call: Call, headers: Mapping[str, str] | None = None) -> web.StreamResponse:
    """Begin an answer of JSON lines. Its last one is `end_marker` or an `error_line`."""
    response: web.StreamResponse = _Lines(headers, call.confirm_access)
    if call.method == "HEAD":
        response = _OnlyHeaders(headers=headers)
        response.force_close()  # a watch ends only with its connection
    response.content_type = lines_type(call)
    response.headers["X-Accel-Buffering"] = "no"  # nginx would hold a watch's lines back
    response.headers["Vary"] = END_HEADER
    if end_marker(call):
        response.headers.update(WITH_END_MARKER)
    await response.prepare(call.request)
    call.lines = response
    return response


async def cut_lines(response: web.StreamResponse, error: DwcpError) -> web.StreamResponse:
    """End begun lines with an error that their handler has raised, and close the connection."""
    response.force_close()  # it may belong to a lapsed certificate
    if isinstance(response, _Lines):
        with contextlib.suppress(ConnectionError):
            await response.write_error(error)
    return response


async def send_lines(
    call: Call, chunks: AsyncGenerator[bytes, None], headers: Mapping[str, str] | None = None
) -> web.StreamResponse:
    """Answer with lines. A `DwcpError` that ends them becomes the last one."""
    response = await begin_lines(call, headers)
    try:
        async with contextlib.aclosing(chunks):
            async for chunk in chunks:
                await response.write(chunk)
        await response.write(end_marker(call))
    except DwcpError as error:
        await response.write(error_line(error.reason, str(error)))
    return response


async def keep_alive(response: web.StreamResponse) -> None:
    """Send empty lines, or the asking node would take a long scan for a dead node."""
    with contextlib.suppress(ConnectionError, DwcpError):  # the list's own write meets it too
        while True:
            await asyncio.sleep(KEEP_ALIVE_S)
            await response.write(b"\n")


def end_marker(call: Call) -> bytes:
    """Return the last line of a whole answer; it is empty unless the client has asked for it."""
    return END_MARKER if _is_set(call.request, END_HEADER) else b""


def error_line(reason: str, message: str) -> bytes:
    """Return an error as the last line of an answer, or as the whole of it."""
    return json.dumps({"error": {"reason": reason, "message": message}}).encode() + b"\n"


def _is_set(request: web.Request, header: str) -> bool:
    return header in request.headers and request.headers[header].lower() in YES
