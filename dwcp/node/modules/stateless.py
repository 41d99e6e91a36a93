"""Stands in for state and links on a node that only mirrors."""

from dwcp.node.module import Json, Module, Node, Server
from streams import topics
from streams.app import subscribe_without_reading
from streams.mirror.mirror import Mirror
from streams.mirror.protocol.queries import Queries
from streams.web import keys, remains
from streams.web.modules import add_stateless_routes


class StatelessModule(Module):
    """Keeps the node in its consumer group, and the released routes answering."""

    def __init__(self, node: Node, mirror: Mirror) -> None:
        self._node = node
        self._mirror = mirror

    def routes(self, server: Server) -> None:
        """See `Module`."""
        node = self._node
        subscribe_without_reading(server.app, topics.MIRROR)
        add_stateless_routes(server.web, node.config.region, server.console.status)
        keys.add_routes(server.web, None, node.log, node.config.state.retention_hours)
        remains.add_routes(server.web, self._search, list)

    async def _search(self, subject: str, regions: list[str], search_s: float) -> Json:
        """Mirror topics may hold data of an erased subject, too."""
        # Only now, because the search brings the formats of state with it.
        from streams.clear_text.io.search import RemainsSearch  # noqa: PLC0415

        node, mirror = self._node, self._mirror
        search = RemainsSearch(node.config.region, node.log, mirror, Queries())
        return await search.search(subject, regions, search_s)
