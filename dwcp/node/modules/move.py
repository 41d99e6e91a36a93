"""The module that moves disk images and guests to other regions."""

from collections.abc import Callable, Iterator
from contextlib import AsyncExitStack
from functools import partial

from connectors.retries import Retries
from dwcp.node.module import Json, Module, Node, Server
from dwcp.node.retirements import Retirements
from streams.links.io.capacities import LinkCapacities
from streams.monitoring.problems import Problem
from streams.move.monitoring import move_problems
from streams.move.mover import Mover
from streams.move.status import ENDED
from streams.ownership.assignment import Member, Owner
from streams.web.moves import add_routes
from streams.web.region_moves import RegionMoves
from streams.worker.app import departed, members


class MoveModule(Module):
    """Its `mover` travels on the node's links."""

    def __init__(self, node: Node, capacities: LinkCapacities) -> None:
        self.mover = Mover(node.config.move.folder, node.peers.known, capacities.ask)
        own = Owner(node.config.node_name, node.config.web_url)
        self._retirements = Retirements(node.settings, own)
        self._members: Callable[[], tuple[Member, ...]] = tuple

    async def load(self) -> None:
        """See `Module`."""
        await Retries("moves.retirement_not_withdrawn").until_done(self._retirements.withdraw)

    async def start(self, stack: AsyncExitStack) -> None:
        """Resume the moves that were in flight."""
        stack.push_async_callback(self._stop)
        self.mover.resume()

    def status(self) -> Json:
        """See `Module`."""
        return {"moves": self.mover.summary()}

    def problems(self) -> Iterator[Problem]:
        """See `Module`."""
        return move_problems(self.mover.statuses())

    def routes(self, server: Server) -> None:
        """See `Module`."""

        def missed() -> list[Owner]:
            return [owner for owner in departed(server.app) if owner not in self._retirements]

        self._members = partial(members, server.app)
        region = RegionMoves(self.mover, server.neighbours, server.forwarder, missed)
        add_routes(server.web, self.mover, region)

    async def _stop(self) -> None:
        is_idle = all(
            move.state in ENDED and not move.is_in_doubt for move in self.mover.statuses()
        )
        await self.mover.close()
        if is_idle and len(self._members()) > 1:
            await self._retirements.announce()
