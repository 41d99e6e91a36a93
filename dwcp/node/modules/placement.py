"""The module that places the tasks of graphs in regions."""

from collections.abc import Iterator

from dwcp.node.module import Module, Node, Server
from dwcp.node.modules.links import LinksModule
from dwcp.node.modules.state import StateModule
from streams import topics
from streams.monitoring.problems import Problem, ProblemKind, Severity
from streams.placement.agent import Placing, add_placement
from streams.placement.placements import Placements
from streams.web.placements import add_routes


class PlacementModule(Module):
    """Of a region's nodes, the one that holds state partition 0 decides."""

    health_name = "placement"
    topics = (topics.TASKS, topics.PLACEMENTS, topics.LINKS, topics.FORECASTS)

    def __init__(self, node: Node, state: StateModule, links: LinksModule) -> None:
        settings = node.config.placement
        self._placing = Placing(
            links.regions,
            node.log,
            state.partitions.context.letters,
            lambda: 0 in state.partitions.announced,
            settings.interval_s,
            settings.rebalance_above,
            links.reporter.unreachable,
            links.capacities.ask,
        )
        self._placements: Placements | None = None

    def routes(self, server: Server) -> None:
        """See `Module`."""
        self._placements = add_placement(server.app, self._placing)
        add_routes(server.web, self._placements, self._placing)

    def problems(self) -> Iterator[Problem]:
        """See `Module`."""
        troubles = {} if self._placements is None else self._placements.troubles
        for graph, trouble in troubles.items():
            cause = f"{graph}: {trouble}"
            yield Problem("placement", ProblemKind.PLACEMENT_FAILED, Severity.DEGRADED, cause)
