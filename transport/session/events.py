"""Who talks, within which limits, and what a session tells its owner."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from schemas.registry import Record
from transport.amst.reassembly import FlowReport
from transport.frame import FrameType, Header
from transport.hde.flow import FlowSettings
from transport.hde.keyed import IS_COMPILED
from transport.messages import KEYED_DELTAS, supported_capabilities
from transport.session.nodes import NamedNode


def _announced() -> frozenset[str]:
    """In Python, `keyed` would double what a change costs a node, whichever way it travels."""
    return supported_capabilities() - (frozenset() if IS_COMPILED else {KEYED_DELTAS})


@dataclass(frozen=True, slots=True)
class Identity:
    """Who we are, as the handshake says it.

    Attributes:
        partitions: Partitions that this node holds, ascending; None for all.
        left: Regions that left the federation and may not come in.
        log_id: Tells our log from an earlier one of the same region; empty while not known.
        capabilities: What this node announces; by default all that it runs at full speed.
        listed: The only regions that may come in.
        node_id: See `NamedNode`. Without one, peers cannot tell the node from its siblings.
        kafka_id: The id that `log_id` has or will have. A node without partitions knows it too.
    """

    cluster_id: str
    region: str
    node: str
    config_hash: str
    partition_count: int
    key_spaces: tuple[str, ...] = ("default",)
    partitions: tuple[int, ...] | None = None
    left: frozenset[str] = frozenset()
    log_id: str = ""
    capabilities: frozenset[str] = field(default_factory=_announced)
    listed: frozenset[str] = frozenset()
    node_id: str = ""
    kafka_id: str = ""

    def admits(self, region: str) -> bool:
        """Tell whether a region may come in."""
        return region in self.listed and region not in self.left

    @property
    def held(self) -> frozenset[int]:
        """Partitions that this node holds."""
        return frozenset(
            range(self.partition_count) if self.partitions is None else self.partitions
        )


class CertifiedPeer(NamedTuple):
    """Whom a peer's certificate names; any node of the region when `node` is empty."""

    cluster_id: str
    region: str
    node: str = ""


@dataclass(frozen=True, slots=True)
class LinkSettings:
    """Limits and timers of a session.

    Attributes:
        heartbeat_ms: Time between heartbeats.
        silence_ms: Silence that ends the session; at least three heartbeats.
        credit_bytes: Raw bytes that may be under way and not yet durable.
        unit_bytes_max: Largest raw unit; one record of the origin's log has to fit.
        flow: How units are encoded.
        credit_bytes_max: Up to where the credit grows with bandwidth x delay; 0: it is fixed.
    """

    heartbeat_ms: int = 1_000
    silence_ms: int = 5_000
    credit_bytes: int = 8 << 20
    unit_bytes_max: int = 16 << 20
    flow: FlowSettings = field(default_factory=FlowSettings)
    credit_bytes_max: int = 0


@dataclass(frozen=True, slots=True)
class HelloReceived:
    """A peer may come in: give it its cursors by `InboundSession.welcome`.

    Attributes:
        partitions: Those that both nodes hold; cursors of others are not wanted.
    """

    region: str
    node: str
    partitions: frozenset[int]
    config_differs: bool
    log_id: str = ""


@dataclass(frozen=True, slots=True)
class Established:
    """The peer let us in and wants the log from these cursors on."""

    region: str
    node: str
    cursors: Mapping[int, int]
    config_differs: bool
    log_id: str = ""
    node_id: str = ""


@dataclass(frozen=True, slots=True)
class NodesNamed:
    """The peer's region now has these nodes."""

    nodes: tuple[NamedNode, ...]


@dataclass(frozen=True, slots=True)
class TakesCalls:
    """The sender has accepted us, and dials when we ask it to."""

    node_id: str


@dataclass(frozen=True, slots=True)
class Called:
    """The receiver cannot dial us, and asks for one connection."""


@dataclass(frozen=True, slots=True)
class WelcomeRefused:
    """The sender has read our WELCOME, and does not want us."""

    code: str
    text: str


@dataclass(frozen=True, slots=True)
class Acked:
    """The peer's Kafka holds everything below these cursors."""

    sequence: int
    cursors: Mapping[int, int]


@dataclass(frozen=True, slots=True)
class Rewound:
    """The peer wants the log again from these cursors, in a new epoch."""

    reason: str
    cursors: Mapping[int, int]


@dataclass(frozen=True, slots=True)
class HeartbeatDue:
    """Say what we hold by `send_heartbeat`."""


@dataclass(frozen=True, slots=True)
class HeartbeatReceived:
    """What the peer holds; times are None until the peer has echoed one of ours."""

    digest: Record | None
    rtt_ms: float | None
    clock_ahead_ms: float | None


@dataclass(frozen=True, slots=True)
class PeerLeft:
    """The peer said goodbye."""

    text: str


@dataclass(frozen=True, slots=True)
class Reported:
    """What the peer has received, if not yet made durable: it is not sent again."""

    reports: tuple[FlowReport, ...]


@dataclass(frozen=True, slots=True)
class Urgent:
    """A small frame of a data flow that took the control connection."""

    header: Header
    payload: bytes


@dataclass(frozen=True, slots=True)
class LongMessage:
    """A message of `LONG_SCHEMAS`; `record` is None while frames of it are still to come."""

    record: Record | None
    kind: FrameType


@dataclass(frozen=True, slots=True)
class MirrorMessage(LongMessage):
    """The peer said something about copied topics."""

    kind: FrameType = FrameType.MIRROR


@dataclass(frozen=True, slots=True)
class MoveAnswered:
    """The peer said something about an image that it takes in."""

    record: Record


@dataclass(frozen=True, slots=True)
class VerifyMessage(LongMessage):
    """The peer compares what both hold, or answers."""

    kind: FrameType = FrameType.VERIFY


Event = (
    HelloReceived
    | Established
    | NodesNamed
    | TakesCalls
    | Called
    | WelcomeRefused
    | Acked
    | Rewound
    | HeartbeatDue
    | HeartbeatReceived
    | PeerLeft
    | Reported
    | Urgent
    | LongMessage
    | MoveAnswered
)


@dataclass(frozen=True, slots=True)
class Unit:
    """A whole encoded unit, in order; the rest is of its header, as it came."""

    sequence: int
    payload: bytes
    raw_bytes: int
    epoch: int
    is_sweep: bool = False
