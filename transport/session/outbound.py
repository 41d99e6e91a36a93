"""The end of a session that ships its log."""

from collections.abc import Container
from types import MappingProxyType
from typing import Final

from schemas.errors import PeerRefusedError, UnexpectedMessageError
from schemas.levels import LOWEST_LEVEL, OWN_LEVEL
from schemas.registry import Record
from transport.amst.reassembly import FlowReport
from transport.frame import Frame, FrameType, encode_frame
from transport.hde.controller import Mode
from transport.hde.flow import FlowEncoder
from transport.hde.keyed import CachePosition, KeyedEncoder
from transport.hde.unit import compact_unit, read_unit_header
from transport.messages import (
    KEYED_DELTAS,
    LONG_SCHEMAS,
    message_frame,
    read_positions,
    read_ranges,
    session_capabilities,
)
from transport.session.control import ControlConnection
from transport.session.events import (
    Acked,
    Called,
    Established,
    Event,
    Identity,
    LinkSettings,
    MoveAnswered,
    NodesNamed,
    Reported,
    Rewound,
)
from transport.session.handshake import (
    OUTDATED,
    is_outdated,
    outdated_text,
    read_kafka_id,
    with_kafka_id,
)
from transport.session.nodes import read_nodes

_STATELESS: Final = (FrameType.RECEIVED, FrameType.NODES)


