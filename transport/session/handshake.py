"""Who may come in, and what a new connection begins with."""

from collections.abc import Collection
from typing import Final

from schemas.errors import PeerRefusedError, UnexpectedMessageError
from schemas.ids import NAME_SUFFIX, is_region
from schemas.levels import LOWEST_LEVEL, OWN_LEVEL, RELEASES
from schemas.registry import Record
from transport.frame import Frame, FrameDecoder, FrameType, encode_frame
from transport.messages import REQUIRED, message_frame, read_message
from transport.session.events import CertifiedPeer, Identity

UNKNOWN_SESSION: Final = "unknown_session"
PROTOCOL: Final = "protocol"  # refusal of a peer with which we share no version
OUTDATED: Final = "outdated"  # refusal of a peer that is below the lowest level
UNLISTED: Final = "region_unlisted"  # refusal of a region that is no peer
CALLBACK_STREAM: Final = (1 << 31) - 2  # the number in an ATTACH that answers a CALL
# HELLO cannot get a field, because it is read before the level is known.
_KAFKA_ID: Final = "kafka-id="
_KAFKA_ID_CHARS_MAX: Final = 64


def with_kafka_id(capabilities: frozenset[str], ours: Identity) -> list[str]:
    """Return the capabilities for a HELLO or WELCOME, and our `kafka_id` among them."""
    return sorted(capabilities | {_KAFKA_ID + ours.kafka_id} if ours.kafka_id else capabilities)


def read_kafka_id(greeting: Record) -> str:
    """Return the `kafka_id` of a HELLO or WELCOME."""
    named = (name for name in greeting["capabilities"] if name.startswith(_KAFKA_ID))
    return str(next(named, greeting["log_id"])).removeprefix(_KAFKA_ID)[:_KAFKA_ID_CHARS_MAX]


def is_outdated(capabilities: Collection[str]) -> bool:
    """Tell by its HELLO or WELCOME whether a peer's release is too old to link with."""
    return not REQUIRED.issubset(capabilities)


def outdated_text(node: str, region: str) -> str:
    """Say what to do about an outdated node; the operators of both regions read it."""
    lowest = RELEASES[LOWEST_LEVEL]
    return (
        f"node {node} of {region} runs a release before {lowest}, which is too old for this link: "
        f"upgrade all nodes of {region} to {lowest} first, and then further. What both regions "
        "write meanwhile arrives afterwards, as far as Kafka still retains it"
    )


def broken_rule(
    ours: Identity, hello: Record, certified: CertifiedPeer | None = None
) -> tuple[str, str] | None:
    """Return (code, what to do) of the first rule that a HELLO breaks, or None.

    Args:
        ours: Who we are.
        hello: What the peer says it is.
        certified: Whom its certificate names, on an encrypted link.
    """
    said = CertifiedPeer(hello["cluster_id"], hello["region"], hello["node"])
    joining = said.region if is_region(said.region) else "REGION"  # it is pasted into a shell
    rules = {
        "cluster_id": (
            hello["cluster_id"] == ours.cluster_id,
            (
                f"the listener is in federation {ours.cluster_id!r}, the connecting node in "
                f"{hello['cluster_id']!r}"
            ),
        ),
        "certificate": (
            certified is None or _covers(certified, said),
            (
                f"the certificate is for {certified}, but the node claims to be {said}: issue the "
                "right one"
            ),
        ),
        # These two come after the certificate, because status repeats the peer's name.
        PROTOCOL: (
            hello["protocol_min"] <= OWN_LEVEL,
            (
                f"node {said.node} of {said.region} is too new to link with {ours.region}, which "
                f"speaks protocol {LOWEST_LEVEL} to {OWN_LEVEL}: upgrade the older side"
            ),
        ),
        OUTDATED: (
            hello["protocol_max"] >= LOWEST_LEVEL and not is_outdated(hello["capabilities"]),
            outdated_text(said.node, said.region),
        ),
        "region_equal": (
            hello["region"] != ours.region,
            f"both sides call themselves {ours.region!r}: give each region its own id",
        ),
        "region_left": (
            hello["region"] not in ours.left,
            f"{hello['region']!r} left: `dwcp federation join` lets it in, unless it was evicted",
        ),
        "region_target": (
            hello["target_region"] == ours.region,
            (
                f"this address belongs to {ours.region!r}, not {hello['target_region']!r}: correct "
                "the address"
            ),
        ),
        UNLISTED: (
            ours.admits(hello["region"]),
            (
                f"{ours.region!r} admits only its peers, and {hello['region']!r} is none: add it "
                f"to `peers` there, or run `dwcp federation join {joining} HOST:PORT` there"
            ),
        ),
        "partition_count": (
            hello["partition_count"] == ours.partition_count,
            (
                f"dwcp.state has {hello['partition_count']} partitions at the connecting node and "
                f"{ours.partition_count} at the listener"
            ),
        ),
    }
    return next(((code, text) for code, (is_kept, text) in rules.items() if not is_kept), None)


