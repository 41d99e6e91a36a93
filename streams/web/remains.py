"""The handler that says where data of a subject can still be read.

The search may take long, so empty lines keep the connection alive until its one line of JSON.
"""

import asyncio
import json
from collections.abc import AsyncGenerator, Awaitable, Callable
from typing import TYPE_CHECKING, Any, Final

from aiohttp import web

from streams.web.api.erasure import FIND_REMAINS, RemainsQuery
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind
from streams.web.server.lines import send_lines

if TYPE_CHECKING:  # a node that only mirrors does not load state
    from streams.erasure.io.eraser import Eraser

ALIVE_S: Final = 5.0

Search = Callable[[str, list[str], float], Awaitable[dict[str, Any]]]
"""See `streams.clear_text.io.search.RemainsSearch.search`."""


def add_routes(
    app: web.Application,
    find_remains: Search,
    others: Callable[[], list[str]],
    eraser: "Eraser | None" = None,
) -> None:
    """Add the route; `others` returns the other regions that may hold data."""
    searching = asyncio.Lock()  # a search reads whole topics

    async def search(query: RemainsQuery) -> dict[str, Any]:
        confirmed: dict[str, Any] = {}
        if eraser is not None and query.request:
            found = await eraser.confirmations(query.request, query.wait_s)
            confirmed = {"regions": [one._asdict() for one in found], "token": await eraser.token()}
        async with searching:
            return await find_remains(query.subject, others(), query.search_s) | confirmed

    async def lines(query: RemainsQuery) -> AsyncGenerator[bytes, None]:
        task = asyncio.create_task(search(query))
        try:
            while not (await asyncio.wait([task], timeout=ALIVE_S))[0]:
                yield b"\n"
        finally:
            task.cancel()
        yield json.dumps(task.result()).encode() + b"\n"

    async def answer(call: Call[RemainsQuery, Any, Any]) -> web.StreamResponse:
        query = call.query
        if eraser is not None and query.request:
            await eraser.check(query.request, query.subject)
        return await send_lines(call, lines(query))

    bind(app, FIND_REMAINS, answer)
