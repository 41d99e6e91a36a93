"""Answers that are one JSON object a line."""

import json
from collections.abc import Mapping

from aiohttp import web

from connectors.json_lines import CONTENT_TYPE, END_HEADER, END_MARKER, PROGRESS_S, WITH_END_MARKER


def wants_progress(request: web.Request) -> bool:
    """Tell whether a client has asked for frequent progress, to notice a silent node."""
    return request.headers.get("Dwcp-Progress") == "true"


async def announce_progress(request: web.Request, response: web.StreamResponse) -> None:
    """Promise such a client frequent lines in a watch, and prompt answers from `/ready`."""
    if wants_progress(request):
        response.headers["Dwcp-Progress-S"] = f"{PROGRESS_S:g}"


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
