"""The end of a session that takes a peer's log in."""

from collections.abc import Iterable, Mapping, Sequence
from types import MappingProxyType
from typing import Final, NoReturn

from schemas.errors import CreditExceededError, PeerRefusedError
from schemas.levels import OWN_LEVEL
from schemas.registry import Record
from transport.amst.decoder import Payload
from transport.amst.reassembly import FlowLimits, FlowReport
from transport.amst.window import MIRROR_WINDOW_BYTES_MAX
from transport.frame import Frame, FrameType
from transport.hde.flow import Find, FlowDecoder
from transport.hde.keyed import KeyedDecoder
from transport.hde.unit import FLAG_KEY, Encoding, read_unit_header, unit_bytes_max
from transport.messages import KEYED_DELTAS, LONG_SCHEMAS, positions, ranges, session_capabilities
from transport.session.control import (
    BASELINE_FLOW,
    BASELINE_UNIT_BYTES_MAX,
    BASELINE_WINDOW_BYTES,
    BUCKET_FLOW,
    BUCKET_UNIT_BYTES_MAX,
    MIRROR_FLOWS,
    MIRROR_UNIT_BYTES_MAX,
    MOVE_FLOW,
    MOVE_UNIT_BYTES_MAX,
    MOVE_WINDOW_BYTES,
    STATE_FLOW,
    ControlConnection,
)
from transport.session.events import (
    CertifiedPeer,
    Event,
    HelloReceived,
    Identity,
    LinkSettings,
    TakesCalls,
    Unit,
    Urgent,
    WelcomeRefused,
)
from transport.session.handshake import broken_rule, read_kafka_id, with_kafka_id
from transport.session.nodes import NODES_MAX, NamedNode, node_records

CREDIT_ROUND_TRIPS: Final = 4  # until an ACK, with queues, loss and the append
_CODE_CHARS_MAX: Final = 64
_TEXT_CHARS_MAX: Final = 1_000
PROMPT_REPORT_BYTES: Final = 16_384  # a report in a TLS record of its own adds 0.2 % to these


