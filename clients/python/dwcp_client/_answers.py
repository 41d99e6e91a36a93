"""Tells a node's whole answer from a part of it, and from a proxy's or gateway's own."""

import json
from collections.abc import AsyncGenerator
from http import HTTPStatus
from typing import Any, Final
from urllib.parse import unquote

import aiohttp

from ._values import DwcpError

_END_HEADER: Final = "Dwcp-End-Marker"
# Every release answers with one of these fields, by the first segment of the path.
_FIELDS: Final = {
    "baselines": ("baseline",),
    "federation": ("region", "regions", "peers", "granted_by", "released"),
    "kv": ("value", "keys"),
    "links": ("shapes",),
    "logs": ("last_index",),
    "mirror": ("target",),
    "sessions": ("session",),
    "state": ("token",),
    "status": ("is_ready",),
}
_NAME_FIELDS: Final = {"state": "entity", "kv": "key"}


def checking_headers(path: str) -> dict[str, str]:
    """Ask the node to mark the end of a list, and to refuse a path that a proxy has normalised."""
    headers = {_END_HEADER: "true"}
    if "//" in unquote(path) or "/." in unquote(path):
        headers["Dwcp-Path"] = path
    return headers


async def refuse_change_of_method(
    _session: object, _context: object, redirect: aiohttp.TraceRequestRedirectParams
) -> None:
    """Raise where aiohttp would repeat a write as a GET, whose answer would pass for its own."""
    status = redirect.response.status
    if redirect.method != "GET" and status <= HTTPStatus.SEE_OTHER:
        redirect.response.close()
        location = redirect.response.headers.get("Location")
        text = f"{redirect.url} redirects to {location}: use that address"
        raise DwcpError("Unreachable", text, status)


def parse_answer(path: str, text: bytes) -> dict[str, Any]:
    """Return the body of a successful request; raises `ValueError` if it is not a node's."""
    root, _, name = path.removeprefix("/").partition("/")
    answer = json.loads(text)
    if not isinstance(answer, dict) or answer.keys().isdisjoint(_FIELDS[root]):
        raise ValueError(f"this is not a node's answer: {text[:200]!r}")
    answered = answer.get(_NAME_FIELDS.get(root))
    if name and answered not in (None, unquote(name)):
        problem = f"{unquote(name)!r} reached the node as {answered!r}"
        raise DwcpError("BadAnswer", f"{problem}: let proxies keep paths unchanged", HTTPStatus.OK)
    return answer


async def parse_lines(response: aiohttp.ClientResponse) -> AsyncGenerator[dict[str, Any], None]:
    """Yield the lines of a list or watch; raises `ValueError` if it is cut off or not a node's."""
    is_from_node = response.content_type == "application/x-ndjson"
    is_whole = _END_HEADER not in response.headers
    async for raw in response.content:
        if not raw.strip():
            continue
        line = json.loads(raw)
        match line:
            case {"entity": _} | {"position": _}:
                yield line
            case {"error": {"reason": reason, "message": message}}:
                raise DwcpError(reason, message)
            case {"end": True}:
                is_whole = True
            case _:
                raise ValueError(f"this is not a node's answer: {raw[:200]!r}")
        is_from_node = True
    if not is_whole:
        raise ValueError("the answer was cut off")
    if not is_from_node:
        raise ValueError(f"the answer is {response.content_type}, not JSON lines")
