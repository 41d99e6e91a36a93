"""The module that moves disk images and guests to other regions."""

from collections.abc import Iterator
from contextlib import AsyncExitStack
from functools import partial

from dwcp.node.module import Json, Module, Node, Server
from streams.monitoring.problems import Problem
from streams.move.monitoring import move_problems
from streams.move.mover import Mover
from streams.web.moves import add_routes
from streams.web.region_moves import RegionMoves
from streams.worker.app import departed


class MoveModule(Module):
    """Its `mover` travels on the node's links."""

    def __init__(self, node: Node) -> None:
        self.mover = Mover(node.config.move.folder, node.peers.known)

    async def start(self, stack: AsyncExitStack) -> None:
        """Resume the moves that were in flight."""
        stack.push_async_callback(self.mover.close)
        self.mover.resume()

    def status(self) -> Json:
        """See `Module`."""
        return {"moves": self.mover.summary()}

    def problems(self) -> Iterator[Problem]:
        """See `Module`."""
        return move_problems(self.mover.statuses())

    def routes(self, server: Server) -> None:
        """See `Module`."""
        region = RegionMoves(
            self.mover, server.neighbours, server.forwarder, partial(departed, server.app)
        )
        add_routes(server.web, self.mover, region)
