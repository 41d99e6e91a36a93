"""The module that forecasts what links will carry."""

import time

from dwcp.node.module import Module, Node, Server
from dwcp.node.modules.links import LinksModule
from streams import topics
from streams.forecast.agent import add_forecasts
from streams.forecast.links import LinkForecasts


class ForecastModule(Module):
    """Learns from the samples of `links`, which steer by its forecasts."""

    topics = (topics.LINKS, topics.FORECASTS)

    def __init__(self, node: Node, links: LinksModule) -> None:
        config = node.config
        self._node = node
        self._links = links
        self._forecasts = LinkForecasts(
            config.region,
            config.node_name,
            links.senders.links.keys(),
            config.forecast.model,
            lambda: time.time_ns() // 1_000_000,
        )
        self._forecasts.make_expert = config.forecast.lstm()
        links.forecast = self._forecasts.capacity
        links.learn = self._forecasts.measure

    def rename(self, name: str) -> None:
        """See `Module`."""
        self._forecasts.node = name

    def routes(self, server: Server) -> None:
        """See `Module`."""
        node = self._node
        add_forecasts(
            server.app, self._forecasts, self._links.capacities.known, node.log, node.fail
        )
