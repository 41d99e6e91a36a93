"""Queries to any region, each through a tunnel: it needs neither a direct link nor the mirror."""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Final

from schemas.errors import DwcpError
from streams.links.io.queries import (
    TIMEOUT_S,
    Json,
    Queries,
    QueryClient,
    QueryError,
    QueryServer,
)
from streams.links.io.tunnels import Tunnel, Tunnels
from streams.links.query_kind import QueryKind
from streams.security.io.lease import Lease

SERVICE: Final = "query"


class RegionQueries(Queries):
    """Asks other regions, and answers them from `handlers`."""

    def __init__(self, tunnels: Tunnels, lease: Lease) -> None:
        super().__init__(lease)
        self._tunnels = tunnels
        tunnels.services[SERVICE] = self._serve

    async def ask(
        self, region: str, kind: QueryKind, arguments: Json, timeout_s: float = TIMEOUT_S
    ) -> Json:
        """Ask one node of a region; raises QueryError."""
        try:
            with contextlib.closing(self._tunnels.open(region, SERVICE)) as tunnel:
                client = QueryClient(region, tunnel.send)
                async with asyncio.TaskGroup() as tasks:
                    tasks.create_task(_receive(tunnel, client.on_reply))
                    reply = await client.ask(kind, arguments, timeout_s)
        except* DwcpError as group:
            raise QueryError(str(group.exceptions[0])) from None
        return reply

    async def _serve(self, tunnel: Tunnel) -> None:
        """Answer until the caller closes the tunnel, which also cancels its query."""
        server = QueryServer(tunnel.path[0], self.answer, tunnel.send, lease=self.lease)
        async with asyncio.TaskGroup() as tasks:
            tasks.create_task(server.run())
            while True:
                await _receive(tunnel, server.on_query)


async def _receive(tunnel: Tunnel, take: Callable[[bytes], None]) -> None:
    take(await tunnel.receive())
