"""Answers that are one JSON object a line."""

import json
from collections.abc import Mapping

from aiohttp import web

from connectors.json_lines import CONTENT_TYPE, END_HEADER, END_MARKER, WITH_END_MARKER


async def begin_lines(
    request: web.Request, headers: Mapping[str, str] | None = None
) -> web.StreamResponse:
    """Begin an answer of JSON lines. Its last one is `end_marker` or an `error_line`."""
    response = web.StreamResponse(headers=headers)
    response.content_type = CONTENT_TYPE
    response.headers["X-Accel-Buffering"] = "no"  # nginx would hold a watch's lines back
    response.headers["Vary"] = END_HEADER
    if end_marker(request):
        response.headers.update(WITH_END_MARKER)
    await response.prepare(request)
    return response


def end_marker(request: web.Request) -> bytes:
    """Return the last line of a whole answer; it is empty unless the client has asked for it."""
    return END_MARKER if request.headers.get(END_HEADER) == "true" else b""


def error_line(reason: str, message: str) -> bytes:
    """Return an error as the last line of an answer, or as the whole of it."""
    return json.dumps({"error": {"reason": reason, "message": message}}).encode() + b"\n"
