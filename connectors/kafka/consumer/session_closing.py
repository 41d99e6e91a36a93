"""Ends fetch sessions. A broker has room for 1,000, and a closed connection frees none."""

import asyncio
import contextlib
from collections.abc import Iterable
from typing import Final

from connectors.kafka.connections import FAILURES, Address, Connections, Lane, gather_or_cancel
from connectors.kafka.consumer.fetch_session import FetchSession
from connectors.kafka.protocol.fetch import Fetch
from schemas.errors import DwcpError

CLOSE_S: Final = 1.0  # a silent broker must not hold up a stop


async def close_sessions(
    connections: Connections, sessions: Iterable[tuple[Address, FetchSession]]
) -> None:
    """Try once for each; a full broker evicts what has been unused for two minutes."""

    async def close(address: Address, request: Fetch) -> None:
        with contextlib.suppress(DwcpError, *FAILURES):
            async with asyncio.timeout(CLOSE_S):
                # The session's own connection closed when its fetch was cancelled.
                await connections.send(address, request, Lane.QUICK)

    requests = [(address, session.closing_request()) for address, session in sessions]
    await gather_or_cancel(close(address, request) for address, request in requests if request)
