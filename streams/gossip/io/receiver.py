"""The channel that appends the state changes of one session to our replica topic.

A unit is acknowledged when our Kafka has it. Offsets come from the replica topic itself, so a
crash between append and acknowledgement applies nothing twice.
"""

import asyncio
from collections.abc import Mapping
from functools import partial

from schemas.registry import Record
from streams.gossip.io.exchange import Exchange
from streams.gossip.io.relay import RelayTarget
from streams.gossip.io.replica_writer import ReplicaWriter
from streams.links.channel import Channel, InboundPort
from streams.state.io.transfer import StateTaker
from transport.frame import FrameType
from transport.session.control import BUCKET_FLOW, STATE_FLOW
from transport.session.events import Event, HeartbeatReceived


class StateReceiver(Channel):
    """Receives state from one node of a peer."""

    frames = (FrameType.RELAY,)
    flows = (STATE_FLOW, BUCKET_FLOW)

    def __init__(self, exchange: Exchange, port: InboundPort) -> None:
        self._exchange = exchange
        self._port = port
        self._is_open = False
        self._writer = ReplicaWriter(port.session, exchange.replica, port.flush)
        self._taker = StateTaker(exchange.transfers, self._ask_bucket)
        self._taker.peer = port.peer
        self._relay = RelayTarget(exchange, exchange.replica, partial(port.send, FrameType.RELAY))

    async def admit(self, log_id: str) -> None:
        """Refuse a peer whose log is not the one that our offsets refer to."""
        await self._exchange.replica.note_origin(self._port.peer, log_id)

    async def open(self) -> Mapping[int, int]:
        """Return the offsets from which we want the peer's log."""
        port = self._port
        self._is_open = True
        self._exchange.linked.append(port.peer)
        await self._exchange.end_copies(port.peer)
        offsets = self._exchange.replica.cursors(port.peer)
        cursors = {p: offset for p, offset in offsets.items() if p in port.partitions}
        self._writer.status = port.status
        self._writer.cursors = port.status.cursors = cursors
        return cursors

    async def run(self) -> None:
        """Append until cancelled; units that have arrived by then are still appended."""
        writing = asyncio.ensure_future(self._writer.run())
        helpers = [asyncio.ensure_future(self._taker.run())]
        if self._port.peer in self._exchange.settings.relays:
            relaying = self._relay.run(self._port.peer, self._port.partitions)
            helpers.append(asyncio.ensure_future(relaying))
        try:
            done, _ = await asyncio.wait((writing, *helpers), return_when=asyncio.FIRST_EXCEPTION)
            for task in done:
                task.result()
        finally:
            for helper in helpers:
                helper.cancel()
            self._writer.end()
            await asyncio.shield(asyncio.gather(writing, *helpers, return_exceptions=True))

    def on_unit(self, flow: int, payload: bytes) -> None:
        """See `Channel`."""
        if flow == STATE_FLOW:
            self._writer.put(self._port.session.take_unit(payload))
        else:
            self._taker.on_unit(payload)

    def on_message(self, _kind: FrameType, record: Record) -> None:
        """See `Channel`."""
        self._relay.on_answer(record)

    def on_event(self, event: Event) -> None:
        """See `Channel`."""
        if isinstance(event, HeartbeatReceived) and event.digest is not None:
            self._exchange.on_digest(self._port.peer, event.digest)

    def digest(self) -> Record:
        """See `Channel`."""
        return self._exchange.digest()

    def close(self) -> None:
        """See `Channel`."""
        if self._is_open:
            self._exchange.linked.remove(self._port.peer)
        self._taker.close()

    def _ask_bucket(self, partition: int, bucket: int) -> None:
        self._port.session.want_bucket(partition, bucket)
        self._port.flush()
