"""What `federation sync` and `state verify` ask of other regions."""

import contextlib
import json
from collections.abc import Mapping
from typing import Any, Final

from schemas.errors import LinkClosedError, MalformedMessageError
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
        self._tunnels = exchange.membership.tunnels
        self._tunnels.services |= {OFFSETS: self._tell_offsets, VERIFY: self._tell_verdict}

    async def offsets(
        self, region: str, partition: int, wanted: Mapping[str, int] | None = None
    ) -> dict[str, int]:
        """Return how far a region has applied each origin; raises `DwcpError` without an answer.

        A region answers at once. If that falls short of `wanted`, it answers again when it gets
        there, or gives up after a while.
        """
        with contextlib.closing(self._tunnels.open(region, OFFSETS, partition)) as tunnel:
            tunnel.send(json.dumps(wanted or {}).encode())
            vector = await tunnel.receive_json(OFFSETS_S)
            if not covers(vector, wanted or {}):
                with contextlib.suppress(LinkClosedError):
                    vector = await tunnel.receive_json(OFFSETS_S)
        return dict(vector)

    async def verify(self, region: str, partition: int) -> dict[str, Any]:
        """Let a region compare its state with the next region on the way to us.

        If every region equals its next one, all are equal.

        Raises:
            DwcpError: No answer came.
        """
        verdict = await self._tunnels.ask(region, VERIFY, partition, VERIFY_S)
        return {**verdict, "peer": region}

    async def _tell_offsets(self, tunnel: Tunnel) -> None:
        def applied() -> dict[str, int]:
            return self.exchange.partitions.get(_partition(tunnel)).state.vector

        told = dict(applied())
        tunnel.send(json.dumps(told).encode())
        wanted = await tunnel.receive_json(OFFSETS_S)
        if not isinstance(wanted, dict) or any(type(end) is not int for end in wanted.values()):
            raise MalformedMessageError(f"{OFFSETS} needs an offset for each region")
        if not covers(told, wanted):
            await self.exchange.view.progress.until(lambda: covers(applied(), wanted), OFFSETS_S)
            tunnel.send(json.dumps(applied()).encode())

    async def _tell_verdict(self, tunnel: Tunnel) -> None:
        verdict = await self._verifier.verify_partition(tunnel.path[-2], _partition(tunnel))
        tunnel.send(json.dumps(verdict).encode())


def covers(vector: Mapping[str, int], wanted: Mapping[str, int]) -> bool:
    """Tell whether a version vector has reached some offsets."""
    return all(vector.get(region, 0) >= offset for region, offset in wanted.items())


def _partition(tunnel: Tunnel) -> int:
    if tunnel.partition is None:
        raise MalformedMessageError(f"{tunnel.service} needs a partition")
    return tunnel.partition
