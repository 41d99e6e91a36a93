"""Answers that are one JSON object a line."""

import json
from collections.abc import Mapping

from aiohttp import web


async def begin_lines(
    request: web.Request, headers: Mapping[str, str] | None = None
) -> web.StreamResponse:
    """Begin an answer of JSON lines."""
    response = web.StreamResponse(headers=headers)
    response.content_type = "application/x-ndjson"
    await response.prepare(request)
    return response


def error_line(reason: str, message: str) -> bytes:
    """Return an error as the last line of an answer, or as the whole of it."""
    return json.dumps({"error": {"reason": reason, "message": message}}).encode() + b"\n"
