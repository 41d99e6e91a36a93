"""The module that announces a node's restrictions, and reports those of its region's nodes."""

from collections.abc import Iterator
from contextlib import AsyncExitStack

from connectors.supervisor import supervised
from dwcp.node.health.restrictions import binding_problems
from dwcp.node.module import Module, Node, Server
from streams.monitoring.problems import Problem
from streams.ownership.assignment import Member
from streams.security.announcements import role_of
from streams.web import restrictions
from streams.worker.app import members


class RestrictionsModule(Module):
    """It is loaded first, so that all other modules begin with the region's restrictions.

    Args:
        is_reporting: False at a node that only mirrors, and so sends nothing to other regions.
    """

    def __init__(self, node: Node, *, is_reporting: bool) -> None:
        self._region = node.config.region
        self._restrictions = node.restrictions
        self._is_reporting = is_reporting
        self._role = role_of(node.config.restrictions)
        self._levels = node.levels

    async def load(self) -> None:
        """See `Module`."""
        await self._restrictions.announce()

    async def start(self, _stack: AsyncExitStack) -> None:
        """Hold back the node's start, so that it takes no write before its rules hold."""
        await self._restrictions.until_heard()

    def routes(self, server: Server) -> None:
        """See `Module`."""

        async def on_assigned(*_: object, **__: object) -> None:
            self._restrictions.assign(members(server.app))

        server.app.on_partitions_assigned.connect(on_assigned)
        server.app.task(supervised(self._restrictions.run))
        restrictions.add_routes(server.web, self._region, self._restrictions, self._levels)

    def announce(self, member: Member) -> Member:
        """See `Module`."""
        return member._replace(roles=member.roles | {self._role})

    @property
    def is_ready(self) -> bool:
        """See `Module`."""
        return self._restrictions.is_settled

    def problems(self) -> Iterator[Problem]:
        """See `Module`."""
        region = self._restrictions
        if self._is_reporting:
            yield from binding_problems(region.announcements, region.members)
