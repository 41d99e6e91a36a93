"""Carries mirrored topics over a link."""

from functools import partial
from typing import Final

from connectors.throughput import ROUND_BYTES_MIN
from connectors.timing import now_s
from schemas.errors import UnexpectedMessageError
from schemas.registry import Record
from streams.links.channel import Channel, InboundPort, OutboundPort
from streams.mirror.mirror import Mirror
from streams.mirror.protocol.messages import SourceNode
from streams.mirror.source.session import MirrorSource
from streams.mirror.target.upstream import Upstream
from transport.amst.traffic import Traffic
from transport.frame import FrameType
from transport.session.control import MIRROR_FLOWS
from transport.session.events import Event

ARRIVAL_S: Final = 4.0
_TRAFFIC_OF: Final = {flow: traffic for traffic, flow in MIRROR_FLOWS.items()}


class MirrorReceiver(Channel):
    """The target's end: asks for topics and receives their batches."""

    frames = (FrameType.MIRROR,)
    flows = tuple(_TRAFFIC_OF)

    def __init__(self, mirror: Mirror, port: InboundPort) -> None:
        self._mirror = mirror
        self._port = port
        self._upstream: Upstream | None = None
        self._looked: tuple[float, int] | None = None  # when, and at which count of wire bytes

    async def run(self) -> None:
        """See `Channel`."""
        port = self._port
        node = SourceNode(port.peer, port.peer_node, port.session.capabilities)
        await self._mirror.take(node, partial(port.send, FrameType.MIRROR), self._attach)

    def on_message(self, _kind: FrameType, record: Record) -> None:
        """See `Channel`."""
        if self._upstream is not None:
            self._upstream.on_answer(record)
            self._watch_arrival(self._upstream)

    def on_unit(self, flow: int, payload: bytes) -> None:
        """See `Channel`."""
        if self._upstream is None:
            raise UnexpectedMessageError("nobody asked for topics")
        self._upstream.on_unit(_TRAFFIC_OF[flow], payload)
        self._looked = None

    def _watch_arrival(self, upstream: Upstream) -> None:
        """The source learns the rate from commits, so it knows none while one record takes long."""
        time_s = now_s()
        wire_bytes = self._port.status.wire_bytes - self._port.session.received_control_bytes
        looked_s, looked_bytes = self._looked = self._looked or (time_s, wire_bytes)
        if time_s - looked_s >= ARRIVAL_S:
            if wire_bytes - looked_bytes >= ROUND_BYTES_MIN:  # more than other flows' heartbeats
                upstream.arriving.note((wire_bytes - looked_bytes) / (time_s - looked_s), time_s)
            self._looked = (time_s, wire_bytes)

    def _attach(self, upstream: Upstream) -> None:
        self._upstream = upstream


class MirrorSender(Channel):
    """The source's end: answers requests and sends batches."""

    frames = (FrameType.MIRROR,)

    def __init__(self, mirror: Mirror, port: OutboundPort) -> None:
        self._mirror = mirror
        self._port = port
        self._source: MirrorSource | None = None
        self._early_requests: list[Record] = []
        self._bytes_before = port.status.copied_bytes

    async def run(self) -> None:
        """See `Channel`."""
        port = self._port
        link = (partial(port.send, FrameType.MIRROR), self._submit)
        await self._mirror.ship(
            port.peer, link, self._attach, port.session.capabilities, port.status.control
        )

    def on_message(self, _kind: FrameType, record: Record) -> None:
        """See `Channel`."""
        if self._source is None:
            self._early_requests.append(record)
        else:
            self._source.on_request(record)

    def on_event(self, _event: Event) -> None:
        """Keep the link's byte count current."""
        if self._source is not None:
            self._port.status.copied_bytes = self._bytes_before + self._source.shipped_bytes

    def _attach(self, source: MirrorSource) -> None:
        self._source = source
        for request in self._early_requests:
            source.on_request(request)
        self._early_requests.clear()

    def _submit(self, traffic: Traffic, unit: bytes) -> None:
        self._port.submit(MIRROR_FLOWS[traffic], traffic, unit)
