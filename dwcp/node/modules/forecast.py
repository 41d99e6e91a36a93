"""The module that forecasts what links will carry."""

import time

from dwcp.node.link_ends import CapacityForecast, OutgoingLinks
from dwcp.node.module import Module, Node, Server
from streams import topics
from streams.forecast.agent import GuardedForecasts, add_forecasts
from streams.forecast.links import LinkForecasts
from streams.web.api.links import FORECASTS
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind


class ForecastModule(Module):
    """Learns from the samples of the links, which steer by its forecast `for_links`."""

    health_name = "forecast"
    topics = (topics.LINKS, topics.FORECASTS)

    def __init__(self, node: Node, links: OutgoingLinks) -> None:
        config = node.config
        self._node = node
        self._links = links
        self._forecasts = LinkForecasts(
            config.region,
            config.node_name,
            links.by_peer.keys(),
            config.forecast.model,
            lambda: time.time_ns() // 1_000_000,
        )
        self._forecasts.make_expert = config.forecast.lstm()
        self._guarded = GuardedForecasts(self._forecasts)
        self.for_links = CapacityForecast(self._guarded.capacity, self._guarded.measure)

    def rename(self, name: str) -> None:
        """See `Module`."""
        self._forecasts.node = name

    def routes(self, server: Server) -> None:
        """See `Module`."""
        add_forecasts(server.app, self._guarded, self._node.log)
        bind(server.web, FORECASTS, self._show)

    async def _show(self, _: Call) -> object:
        return self._forecasts.to_json(self._links.capacities.known())
