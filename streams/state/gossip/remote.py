"""What `federation sync` and `state verify` ask of regions that are not neighbours."""

import json
from typing import Any, Final

from schemas.errors import MalformedMessageError
from streams.links.io.tunnels import Tunnel
from streams.state.gossip.exchange import Exchange
from streams.state.repair.verifier import Verifier

OFFSETS: Final = "state offsets"
VERIFY: Final = "state verify"
OFFSETS_S: Final = 3.0
VERIFY_S: Final = 300.0  # a tunnel closes much sooner if a link on its way fails


class RemoteState:
    """Asks other regions about a partition that this node holds, and answers them."""

    def __init__(self, exchange: Exchange, verifier: Verifier) -> None:
        self.exchange = exchange
        self._verifier = verifier
        exchange.tunnels.services |= {OFFSETS: self._tell_offsets, VERIFY: self._tell_verdict}

    async def offsets(self, region: str, partition: int) -> dict[str, int]:
        """Return how far a region has applied each origin; raises `DwcpError` without an answer."""
        return dict(await self.exchange.tunnels.ask(region, OFFSETS, partition, OFFSETS_S))

    async def verify(self, region: str, partition: int) -> dict[str, Any]:
        """Let a region compare its state with the next region on the way to us.

        If every region equals its next one, all are equal.

        Raises:
            DwcpError: No answer came.
        """
        verdict = await self.exchange.tunnels.ask(region, VERIFY, partition, VERIFY_S)
        return {**verdict, "peer": region}

    async def _tell_offsets(self, tunnel: Tunnel) -> None:
        _, vector = self.exchange.partitions.get(_partition(tunnel)).applied()
        tunnel.send(json.dumps(vector).encode())

    async def _tell_verdict(self, tunnel: Tunnel) -> None:
        verdict = await self._verifier.verify_partition(tunnel.path[-2], _partition(tunnel))
        tunnel.send(json.dumps(verdict).encode())


def _partition(tunnel: Tunnel) -> int:
    if tunnel.partition is None:
        raise MalformedMessageError(f"{tunnel.service} needs a partition")
    return tunnel.partition
