"""How a call about a log waits, and repeats a step that came a moment too early."""

import asyncio
import contextlib
from collections.abc import Awaitable, Callable
from typing import Final, Protocol, TypeVar

from connectors.timing import now_s
from schemas.errors import LogError
from streams.service_logs.errors import RegionUnreachableError
from streams.service_logs.io.catalog import LogCatalog

RETRY_S: Final = 0.25
LISTING_S: Final = 2.0  # an outage of Kafka must not delay its own error
T = TypeVar("T")


class QueuedCall(Protocol):
    """A call that holds one of a node's limited places while it works."""

    def outside_queue(self) -> contextlib.AbstractAsyncContextManager[None]:
        """Give up the place for a wait, which is cut short if the caller leaves."""

    async def queue_again(self) -> None:
        """Take a place for more work."""


async def again_if_deleted(catalog: LogCatalog, name: str, step: Callable[[], Awaitable[T]]) -> T:
    """Repeat a step once if it met a deleted topic, which a reader notices only after seconds."""
    readers = {stored: stored.reader for stored in catalog.named(name).values()}
    try:
        return await step()
    except LogError:
        with contextlib.suppress(LogError, TimeoutError):
            async with asyncio.timeout(LISTING_S):
                await catalog.list_topics()
        present = {stored: stored.reader for stored in catalog.named(name).values()}
        if readers.items() <= present.items():
            raise
    return await step()


async def until_reachable(step: Callable[[], Awaitable[T]], wait_s: float) -> T:
    """Repeat a step that needs all targets: links are down after each start and rebalance."""
    deadline_s = now_s() + wait_s
    while True:
        try:
            return await step()
        except RegionUnreachableError:
            if now_s() + RETRY_S > deadline_s:
                raise
        await asyncio.sleep(RETRY_S)
