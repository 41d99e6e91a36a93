"""Carries comparisons of state over a link."""

import asyncio
from functools import partial

from schemas.registry import Record
from streams.links.channel import Channel, InboundPort, OutboundPort
from streams.state.repair.verifier import Asking, Verifier
from transport.frame import FrameType


class VerifyClient(Channel):
    """Asks a peer's node about the partitions that both hold."""

    frames = (FrameType.VERIFY,)

    def __init__(self, verifier: Verifier, port: InboundPort) -> None:
        self._verifier = verifier
        self._port = port
        self._asking: Asking | None = None

    async def run(self) -> None:
        """See `Channel`."""
        await self._verifier.ask(self._port.session, self._port.flush, self._attach)

    def on_message(self, _kind: FrameType, record: Record) -> None:
        """See `Channel`."""
        if self._asking is not None:
            self._asking.on_answer(record)

    def _attach(self, asking: Asking) -> None:
        self._asking = asking


class VerifyServer(Channel):
    """Answers a `VerifyClient`."""

    frames = (FrameType.VERIFY,)

    def __init__(self, verifier: Verifier, port: OutboundPort) -> None:
        self._verifier = verifier
        self._port = port
        self._requests: asyncio.Queue[Record] = asyncio.Queue()

    async def run(self) -> None:
        """See `Channel`."""
        answer = partial(self._port.send, FrameType.VERIFY)
        await self._verifier.serve(
            self._port.peer, self._port.session.level, self._requests, answer
        )

    def on_message(self, _kind: FrameType, record: Record) -> None:
        """See `Channel`."""
        self._requests.put_nowait(record)
