"""Answers that are one JSON object a line."""

import json
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from aiohttp import web

from connectors.json_lines import CONTENT_TYPE, END_HEADER, END_MARKER, WITH_END_MARKER

CHUNK_BYTES: Final = 256 << 10  # of a list
WRITE_BYTES: Final = 64 << 10  # of a watch: thousands of connections may each buffer so much
KEEP_ALIVE_S: Final = 15.0
PROGRESS_S: Final = 2.0  # between the lines of a watch that has asked for frequent progress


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


def in_chunks(pieces: Iterable[bytes]) -> Iterator[bytes]:
    """Join small pieces and split large ones, so that a stalled connection holds little."""
    chunk = bytearray()
    for piece in pieces:
        for start in range(0, len(piece), WRITE_BYTES):
            chunk += piece[start : start + WRITE_BYTES]
            if len(chunk) >= WRITE_BYTES:
                full, chunk = bytes(chunk), bytearray()
                yield full
    if chunk:
        yield bytes(chunk)


def end_marker(request: web.Request) -> bytes:
    """Return the last line of a whole answer; it is empty unless the client has asked for it."""
    return END_MARKER if request.headers.get(END_HEADER) == "true" else b""


def error_line(reason: str, message: str) -> bytes:
    """Return an error as the last line of an answer, or as the whole of it."""
    return json.dumps({"error": {"reason": reason, "message": message}}).encode() + b"\n"
