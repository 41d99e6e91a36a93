"""The Faust agent `load_tables`. Its event is one fetch of a table's input."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

from connectors.supervisor import in_module

CONCURRENCY: Final = 4  # tables at once, since each waits for its commit


class _Fetch(NamedTuple):
    load: Callable[[], Awaitable[None]]
    record_count: int  # for Faust's monitor
    outcome: "asyncio.Future[None]"


class LoadingAgent:
    """Lets the readers of all tables hand their fetches to one agent."""

    def __init__(self) -> None:
        self._channel: Any = None

    def add_to(self, app: Any) -> None:
        """Add it to a Faust app that is not started."""

        async def load_tables(stream: Any) -> None:
            async for fetch in stream:
                with in_module("state"):
                    await _load(fetch)

        self._channel = app.channel()
        app.agent(self._channel, name="load_tables", concurrency=CONCURRENCY)(load_tables)

    async def load(self, load: Callable[[], Awaitable[None]], record_count: int) -> None:
        """Have the agent call a function, and raise what that raises."""
        outcome: asyncio.Future[None] = asyncio.get_running_loop().create_future()
        await self._channel.send(value=_Fetch(load, record_count, outcome))
        await outcome


async def _load(fetch: _Fetch) -> None:
    """Load a fetch, for as long as its reader waits for that."""
    if fetch.outcome.done():
        return
    loading = asyncio.ensure_future(fetch.load())
    try:
        await asyncio.wait({loading, fetch.outcome}, return_when=asyncio.FIRST_COMPLETED)
    finally:
        loading.cancel()
    error = loading.exception() if loading.done() and not loading.cancelled() else None
    if fetch.outcome.done():
        return
    if error is None:
        fetch.outcome.set_result(None)
    else:
        fetch.outcome.set_exception(error)