def _covers(certified: CertifiedPeer, said: CertifiedPeer) -> bool:
    names = ("", said.node, said.node.rpartition(NAME_SUFFIX)[0])
    return certified[:2] == said[:2] and certified.node in names


def attached(stream: int) -> bytes:
    """Return the answer to an ATTACH that was accepted."""
    return encode_frame(message_frame(FrameType.ATTACHED, {"stream": stream}))


def unknown_session() -> bytes:
    """Return the answer to an ATTACH with a token of no session of this node."""
    text = "no session of this node has this token"
    return encode_frame(message_frame(FrameType.REFUSAL, {"code": UNKNOWN_SESSION, "text": text}))


def check_attached(frame: Frame, stream: int) -> None:
    """Read the answer to an ATTACH.

    Raises:
        PeerRefusedError: The connection does not belong to the session: `UNKNOWN_SESSION` when the
            node that answers is another one.
        UnexpectedMessageError: Something else was answered.
    """
    if frame.type is FrameType.REFUSAL:
        record = read_message(frame)
        raise PeerRefusedError(record["code"], record["text"])
    if frame.type is not FrameType.ATTACHED or read_message(frame)["stream"] != stream:
        raise UnexpectedMessageError(f"{frame.type.name} as the answer to ATTACH {stream}")


def which_node() -> bytes:
    """Return the question which node a connection has reached; HELLO or ATTACH may follow.

    It is an ATTACH without a token. An outdated node refuses that, and is then greeted without
    the question, so that both sides learn why they cannot link.
    """
    return encode_frame(message_frame(FrameType.ATTACH, {"session_token": b"", "stream": 1}))


def this_node(ours: Identity) -> bytes | None:
    """Return the answer to `which_node`; None if this node has no id to give."""
    if not ours.node_id:
        return None
    record = {"region": ours.region, "node_id": ours.node_id}
    return encode_frame(message_frame(FrameType.NODE, record))


def read_node_id(frame: Frame, region: str) -> str:
    """Read the answer to `which_node`; an outdated node has no id.

    Raises:
        PeerRefusedError: It is a node of another region.
        ProtocolError: Something else was answered.
    """
    if frame.type is FrameType.REFUSAL:
        return ""
    if frame.type is not FrameType.NODE:
        raise UnexpectedMessageError(f"{frame.type.name} instead of NODE")
    record = read_message(frame)
    if record["region"] != region:
        text = f"this address belongs to {record['region'][:64]!r}, not {region!r}"
        raise PeerRefusedError("region_target", text)
    return str(record["node_id"])


class Greeting:
    """The first frame of a connection: HELLO opens a session, ATTACH joins one.

    Whoever attaches waits for the answer, so nothing stands behind an ATTACH.

    Attributes:
        kind: HELLO or ATTACH, once that frame is whole.
        data: All bytes so far, for the session that a HELLO opens.
        token: The session token of an ATTACH.
        stream: Its data stream's number.
    """

    def __init__(self) -> None:
        self.kind: FrameType | None = None
        self.data = b""
        self._decoder = FrameDecoder()
        self.token = b""
        self.stream = 0

    @property
    def asks_which_node(self) -> bool:
        """Whether it is `which_node`."""
        return self.kind is FrameType.ATTACH and not self.token

    def feed(self, data: bytes) -> FrameType | None:
        """Take bytes; return HELLO or ATTACH once that frame is whole.

        Raises:
            ProtocolError: The connection begins with something else.
        """
        self.data += data
        frames = self._decoder.feed(data)
        if not frames:
            return None
        first, *rest = frames
        if first.type is FrameType.ATTACH:
            record = read_message(first)
            self.token, self.stream = record["session_token"], record["stream"]
            if rest or self._decoder.has_rest or self.stream < 1:
                raise UnexpectedMessageError(f"ATTACH {self.stream} and data right behind it")
        elif first.type is not FrameType.HELLO:
            raise UnexpectedMessageError(f"a connection begins with {first.type.name}")
        self.kind = first.type
        return first.type
