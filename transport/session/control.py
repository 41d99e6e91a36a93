"""What both ends of a session share: control frames, heartbeats, silence."""

from collections import Counter
from collections.abc import Iterator, Mapping
from types import MappingProxyType
from typing import Final

from schemas.errors import (
    EventError,
    MalformedMessageError,
    PeerSilentError,
    UnexpectedMessageError,
)
from schemas.levels import DIALLING_IN, LOWEST_LEVEL
from schemas.registry import Record, decode_bare, encode_bare
from transport.amst.traffic import Traffic
from transport.compact import CompactFrames, fits_compact
from transport.frame import (
    FLAG_LAST,
    PAYLOAD_BYTES_MAX,
    Frame,
    FrameDecoder,
    FrameType,
    encode_frame,
)
from transport.messages import (
    KEYED_DELTAS,
    deflated,
    inflated,
    message_frame,
    read_message,
)
from transport.session.delays import Delays
from transport.session.differences import Differences
from transport.session.events import (
    Event,
    HeartbeatDue,
    HeartbeatReceived,
    Identity,
    LinkSettings,
    LongMessage,
    MirrorMessage,
    PeerLeft,
    VerifyMessage,
)

MIRROR_FLOWS: Final = {Traffic.CONTROL: 3, Traffic.STATE: 4, Traffic.CATCH_UP: 5, Traffic.BULK: 6}
MIRROR_UNIT_BYTES_MAX: Final = 40 << 20  # the largest batch of a copied topic, and its names
MOVE_FLOW: Final = 7
MOVE_WINDOW_BYTES: Final = 32 << 20  # of images, unreported
MOVE_UNIT_BYTES_MAX: Final = 5 << 20
LONG_MESSAGE_BYTES_MAX: Final = 16 << 20
BUCKET_FLOW: Final = 8
BUCKET_UNIT_BYTES_MAX: Final = 40 << 20  # a larger entity travels in pieces
STATE_FLOW: Final = 1
BASELINE_FLOW: Final = 2
BASELINE_WINDOW_BYTES: Final = 8 << 20
BASELINE_UNIT_BYTES_MAX: Final = 2 << 20
_MS: Final = 1_000_000
_LONG: Final[Mapping[FrameType, type[LongMessage]]] = {
    FrameType.MIRROR: MirrorMessage,
    FrameType.VERIFY: VerifyMessage,
}


