"""A copy of a region's log that does not come over a link from there."""

import asyncio
import contextlib
from collections.abc import Coroutine
from typing import Any

from transport.session.inbound import InboundSession


class DirectCopy:
    """Stands beside the sessions of links, so that the region's next one waits for its end.

    Args:
        peer: Region whose log it is.
        relay: Region that passes it on; empty: the region's own Kafka is read.

    Attributes:
        ending: Set when it has to end.
        ended: Set when nothing of it is under way any more.
    """

    def __init__(self, peer: str, relay: str = "") -> None:
        self.peer = peer
        self.relay = relay
        self.ending = asyncio.Event()
        self.ended = asyncio.Event()

    def is_in_the_way_of(self, newer: InboundSession) -> bool:
        """Tell whether a session has to wait for our end."""
        return newer.peer_region == self.peer

    def end(self) -> None:
        """Ask it to end."""
        self.ending.set()

    async def wait_for_end(self, seconds: float) -> None:
        """Wait until it has to end, but not for longer."""
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(seconds):
                await self.ending.wait()


async def finished(work: Coroutine[Any, Any, int]) -> int:
    """Await something that must not stop half way, also when we are cancelled."""
    task = asyncio.ensure_future(work)
    try:
        return await asyncio.shield(task)
    except asyncio.CancelledError:
        await asyncio.wait([task])
        raise
