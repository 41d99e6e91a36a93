"""The module that keeps what `dwcp failover` has taken over from other regions."""

from collections.abc import Iterator
from typing import TYPE_CHECKING

from dwcp.node.health.failovers import failover_problem, takeover_of
from dwcp.node.module import Json, Module, Node, Server
from streams.federation.io.failovers import FailoverRecords
from streams.monitoring.outages import Standby
from streams.monitoring.problems import Problem
from streams.web.failovers import FailoverRoutes

if TYPE_CHECKING:
    from streams.erasure.io.ledger import Ledger


class FailoversModule(Module):
    """Every node has it, also one that only mirrors."""

    def __init__(self, node: Node, erasures: "Ledger | None" = None) -> None:
        self._erasures = erasures
        self._node = node
        self._records = FailoverRecords(node.settings)

    def routes(self, server: Server) -> None:
        """See `Module`."""
        node, residency = self._node, self._node.restrictions.residency
        routes = FailoverRoutes(
            node.config.region, node.log, self._records, residency, self._erasures
        )
        routes.add_to(server.web)

    def status(self) -> Json:
        """See `Module`."""
        records = [record.model_dump(mode="json") for record in self._records.all()]
        return {"failovers": records} if records else {}

    def problems(self) -> Iterator[Problem]:
        """See `Module`. Nothing returns to a region that was taken out."""
        config = self._node.config
        homes = {*self._node.peers.linked, *config.mirror.sources}
        for record in self._records.all():
            if record.is_open and record.source in homes:
                yield failover_problem(record, config.region)

    def standby_for(self, region: str) -> Standby:
        """See `Module`."""
        records = (one for one in self._records.all() if one.source == region and one.is_open)
        return next(map(takeover_of, records), Standby())