class InboundSession(ControlConnection):
    """The end that takes a peer's log in.

    Args:
        identity: Who we are.
        settings: Limits and timers.
        token: 16 unguessable bytes for data connections.
        now_ns: Monotonic time.
        certified: Whom the peer's certificate names, on an encrypted link.

    Attributes:
        partitions: What both nodes hold; known after HELLO, as are `peer_region` and `peer_node`.
    """

    long_schemas = MappingProxyType(LONG_SCHEMAS)

    def __init__(
        self,
        identity: Identity,
        settings: LinkSettings,
        token: bytes,
        now_ns: int,
        certified: CertifiedPeer | None = None,
    ) -> None:
        super().__init__(identity, settings, now_ns, is_encrypted=certified is not None)
        self._certified = certified
        self.peer_region = ""
        self.peer_node = ""
        self.partitions: frozenset[int] = frozenset()
        self.token = token
        self.encoded_bytes = 0
        self._has_hello = False
        self._named: tuple[NamedNode, ...] = ()
        self._sequence = 0
        self._received_bytes = 0
        self._credit_bytes = settings.credit_bytes
        self._window_bytes = settings.credit_bytes
        self._stored_bytes, self._stored_since_ns = 0, now_ns
        self._dead_epoch: int | None = None
        self._is_hurried = False
        self._waiting_reports: dict[int, FlowReport] = {}
        self._unreported_bytes = 0
        self._flow = FlowDecoder(settings.unit_bytes_max, settings.flow)

    def receive_control(self, data: bytes, now_ns: int, wall_ms: int) -> list[Event]:
        """Take bytes of the control connection.

        Raises:
            ProtocolError: The peer broke the protocol.
            PeerRefusedError: We do not want this peer; the refusal is queued.
        """
        events: list[Event] = []
        for frame in self._control_frames(data, now_ns):
            if frame.type is FrameType.HELLO and not self._has_hello:
                self._has_hello = True
                events.append(self._on_hello(self._read(frame)))
            elif frame.type is FrameType.RECEIVED and self.is_established:  # see `hurry_reports`
                self._is_hurried = True
                self.send_reports()
            else:
                events.append(self._step(frame, now_ns, wall_ms))
        self._grow_credit(now_ns)
        return events

    def use_held(self, find: Find) -> None:
        """Let flows begin with baselines that are held here, by name."""
        self._flow = FlowDecoder(self.settings.unit_bytes_max, self.settings.flow, find)

    def use_cache(self, cache: KeyedDecoder) -> None:
        """Decode with a cache that outlives the session; before `welcome`, if `keeps_cache`."""
        cache.open(self.token)
        self._flow.keyed = cache

    def welcome(self, cursors: Mapping[int, int]) -> None:
        """Let the peer in; `cursors` say from where its log is wanted."""
        assert cursors.keys() <= self.partitions, "cursors of partitions that are not shared"
        record = {
            "protocol": self.level,
            "region": self.identity.region,
            "node": self.identity.node,
            "config_hash": self.identity.config_hash,
            "session_token": self.token,
            "cursors": positions(cursors),
            "credit_bytes": self._credit_bytes,
            "log_id": self.identity.log_id,
            "capabilities": with_kafka_id(self.identity.capabilities, self.identity),
            "node_id": self.identity.node_id,
        }
        self._send(FrameType.WELCOME, record)
        self.is_established = True
        if KEYED_DELTAS in self.capabilities:
            self._send_ack(0, {})

    def name_nodes(self, nodes: tuple[NamedNode, ...]) -> None:
        """Tell the peer which nodes our region has, unless it knows."""
        if nodes != self._named:
            self._named = nodes
            self._send(FrameType.NODES, {"nodes": node_records(nodes[:NODES_MAX])})

    def ask_to_dial(self) -> None:
        """Ask the peer for one more connection, once it has said `TakesCalls`."""
        assert self.allows_calls, "the peer takes no calls"
        self._queue_message(Frame(FrameType.CALL, b""))

    def end_flow(self) -> None:
        """Free what the state flow remembers, but for `use_cache`; nothing is decoded after."""
        self._flow.close()
        # An ended session lingers in reference cycles, and an unused decoder has no window.
        self._flow = FlowDecoder(self.settings.unit_bytes_max, self.settings.flow)

    def refuse(self, code: str, text: str) -> NoReturn:
        """Queue a refusal, and raise it as `PeerRefusedError`."""
        self._send(FrameType.REFUSAL, {"code": code, "text": text})
        raise PeerRefusedError(code, text)

    def take_unit(self, payload: Payload) -> Unit:
        """Check a unit of the state flow that is whole and in its turn.

        Raises:
            CreditExceededError: It is more than was granted, or than encoding can have made.
        """
        payload = bytes(payload)
        header = read_unit_header(payload)
        self._sequence += 1
        self.encoded_bytes += len(payload)
        if len(payload) > unit_bytes_max(header.raw_bytes):
            raise CreditExceededError(
                f"unit {self._sequence} has {len(payload):,} bytes for {header.raw_bytes:,} raw"
            )
        if self._received_bytes >= self._credit_bytes:
            raise CreditExceededError(
                f"unit {self._sequence} came when all {self._credit_bytes:,} bytes were spent"
            )
        self._received_bytes += header.raw_bytes
        is_sweep = header.codec == Encoding.SWEEP
        return Unit(self._sequence, payload, header.raw_bytes, header.epoch, is_sweep)

    @property
    def has_waiting_reports(self) -> bool:
        """Tell whether `send_reports` has to be called, unless another message is sent soon."""
        return bool(self._waiting_reports)

    def control_to_send(self) -> bytes:
        """See `ControlConnection`; reports that wait go along with any other message."""
        if self._out:
            self.send_reports()
        return super().control_to_send()

    def report(self, reports: Iterable[FlowReport], size_bytes: int = 0) -> None:
        """Say what was received and need not be sent again; for few bytes, that can wait.

        Args:
            reports: Of the flows that changed.
            size_bytes: What data streams brought since the last call.
        """
        self._waiting_reports.update((report.flow, report) for report in reports)
        self._unreported_bytes += size_bytes
        if self._unreported_bytes >= PROMPT_REPORT_BYTES or self._is_hurried:
            self.send_reports()

    def send_reports(self) -> None:
        """Queue the reports that wait."""
        flows = [
            {"flow": report.flow, "before": report.before, "ranges": ranges(report.ranges)}
            for report in self._waiting_reports.values()
        ]
        self._waiting_reports.clear()
        self._unreported_bytes = 0
        if flows:
            self._send(FrameType.RECEIVED, {"flows": flows})

    def answer_move(self, record: Record) -> None:
        """Say something about an image that is on its way in: a `MoveAnswer`."""
        self._send(FrameType.MOVE, record)

    def decode(self, unit: Unit) -> bytes | None:
        """Give a unit's raw bytes back; None for a sweep, or when its epoch was refused before.

        A dropped unit is acknowledged like any other, with the cursors as they are: so its bytes
        are granted anew.

        Raises:
            BadUnitError: It cannot be decoded: answer with `refuse_epoch`.
        """
        header = read_unit_header(unit.payload)
        if header.epoch == self._dead_epoch:
            if not header.flags & FLAG_KEY:
                return None
            # A refused unit may have lied about its epoch: this is the sender's new one.
            self._dead_epoch = None
        raw = self._flow.decode(unit.payload)
        return None if unit.is_sweep else raw

    def acknowledge(self, units: Sequence[Unit], cursors: Mapping[int, int]) -> None:
        """Say that units, one or more, are durable up to `cursors`; grant their bytes anew."""
        self._credit_bytes += sum(unit.raw_bytes for unit in units)
        self._send_ack(units[-1].sequence, cursors)

    def _grow_credit(self, now_ns: int) -> None:
        """Follow the rate at which units are stored, so that a slow Kafka earns no more credit."""
        rtt_ms, elapsed_ms = self.delays.least_rtt_ms, (now_ns - self._stored_since_ns) / 1e6
        if elapsed_ms < max(rtt_ms, self.settings.heartbeat_ms):
            return
        stored_bytes = self._credit_bytes - self._window_bytes
        path_bytes = int((stored_bytes - self._stored_bytes) * rtt_ms / elapsed_ms)
        wanted_bytes = min(CREDIT_ROUND_TRIPS * path_bytes, self.settings.credit_bytes_max)
        self._window_bytes = max(self._window_bytes, wanted_bytes)
        self._credit_bytes = stored_bytes + self._window_bytes
        self._stored_bytes, self._stored_since_ns = stored_bytes, now_ns

    def _send_ack(self, sequence: int, cursors: Mapping[int, int]) -> None:
        cache_id, cache_steps = self._flow.keyed.position or (0, 0)
        record = {
            "sequence": sequence,
            "cursors": positions(cursors),
            "credit_bytes": self._credit_bytes,
            "cache_bytes": self._flow.grant() if KEYED_DELTAS in self.capabilities else 0,
            "cache_id": cache_id,
            "cache_steps": cache_steps,
        }
        self._send(FrameType.ACK, record)

    def refuse_epoch(self, unit: Unit, reason: str, cursors: Mapping[int, int]) -> None:
        """Ask to begin again from `cursors`; units of this epoch still under way are dropped."""
        self._dead_epoch = unit.epoch
        self._flow.keyed.forget()  # the NACK may get lost, and the next session must not resume
        self._credit_bytes += unit.raw_bytes
        record = {
            "epoch": self._dead_epoch,
            "reason": reason,
            "cursors": positions(cursors),
            "credit_bytes": self._credit_bytes,
        }
        self._send(FrameType.NACK, record)

    def _on_hello(self, record: Record) -> HelloReceived:
        self.peer_region, self.peer_node = record["region"], record["node"]
        broken = broken_rule(self.identity, record, self._certified)
        if broken is not None:
            self.refuse(*broken)
        self.level = min(OWN_LEVEL, record["protocol_max"])
        self.capabilities = session_capabilities(
            self.identity.capabilities, record["capabilities"], self.level
        )
        self.peer_kafka_id = read_kafka_id(record)
        self.partitions = self.identity.held & frozenset(record["partitions"])
        differs = record["config_hash"] != self.identity.config_hash
        return HelloReceived(
            self.peer_region, self.peer_node, self.partitions, differs, record["log_id"]
        )

    def _step(self, frame: Frame, now_ns: int, wall_ms: int) -> Event:
        if frame.type is FrameType.UNIT and self.is_established:
            return Urgent(frame.header(), frame.payload)
        if frame.type is FrameType.NODE and self.allows_calls:
            return TakesCalls(self._read(frame)["node_id"][:_CODE_CHARS_MAX])
        if frame.type is FrameType.REFUSAL and self.allows_calls:
            record = self._read(frame)
            code, text = record["code"], record["text"]
            return WelcomeRefused(code[:_CODE_CHARS_MAX], text[:_TEXT_CHARS_MAX])
        return self._common(frame, now_ns, wall_ms)


def flow_limits(settings: LinkSettings) -> dict[int, FlowLimits]:
    """Return what the flows of units may need at the receiver; the sender keeps to it."""
    largest = unit_bytes_max(settings.unit_bytes_max)
    mirror_flows = MIRROR_FLOWS.values()
    return {
        STATE_FLOW: FlowLimits(
            max(settings.credit_bytes, settings.credit_bytes_max) + largest, largest
        ),
        BASELINE_FLOW: FlowLimits(BASELINE_WINDOW_BYTES, BASELINE_UNIT_BYTES_MAX),
        MOVE_FLOW: FlowLimits(MOVE_WINDOW_BYTES, MOVE_UNIT_BYTES_MAX),
        BUCKET_FLOW: FlowLimits(BUCKET_UNIT_BYTES_MAX, BUCKET_UNIT_BYTES_MAX),
        **{
            flow: FlowLimits(MIRROR_WINDOW_BYTES_MAX, MIRROR_UNIT_BYTES_MAX)
            for flow in mirror_flows
        },
    }
