"""The channel that appends the state changes of one session to our replica topic."""

import asyncio
import time
from collections.abc import Awaitable, Mapping
from functools import partial

from schemas.registry import Record
from streams.links.channel import Channel, InboundPort
from streams.links.io.tunnels import TunnelTable
from streams.state.crdt.store import Digest
from streams.state.gossip.exchange import Exchange
from streams.state.gossip.forks import ForkCheck
from streams.state.gossip.receiving.replica_writer import ReplicaWriter
from streams.state.gossip.receiving.subscriber import Subscriber
from streams.state.repair.parcels import Order, encode_message
from streams.state.repair.refiller import Refiller
from streams.state.repair.taker import StateTaker
from transport.frame import FrameType
from transport.hde.kept import PeerNode
from transport.hde.keyed import KeyedDecoder
from transport.session.control import BUCKET_FLOW, STATE_FLOW
from transport.session.events import Event, HeartbeatReceived


class StateReceiver(Channel):
    """Receives state from one node of a peer."""

    frames = (FrameType.GOSSIP,)
    flows = (STATE_FLOW, BUCKET_FLOW)

    def __init__(self, exchange: Exchange, port: InboundPort) -> None:
        self._exchange = exchange
        self._membership = exchange.membership
        self._port = port
        self._is_open = False
        self._subscriber = Subscriber(exchange, port)
        self._forks = ForkCheck(exchange, exchange.log, port)
        self._tunnels = TunnelTable(port)
        self._writer = ReplicaWriter(port.session, exchange.partitions, port.flush)
        self._writer.on_range = self._subscriber.on_range
        self._writer.on_forwarded = self._subscriber.on_forwarded
        self._writer.on_rewound = self._subscriber.on_rewound
        self._taker = StateTaker(exchange.transfers, port.peer, self._ask_parcel)
        is_forked = partial(exchange.histories.has_other_history, port.peer)
        self._refiller = Refiller(
            exchange.leftovers.open_gaps, port.peer, port.partitions, self._ask_parcel, is_forked
        )
        self._taker.on_refill = self._refiller.on_delivery

    async def admit(self, log_id: str) -> None:
        """Refuse a peer whose log is not the one that our offsets refer to."""
        await self._exchange.histories.note_origin(self._port.peer, log_id)
        self._membership.note_answer(self._port.peer, self._port.session.level)

    async def open(self) -> Mapping[int, int]:
        """Return the offsets from which we want the peer's log."""
        port = self._port
        self._is_open = True
        self._membership.callers.append(port.peer)
        self._exchange.router.sources.append(self._subscriber)
        self._membership.tunnels.tables.append(self._tunnels)
        if port.session.keeps_cache:
            self._borrow_cache()
        self._exchange.wake()
        offsets = self._exchange.partitions.cursors(port.peer)
        cursors = {p: offset for p, offset in offsets.items() if p in port.partitions}
        self._writer.status = port.status
        self._writer.cursors = port.status.cursors = cursors
        return cursors

    async def run(self) -> None:
        """Append until cancelled; units that have arrived by then are still appended."""
        writing = asyncio.ensure_future(self._writer.run())
        self._forks.tell()
        self._introduce()
        jobs: list[Awaitable[object]] = [self._taker.run(), self._forks.run(), self._refiller.run()]
        jobs += [self._subscriber.keep_subscribed(), self._subscriber.confirm_entries()]
        helpers = [asyncio.ensure_future(job) for job in jobs]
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
        self._forks.on_message(record)
        self._subscriber.on_message(record)
        for message in record["tunnels"]:
            if tunnel := self._tunnels.on_record(message):
                tunnel.close("only the listener opens tunnels")

    def on_event(self, event: Event) -> None:
        """See `Channel`."""
        if isinstance(event, HeartbeatReceived) and event.digest is not None:
            self._exchange.hear_digest(self._port.peer, event.digest)
            self._subscriber.on_digest(Digest.from_record(event.digest))

    def digest(self) -> Record:
        """See `Channel`."""
        return self._exchange.digest()

    def close(self) -> None:
        """See `Channel`."""
        if self._is_open:
            self._membership.callers.remove(self._port.peer)
            self._exchange.router.sources.remove(self._subscriber)
            self._membership.tunnels.tables.remove(self._tunnels)
            self._exchange.wake()
        self._tunnels.close()
        self._taker.close()

    def _borrow_cache(self) -> None:
        port = self._port
        node = PeerNode(port.peer, port.peer_node)
        fresh = KeyedDecoder(port.session.settings.flow.memory)
        cache = self._exchange.decoders.lend(node, port.partitions, fresh, time.monotonic())
        port.session.use_cache(cache)

    def _introduce(self) -> None:
        """Send our directory entry: a new region needs it even if we do not dial that one yet."""
        own = self._membership.directory.updates.get(self._exchange.region)
        if own and self._port.partitions:
            self._port.send(FrameType.GOSSIP, {"entries": [own._asdict()]})

    def _ask_parcel(self, order: Order) -> None:
        self._port.send(FrameType.GOSSIP, {"orders": [encode_message(order)]})
