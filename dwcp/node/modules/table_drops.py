"""The module that drops tables, together with the other regions."""

from connectors.supervisor import supervised
from dwcp.node.module import Module, Node, Server
from dwcp.node.modules.services import ServicesModule
from streams.erasure.io.regions import Regions
from streams.state.gossip.exchange import Exchange
from streams.state.tables.io.tables import Tables
from streams.web.table_drops import add_routes


class TableDropsModule(Module):
    """The module of drops. It follows the links and services, whose routes and queries it needs."""

    health_name = "state"

    def __init__(
        self, node: Node, tables: Tables, exchange: Exchange, services: ServicesModule
    ) -> None:
        self._node = node
        self._tables = tables
        self._exchange = exchange
        self._services = services

    def routes(self, server: Server) -> None:
        """See `Module`."""
        regions = Regions(self._node.membership, self._exchange.router)
        queries = self._services.queries
        clearing = add_routes(server.web, self._tables, regions, queries, server.forwarder)
        server.app.task(supervised(clearing.run))