class ControlConnection:
    """What both ends have: the control connection's frames, heartbeats and silence.

    Attributes:
        long_schemas: Of messages that may take several frames: the one we send, the one we get.
        long_bytes: Their payloads so far, both ways.
        received_control_bytes: All that has come on the control connection.
        protocol: The highest version that both ends speak; known after the handshake.
        capabilities: What both ends announced; empty before the handshake.
        peer_kafka_id: The peer's `Identity.kafka_id`; empty if it has named none.
        delays: Of the path, by heartbeats.
        echoed_ms: When the newest heartbeat was sent that the peer has answered; 0 before that.
    """

    long_schemas: Mapping[FrameType, tuple[str, str]] = MappingProxyType({})

    def __init__(
        self, identity: Identity, settings: LinkSettings, now_ns: int, *, is_encrypted: bool = False
    ) -> None:
        self.identity = identity
        self.settings = settings
        self.is_established = False
        self._is_encrypted = is_encrypted
        self.level = LOWEST_LEVEL
        self.capabilities: frozenset[str] = frozenset()
        self.peer_kafka_id = ""
        self.delays = Delays()
        self.echoed_ms = 0
        # Read from the start: compact frames may come in one piece with WELCOME.
        self._decoder = FrameDecoder(read_compact=CompactFrames(is_hashed=not is_encrypted).read)
        self._compact = CompactFrames(is_hashed=not is_encrypted)
        self._sent, self._received = Differences(), Differences()
        self._out: list[bytes] = []
        self.long_bytes: Counter[FrameType] = Counter()
        self.received_control_bytes = 0
        self._long_parts = dict.fromkeys(self.long_schemas, b"")
        self._heard_ns = now_ns
        self._beat_ns = now_ns
        self._peer_sent_ms = -1
        self._peer_heard_ns = now_ns

    @property
    def keeps_cache(self) -> bool:
        """Tell whether both ends can go on with the `keyed` cache of an earlier session."""
        return KEYED_DELTAS in self.capabilities

    @property
    def allows_calls(self) -> bool:
        """Tell whether the receiver may ask the sender to dial. Only a certificate proves who."""
        return self.is_established and self._is_encrypted and self.level >= DIALLING_IN.level

    def control_to_send(self) -> bytes:
        """Hand over what the control connection has to send, once."""
        out = b"".join(self._out)
        self._out.clear()
        return out

    def next_timer_ns(self) -> int:
        """Return when `handle_timer` wants to be called."""
        silent_ns = self._heard_ns + self.settings.silence_ms * _MS
        if not self.is_established:
            return silent_ns
        return min(silent_ns, self._beat_ns + self.settings.heartbeat_ms * _MS)

    def handle_timer(self, now_ns: int) -> list[Event]:
        """Act on the time.

        Raises:
            PeerSilentError: Nothing came for `silence_ms`.
        """
        silent_ms = (now_ns - self._heard_ns) // _MS
        if silent_ms >= self.settings.silence_ms:
            raise PeerSilentError(f"nothing came from the peer for {silent_ms:,} ms")
        if self.is_established and now_ns - self._beat_ns >= self.settings.heartbeat_ms * _MS:
            self._beat_ns = now_ns
            return [HeartbeatDue()]
        return []

    def hear(self, now_ns: int) -> None:
        """Note that something of the peer came on another connection."""
        self._heard_ns = max(self._heard_ns, now_ns)

    def send_heartbeat(self, digest: Record | None, wall_ms: int, now_ns: int) -> None:
        """Queue a heartbeat; the digest is a `Digest` record, `wall_ms` our wall clock."""
        record = {
            "sent_ms": now_ns // _MS,
            "echo_ms": self._peer_sent_ms,
            "echo_delay_ms": (now_ns - self._peer_heard_ns) // _MS,
            "wall_ms": wall_ms,
            "digest": digest,
        }
        self._send(FrameType.HEARTBEAT, record)

    def say_goodbye(self, text: str) -> None:
        """Queue an orderly end."""
        self._send(FrameType.GOODBYE, {"text": text})

    def send_long(self, kind: FrameType, record: Record) -> None:
        """Queue a message that takes several frames if it has to."""
        payload = encode_bare(self.long_schemas[kind][0], record, self.capabilities)
        for start in range(0, len(payload), PAYLOAD_BYTES_MAX):
            end = start + PAYLOAD_BYTES_MAX
            flags = FLAG_LAST if end >= len(payload) else 0
            self._queue_message(Frame(kind, payload[start:end], flags=flags))
        self.long_bytes[kind] += len(payload)

    def queue_frame(self, frame: Frame) -> int:
        """Queue a frame as it is, and return its size with the header."""
        if self.is_established and fits_compact(frame.flags, frame.flow, len(frame.payload)):
            self._out.append(self._compact.header(frame) + frame.payload)
        else:
            self._out.append(encode_frame(frame))
        return len(self._out[-1])

    def _on_long(self, frame: Frame) -> LongMessage:
        """Put a message together; an empty one is returned until it is whole."""
        kind, payload = frame.type, self._long_parts[frame.type] + frame.payload
        if len(payload) > LONG_MESSAGE_BYTES_MAX:
            raise MalformedMessageError(f"{kind.name}: more than {LONG_MESSAGE_BYTES_MAX:,} bytes")
        self.long_bytes[kind] += len(frame.payload)
        is_whole = frame.flags & FLAG_LAST
        self._long_parts[kind] = b"" if is_whole else payload
        name = self.long_schemas[kind][1]
        try:
            record = decode_bare(name, payload, self.capabilities) if is_whole else None
        except EventError as error:
            raise MalformedMessageError(f"{kind.name}: {error}") from error
        return _LONG.get(kind, LongMessage)(record, kind)

    def _send(self, kind: FrameType, record: Record) -> None:
        self._queue_message(message_frame(kind, record, self.capabilities))

    def _queue_message(self, frame: Frame) -> None:
        forms = [deflated(frame)]
        if self.is_established:
            forms.append(self._sent.shorten(frame))
        self.queue_frame(min(forms, key=lambda form: len(form.payload)))

    def _read(self, frame: Frame) -> Record:
        return read_message(frame, self.capabilities)

    def _control_frames(self, data: bytes, now_ns: int) -> Iterator[Frame]:
        """Yield whole frames one by one: the handshake among them decides how to read the next."""
        frames = self._decoder.feed(data)
        self.received_control_bytes += len(data)
        self._heard_ns = now_ns
        for frame in frames:
            whole = inflated(frame)
            is_remembered = self.is_established and frame.type is not FrameType.UNIT
            yield self._received.restore(whole) if is_remembered else whole

    def _on_heartbeat(self, record: Record, now_ns: int, wall_ms: int) -> HeartbeatReceived:
        self._peer_sent_ms = record["sent_ms"]
        self._peer_heard_ns = now_ns
        rtt_ms = ahead_ms = None
        if record["echo_ms"] >= 0:
            self.echoed_ms = record["echo_ms"]
            rtt_ms = float(max(0, now_ns // _MS - record["echo_ms"] - record["echo_delay_ms"]))
            ahead_ms = record["wall_ms"] + rtt_ms / 2 - wall_ms
        self.delays.observe(now_ns // _MS - record["sent_ms"], rtt_ms)
        return HeartbeatReceived(record["digest"], rtt_ms, ahead_ms)

    def _common(self, frame: Frame, now_ns: int, wall_ms: int) -> Event:
        if frame.type is FrameType.HEARTBEAT and self.is_established:
            return self._on_heartbeat(self._read(frame), now_ns, wall_ms)
        if frame.type in self.long_schemas and self.is_established:
            return self._on_long(frame)
        if frame.type is FrameType.GOODBYE:
            return PeerLeft(self._read(frame)["text"])
        raise UnexpectedMessageError(f"{frame.type.name} is not allowed here")
