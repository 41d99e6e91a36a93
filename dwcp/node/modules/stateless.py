"""Stands in for state and links on a node that only mirrors."""

import asyncio
from collections.abc import Awaitable, Callable
from contextlib import AsyncExitStack
from functools import partial
from typing import Any

from connectors.supervisor import supervised
from dwcp.node.module import Json, Module, Node, Server
from dwcp.node.preparation import prepare_topics
from streams import topics
from streams.links.io.queries import Queries
from streams.mirror.mirror import Mirror
from streams.service_logs.io.service import ServiceLogs
from streams.web import keys, remains
from streams.web.api.state_writes import WRITE_ENTITIES
from streams.web.modules import add_stateless_routes
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind
from streams.web.service_logs import ServiceLogRoutes
from streams.worker.app import subscribe_without_reading


class StatelessModule(Module):
    """Keeps the node in its consumer group, and the released routes answering."""

    def __init__(self, node: Node, mirror: Mirror) -> None:
        self._node = node
        self._mirror = mirror
        self._write_state: Callable[[Any], Awaitable[object]] | None = None
        self._starting = asyncio.Lock()
        self._late_stack = AsyncExitStack()

    async def start(self, stack: AsyncExitStack) -> None:
        """See `Module`."""
        await stack.enter_async_context(self._late_stack)

    def routes(self, server: Server) -> None:
        """See `Module`."""
        node = self._node
        subscribe_without_reading(server.app, topics.MIRROR)
        bind(server.web, WRITE_ENTITIES, partial(self._post_state, server))
        logs = ServiceLogs(self._mirror, None, Queries(node.membership.lease))
        ServiceLogRoutes(logs).add_to(server.web)
        server.app.task(supervised(logs.run))
        add_stateless_routes(server.web, node.config.region, server.status)
        keys.add_routes(server.web, None, node.log)
        remains.add_routes(server.web, self._search, list)

    async def _post_state(self, server: Server, call: Call[Any, Any, Any]) -> object:
        """Any node takes changes for its region. The first one loads and creates what they need."""
        from dwcp.node.modules.state import StateModule  # noqa: PLC0415
        from streams.web.state.writing import StateWriter  # noqa: PLC0415

        async with self._starting:
            if self._write_state is None:
                node, state = self._node, StateModule(self._node)
                await prepare_topics(node.config, node.log, {*state.topics, topics.MIRROR})
                await state.start(self._late_stack)
                writer = StateWriter(state.partitions, state.producer, server.forwarder)
                self._write_state = writer.post
        return await self._write_state(call)

    async def _search(self, subject: str, regions: list[str], search_s: float) -> Json:
        """Mirror topics may hold data of an erased subject, too."""
        # Only now, because the search brings the formats of state with it.
        from streams.clear_text.io.search import RemainsSearch  # noqa: PLC0415

        node, mirror = self._node, self._mirror
        search = RemainsSearch(node.config.region, node.log, mirror, Queries(node.membership.lease))
        return await search.search(subject, regions, search_s)
