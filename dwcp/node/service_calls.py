"""Wires the calls that span regions into a node: service logs, resources and the erasure search."""

from collections.abc import Awaitable, Callable
from dataclasses import dataclass
from typing import Any

from connectors.log import Log
from connectors.producer import StateProducer
from dwcp.config.region import RegionConfig
from dwcp.node.region_queries import RegionQueries
from streams.clear_text.io.search import RemainsSearch
from streams.gossip.io.exchange import Exchange
from streams.mirror.mirror import Mirror
from streams.resources.io.lending import Lending
from streams.service_logs.io.replicator import Replicator
from streams.web import remains, resources
from streams.web.consensus import KeyRoutes
from streams.web.modules import add_off_routes
from streams.web.own_keys import OwnKeys
from streams.web.service_logs import ServiceLogRoutes
from streams.web.state.global_keys import GlobalKeys

Work = Callable[[], Awaitable[None]]


@dataclass(frozen=True, slots=True)
class ServiceCalls:
    """The parts of a node that these calls stand on."""

    config: RegionConfig
    log: Log
    mirror: Mirror
    exchange: Exchange

    def add_to(
        self, server: Any, keys: KeyRoutes, entities: GlobalKeys, producer: StateProducer
    ) -> list[Work]:
        """Add the routes, and return what has to run beside them."""
        region, queries = self.config.region, RegionQueries(self.exchange.tunnels)
        lending = Lending(region, OwnKeys(keys), entities.document, producer, queries)
        resources.add_routes(server, lending, lambda: [region, *self._others()])
        search = RemainsSearch(region, self.log, self.mirror, queries, self.exchange.path_to)
        remains.add_routes(server, search, self._others)
        if not self.config.mirror.enabled:
            add_off_routes(server, "mirror.enabled", "/logs")
            return [lending.run]
        accepts = self.config.consensus.accept_logs
        replicator = Replicator(
            region, self.log, self.mirror, queries, self._others, accepts=accepts
        )
        ServiceLogRoutes(replicator).add_to(server)
        return [lending.run, replicator.run]

    def _others(self) -> list[str]:
        return sorted(
            self.exchange.standings.keys() - {self.config.region, *self.exchange.evicted()}
        )


def add_task(app: Any, work: Work, fail: Callable[[BaseException], None]) -> None:
    """Run `work` while a Faust app does; `fail` is told of bugs."""

    async def task() -> None:
        try:
            await work()
        except Exception as error:
            fail(error)
            raise

    task.__qualname__ = work.__qualname__
    app.task(task)
