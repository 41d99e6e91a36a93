"""The module that announces a node's restrictions, and reports those of its region's nodes."""

import asyncio
import json
from collections.abc import Iterator
from contextlib import AsyncExitStack
from functools import partial
from http import HTTPStatus
from typing import Final

from connectors.retries import Retries
from connectors.supervisor import supervised
from connectors.timing import Wakeup
from dwcp.config.loading import validate
from dwcp.config.region import RegionConfig
from dwcp.node.health.restrictions import binding_problems, older_node_problems
from dwcp.node.module import Module, Node, Server
from schemas.errors import DwcpError
from streams.monitoring.problems import Problem
from streams.ownership.assignment import Member, Owner
from streams.security.announcements import is_older, role_of
from streams.security.gate import Restrictions
from streams.web import restrictions
from streams.web.api.node import CONFIG
from streams.web.server.forwarding import Forwarder
from streams.worker.app import members

ASK_S: Final = 15.0  # between questions to older nodes
ANSWER_S: Final = 5.0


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
        self._older_files: dict[Owner, Restrictions | None] = {}
        self._rebalanced = Wakeup()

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
            self._rebalanced.set()

        server.app.on_partitions_assigned.connect(on_assigned)
        server.app.task(supervised(self._restrictions.run))
        restrictions.add_routes(server.web, self._region, self._restrictions)
        if self._is_reporting:
            server.app.task(supervised(partial(self._follow_older_nodes, server.forwarder)))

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
            yield from older_node_problems(self._older_files, region.residency.restrictions)

    async def _follow_older_nodes(self, forwarder: Forwarder) -> None:
        async def ask() -> None:
            older = [
                Owner(one.node, one.url) for one in self._restrictions.members if is_older(one)
            ]
            files = await asyncio.gather(*(_file_of(forwarder, owner) for owner in older))
            self._older_files = dict(zip(older, files, strict=True))

        retries = Retries("residency.older_nodes_unasked", on=Exception)
        await retries.repeat(ask, ASK_S, sleep=self._rebalanced.sleep)


async def _file_of(forwarder: Forwarder, owner: Owner) -> Restrictions | None:
    """Return the restrictions that a node runs with; None if it does not tell."""
    try:
        async with asyncio.timeout(ANSWER_S):
            status, body = await forwarder.ask(owner.url + CONFIG.path)
        config = (
            validate(RegionConfig, json.loads(body)).config if status == HTTPStatus.OK else None
        )
    except (DwcpError, TimeoutError, ValueError):
        return None
    return config.restrictions if isinstance(config, RegionConfig) else None