class OutboundSession(ControlConnection):
    """The end that ships its log.

    Args:
        identity: Who we are.
        target_region: Whom we mean to reach.
        settings: Limits and timers.
        now_ns: Monotonic time.
        is_encrypted: Whether the link has TLS.

    Attributes:
        token: What data connections attach with, once established.
        raw_bytes: Raw bytes of all units so far.
        encoded_bytes: The same after encoding.
    """

    long_schemas = MappingProxyType({kind: names[::-1] for kind, names in LONG_SCHEMAS.items()})

    def __init__(
        self,
        identity: Identity,
        target_region: str,
        settings: LinkSettings,
        now_ns: int,
        *,
        is_encrypted: bool = False,
    ) -> None:
        super().__init__(identity, settings, now_ns, is_encrypted=is_encrypted)
        self.target_region = target_region
        self.token = b""
        self.raw_bytes = 0
        self.encoded_bytes = 0
        self._credit_bytes = 0
        self._encoder = FlowEncoder(settings.flow)
        self._send(
            FrameType.HELLO,
            {
                "protocol_min": LOWEST_LEVEL,
                "protocol_max": OWN_LEVEL,
                "cluster_id": identity.cluster_id,
                "region": identity.region,
                "target_region": target_region,
                "node": identity.node,
                "config_hash": identity.config_hash,
                "capabilities": with_kafka_id(identity.capabilities, identity),
                "key_spaces": sorted(identity.key_spaces),
                "partition_count": identity.partition_count,
                "partitions": sorted(identity.held),
                "log_id": identity.log_id,
            },
        )

    @property
    def has_credit(self) -> bool:
        """Tell whether a unit may be sent now; one unit may reach over the edge."""
        return self.is_established and self.raw_bytes < self._credit_bytes

    @property
    def modes(self) -> list[Mode]:
        """What the state flow may choose from with this peer, cheapest first."""
        flow = self.settings.flow
        return flow.keyed_modes if KEYED_DELTAS in self.capabilities else flow.modes

    def receive_control(self, data: bytes, now_ns: int, wall_ms: int) -> list[Event]:
        """Take bytes of the control connection.

        Raises:
            ProtocolError: The peer broke the protocol.
            PeerRefusedError: The peer does not want us.
        """
        events = [self._step(f, now_ns, wall_ms) for f in self._control_frames(data, now_ns)]
        return [event for event in events if not isinstance(event, Acked) or event.sequence]

    def attach(self, stream: int) -> bytes:
        """Return what a data connection begins with; `check_attached` reads the answer."""
        record = {"session_token": self.token, "stream": stream}
        return encode_frame(message_frame(FrameType.ATTACH, record))

    def offer_calls(self) -> None:
        """Say which node this is, so that a peer which cannot dial it may send CALL."""
        if self.allows_calls and self.identity.node_id:
            ours = self.identity
            self._send(FrameType.NODE, {"region": ours.region, "node_id": ours.node_id})

    def refuse_welcome(self, error: PeerRefusedError) -> None:
        """Say why we do not want the peer. One that cannot dial us has no other way to learn it."""
        if self.allows_calls:
            self._send(FrameType.REFUSAL, {"code": error.reason_code, "text": error.text})

    def hurry_reports(self) -> None:
        """Ask the peer to let no report wait any more: the session is about to end."""
        if self.is_established:
            self._send(FrameType.RECEIVED, {"flows": []})

    def encode_unit(self, raw: bytes, mode: Mode | None = None) -> bytes:
        """Encode the next unit of the state flow; heavy, thread-safe alone.

        Args:
            raw: The unit.
            mode: What the controller chose.

        Raises:
            AssertionError: There is no credit, or the unit is too large: ask before.
        """
        assert self.has_credit, "no credit"
        assert len(raw) <= self.settings.unit_bytes_max, f"a unit of {len(raw):,} bytes"
        return self._spend(self._encoder.encode(raw, mode), len(raw))

    def use_cache(self, cache: KeyedEncoder) -> None:
        """Encode with a cache that outlives the session; before any unit, if `keeps_cache`."""
        cache.open(self.token)
        cache.confirmed = self.cache.confirmed  # the first ACK may have come with WELCOME
        self._encoder.keyed = cache

    @property
    def cache(self) -> KeyedEncoder:
        """What `keyed` remembers."""
        return self._encoder.keyed

    @property
    def can_sweep(self) -> bool:
        """Tell whether the peer reads sweeps, and has said which cache it holds."""
        return self.cache.is_open and self._encoder.granted_bytes is not None

    def encode_sweep(self, unwanted: Container[bytes], mode: Mode) -> bytes | None:
        """As `encode_unit`, for `FlowEncoder.sweep`."""
        assert self.has_credit, "no credit"
        unit = self._encoder.sweep(unwanted, mode)
        return unit and self._spend(unit, read_unit_header(unit).raw_bytes)

    def _spend(self, unit: bytes, raw_bytes: int) -> bytes:
        unit = compact_unit(unit)
        self.raw_bytes += raw_bytes
        self.encoded_bytes += len(unit)
        return unit

    def use_baseline(self, baseline: bytes) -> None:
        """Begin the flow with what the peer holds by name; only before its first unit."""
        assert not self.raw_bytes, "the flow has begun"
        granted_bytes, cache = self._encoder.granted_bytes, self.cache
        self._encoder = FlowEncoder(self.settings.flow, baseline)
        self._encoder.granted_bytes, self._encoder.keyed = granted_bytes, cache

    def begin_epoch(self) -> None:
        """Forget the window; the next unit is a key unit. Not while `encode_unit` runs."""
        self._encoder.reset()

    def end_flow(self) -> None:
        """Free what the state flow remembers, but for `use_cache`; nothing is encoded after."""
        self._encoder.close()
        # An ended session lingers in reference cycles, and an unused encoder has no window.
        self._encoder = FlowEncoder(self.settings.flow)

    def _step(self, frame: Frame, now_ns: int, wall_ms: int) -> Event:
        if frame.type is FrameType.WELCOME and not self.is_established:
            return self._on_welcome(self._read(frame))
        if frame.type is FrameType.REFUSAL:
            record = self._read(frame)
            raise PeerRefusedError(record["code"], record["text"])
        if frame.type is FrameType.ACK and self.is_established:
            record = self._read(frame)
            self._credit_bytes = max(self._credit_bytes, record["credit_bytes"])
            if KEYED_DELTAS in self.capabilities:
                self._encoder.granted_bytes = max(0, record["cache_bytes"])
                position = CachePosition(record["cache_id"], record["cache_steps"])
                self.cache.confirmed = position if position.cache_id else None
            return Acked(record["sequence"], read_positions(record["cursors"]))
        if frame.type is FrameType.NACK and self.is_established:
            record = self._read(frame)
            self._credit_bytes = max(self._credit_bytes, record["credit_bytes"])
            return Rewound(record["reason"], read_positions(record["cursors"]))
        if frame.type is FrameType.MOVE and self.is_established:
            return MoveAnswered(self._read(frame))
        if frame.type in _STATELESS and self.is_established:
            return _read_stateless(frame.type, self._read(frame))
        return self._common(frame, now_ns, wall_ms)

    def _common(self, frame: Frame, now_ns: int, wall_ms: int) -> Event:
        if frame.type is FrameType.CALL and self.allows_calls and not frame.payload:
            return Called()
        return super()._common(frame, now_ns, wall_ms)

    def _on_welcome(self, record: Record) -> Established:
        if record["region"] != self.target_region:
            raise PeerRefusedError(
                "region_target", f"{record['region']!r} answers, not {self.target_region!r}"
            )
        if not LOWEST_LEVEL <= record["protocol"] <= OWN_LEVEL:
            raise UnexpectedMessageError(f"the peer chose protocol {record['protocol']}")
        if is_outdated(record["capabilities"]):
            text = outdated_text(record["node"], record["region"])
            self.say_goodbye(text)  # for its log: only a listener can send a refusal
            raise PeerRefusedError(OUTDATED, text)
        self.level = record["protocol"]
        self.capabilities = session_capabilities(
            self.identity.capabilities, record["capabilities"], self.level
        )
        self.peer_kafka_id = read_kafka_id(record)
        self.is_established = True
        self.token = record["session_token"]
        self._credit_bytes = record["credit_bytes"]
        differs = record["config_hash"] != self.identity.config_hash
        cursors = read_positions(record["cursors"])
        if not cursors.keys() <= self.identity.held:
            raise UnexpectedMessageError(f"the peer wants partitions {sorted(cursors)}: not ours")
        return Established(
            record["region"], record["node"], cursors, differs, record["log_id"], record["node_id"]
        )


def _read_stateless(kind: FrameType, record: Record) -> Event:
    if kind is FrameType.NODES:
        return NodesNamed(read_nodes(record["nodes"]))
    return Reported(
        tuple(
            FlowReport(flow["flow"], flow["before"], read_ranges(flow["ranges"]))
            for flow in record["flows"]
        )
    )
