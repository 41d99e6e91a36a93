"""The handler that says where data of a subject can still be read.

The search may take long, so empty lines keep the connection alive until its one line of JSON.
"""

import asyncio
import json
from collections.abc import Awaitable, Callable
from typing import Any, Final

from aiohttp import web

from schemas.errors import LogError
from streams.web.api.erasure import FIND_REMAINS, RemainsQuery
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind
from streams.web.server.lines import begin_lines, end_marker, error_line

ALIVE_S: Final = 5.0

Search = Callable[[str, list[str], float], Awaitable[dict[str, Any]]]
"""See `streams.clear_text.io.search.RemainsSearch.search`."""


def add_routes(app: web.Application, find_remains: Search, others: Callable[[], list[str]]) -> None:
    """Add the route; `others` returns the other regions that may hold data."""
    searching = asyncio.Lock()  # a search reads whole topics

    async def search(subject: str, search_s: int, end: bytes) -> bytes:
        try:
            async with searching:
                result = await find_remains(subject, others(), search_s)
        except LogError as error:
            return error_line(error.reason, str(error))
        return json.dumps(result).encode() + b"\n" + end

    async def show(call: Call[RemainsQuery]) -> web.StreamResponse:
        query = call.query
        response = await begin_lines(call)
        task = asyncio.create_task(search(query.subject, query.search_s, end_marker(call)))
        try:
            while not (await asyncio.wait([task], timeout=ALIVE_S))[0]:
                await response.write(b"\n")
        finally:
            task.cancel()
        await response.write_eof(task.result())
        return response

    bind(app, FIND_REMAINS, show)
