"""Tells a node's whole answer from a part of it, and from a proxy's or gateway's own."""

import asyncio
import contextlib
import json
import math
from collections.abc import AsyncGenerator, Callable
from http import HTTPStatus
from typing import Any, Final, Self
from urllib.parse import unquote

import aiohttp

from ._values import DwcpError

LINE_BYTES_MAX: Final = 1 << 30  # one entity is one line
BUFFER_BYTES: Final = 16 << 20  # of an answer that is read slowly
_END_HEADER: Final = "Dwcp-End-Marker"
_MISSED_LINES_MAX: Final = 3
# A node answers a route with one of these fields. `/*` stands for all other paths below.
_FIELDS: Final = {
    "/baselines": ("baseline", "held"),
    "/config": ("kafka",),
    "/federation": ("peers", "region"),
    "/federation/*": ("region", "regions", "peers", "granted_by", "released"),
    "/keys/destroy": ("keys",),
    "/keys/rewrap": ("keys",),
    "/kv": ("keys",),
    "/kv/*": ("value",),
    "/links": ("links",),
    "/links/shape": ("shapes",),
    "/logs": ("logs",),
    "/logs/*": ("log", "last_index"),
    "/mirror": ("topics", "target"),
    "/mirror/checksum": ("sum",),
    "/mirror/cutover": ("warnings", "problems"),
    "/mirror/failback": ("moved", "reports", "is_single", "rules"),
    "/mirror/failover": ("moved", "reports", "is_single", "rules"),
    "/mirror/fence": ("acls",),
    "/mirror/forget-acls": ("forgotten",),
    "/mirror/groups": ("groups", "group"),
    "/mirror/groups/remove": ("group",),
    "/mirror/handover": ("attempt",),
    "/mirror/pause": ("topic",),
    "/mirror/promote": ("topic",),
    "/mirror/ranges": ("ranges",),
    "/mirror/readiness": ("views", "verdict", "region", "groups"),
    "/mirror/reconcile": ("findings",),
    "/mirror/remove": ("topic",),
    "/mirror/repeats": ("repeats",),
    "/mirror/resume": ("topic",),
    "/mirror/reverse": ("topic", "settings"),
    "/mirror/settings/undo": ("warnings",),
    "/mirror/stranded": ("records",),
    "/mirror/translate": ("partitions",),
    "/moves": ("moves", "path"),
    "/moves/cancel": ("path",),
    "/sessions/*": ("session",),
    "/state": ("stored", "token", "entity", "ahead"),
    "/state/*": ("document", "token", "is_equal"),
    "/status": ("region", "is_ready"),
}
_NAME_FIELDS: Final = {"state": "entity", "kv": "key"}
_OF_ENTITIES: Final = ("/state", "/watch")


def checking_headers(target: str) -> dict[str, str]:
    """Ask the node to show progress, mark the end of a list, and refuse a normalised path."""
    path = target.partition("?")[0]
    headers = {_END_HEADER: "true", "Dwcp-Progress": "true"}
    if "//" in unquote(path) or "/." in unquote(path):
        headers["Dwcp-Path"] = path
    return headers


def _progress_interval_s(response: aiohttp.ClientResponse) -> float | None:
    """Return how often a node's watches send a line, if it has announced that."""
    try:
        interval_s = float(response.headers["Dwcp-Progress-S"])
    except (KeyError, ValueError):
        return None
    return interval_s if 0 < interval_s < math.inf else None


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


def parse_answer(target: str, text: bytes | str) -> dict[str, Any]:
    """Return the body of a successful request; raises `ValueError` if it is not a node's."""
    path = target.partition("?")[0]
    root, _, name = path.removeprefix("/").partition("/")
    fields = _FIELDS.get(path, _FIELDS.get(f"/{root}/*") if name else None)
    answer = json.loads(text)
    if not isinstance(answer, dict) or (fields and answer.keys().isdisjoint(fields)):
        raise ValueError(f"this is not a node's answer: {text[:200]!r}")
    answered = answer.get(_NAME_FIELDS.get(root))
    if name and answered not in (None, unquote(name)):
        problem = f"{unquote(name)!r} reached the node as {answered!r}"
        raise DwcpError("BadAnswer", f"{problem}: let proxies keep paths unchanged", HTTPStatus.OK)
    return answer


async def parse_lines(
    path: str,
    response: aiohttp.ClientResponse,
    on_bytes: Callable[[], None],
    parse: Callable[[bytes], Any] = json.loads,
) -> AsyncGenerator[dict[str, Any], None]:
    """Yield the lines of a list or watch; raises `ValueError` if it is cut off or not a node's."""
    is_from_node = response.content_type == "application/x-ndjson"
    is_whole = _END_HEADER not in response.headers  # the audit log comes in one piece, without it
    interval_s = _progress_interval_s(response) if path == "/watch" else None
    async for raw in _RawLines(response.content, interval_s, on_bytes):
        if not raw.strip():
            continue
        line = parse(raw)
        match line:
            case {"entity": _} | {"position": _} | {"elapsed_s": _, "current_for_s": _}:
                yield line
            case {"error": {"reason": reason, "message": message}}:
                raise DwcpError(reason, message)
            case {"end": True}:
                is_whole = True
            case dict() if is_from_node and path not in _OF_ENTITIES:
                yield line
            case _:
                raise ValueError(f"this is not a node's answer: {raw[:200]!r}")
        is_from_node = True
    if not is_whole:
        raise ValueError("the answer was cut off")
    if not is_from_node:
        raise ValueError(f"the answer is {response.content_type}, not JSON lines")


class _RawLines:
    """The lines of a body. Silence is measured between bytes: a long line may arrive slowly."""

    def __init__(
        self, content: aiohttp.StreamReader, interval_s: float | None, on_bytes: Callable[[], None]
    ) -> None:
        self._content = content
        self._interval_s = interval_s
        self._on_bytes = on_bytes
        self._buffer = bytearray()

    def __aiter__(self) -> Self:
        return self

    async def __anext__(self) -> bytes:
        buffer, searched = self._buffer, 0
        while (end := buffer.find(b"\n", searched)) < 0:
            searched = len(buffer)
            if searched > LINE_BYTES_MAX:
                raise ValueError(f"a line of the answer has over {searched:,} bytes")
            chunk = await self._read()
            if not chunk and not buffer:
                raise StopAsyncIteration
            self._on_bytes()
            buffer += chunk or b"\n"
        line = bytes(buffer[:end])
        del buffer[: end + 1]
        return line

    async def _read(self) -> bytes:
        if self._interval_s is None:
            return await self._content.readany()
        # Several waits, so that a pause of this process uses up only one.
        for _ in range(_MISSED_LINES_MAX):
            with contextlib.suppress(TimeoutError):
                async with asyncio.timeout(self._interval_s):
                    return await self._content.readany()
        raise TimeoutError(f"silent for {_MISSED_LINES_MAX * self._interval_s:g} s")
