"""The Faust agent `load_tables`. Its event is one fetch of a table's input."""

import asyncio
from collections.abc import Awaitable, Callable
from typing import Any, Final, NamedTuple

from connectors.supervisor import in_module

CONCURRENCY: Final = 4  # tables at once, since each waits for its commit
RESEND_S: Final = 1.0


class _Fetch(NamedTuple):
    load: Callable[[], Awaitable[None]]
    record_count: int  # for Faust's monitor
    taken: "asyncio.Future[asyncio.Future[None]]"  # its result is the loading


class LoadingAgent:
    """Lets the readers of all tables hand their fetches to one agent."""

    def __init__(self) -> None:
        self._channel: Any = None
        self._free_actors = asyncio.Semaphore(CONCURRENCY)

    def add_to(self, app: Any) -> None:
        """Add it to a Faust app that is not started."""

        async def load_tables(stream: Any) -> None:
            """Turn each fetch of a table's input into puts and deletes in `dwcp.state`."""
            async for fetch in stream:
                with in_module("state"):
                    await _load(fetch)

        self._channel = app.channel()
        app.agent(self._channel, name="load_tables", concurrency=CONCURRENCY)(load_tables)

    async def load(self, load: Callable[[], Awaitable[None]], record_count: int) -> None:
        """Have the agent call a function, and raise what that raises."""
        fetch = _Fetch(load, record_count, asyncio.get_running_loop().create_future())
        async with self._free_actors:
            try:
                while not fetch.taken.done():  # Faust empties its channels in each rebalance
                    await self._channel.send(value=fetch)
                    await asyncio.wait({fetch.taken}, timeout=RESEND_S)
                await fetch.taken.result()
            finally:
                if not fetch.taken.cancel():
                    fetch.taken.result().cancel()


async def _load(fetch: _Fetch) -> None:
    """Load a fetch, unless it is a duplicate or its reader has ended."""
    if not fetch.taken.done():
        loading = asyncio.ensure_future(fetch.load())
        fetch.taken.set_result(loading)
        await asyncio.wait({loading})
