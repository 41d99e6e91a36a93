"""Control messages and batches of the link: Avro records inside frames."""

import zlib
from collections.abc import Iterable, Mapping
from typing import Final

from schemas.errors import EventError, MalformedMessageError
from schemas.levels import FEATURES
from schemas.registry import Record, decode_bare, encode_bare
from transport.frame import FLAG_DEFLATED, FLAG_LAST, PAYLOAD_BYTES_MAX, Frame, FrameType

KEYED_DELTAS: Final = "keyed-deltas"  # depends on the build; named in `Ack`

# What 0.8.0 looks for. A peer that lacks one is older, and is refused. Add none: see `Feature`.
REQUIRED: Final = frozenset(
    {
        "capabilities",
        "compact-frames",
        "deflated-heartbeats",
        "gossip",
        "kept-deltas",
        "last-records",
        "mirror-evidence",
        "mirror-lineage",
        "mirror-origins",
        "mirror-query",
        "mirror-rate",
        "mirror-window-restart",
        "move-lookups",
        "move-skips",
        "move-tunnels",
        "previews",
        "probes",
        "refills",
        "rules-switch",
        "schema-guids",
        "siblings",
        "state-parcels",
        "wide-windows",
    }
)

_RAW_DEFLATE: Final = -zlib.MAX_WBITS  # no header or checksum: the frame has both

# Messages that may take several frames: the schema that the listener sends, and the dialler's.
# A new type needs a `Feature`: a peer ends the session on one that it does not know.
LONG_SCHEMAS: Final = {
    FrameType.MIRROR: ("MirrorRequest", "MirrorAnswer"),
    FrameType.VERIFY: ("VerifyRequest", "VerifyAnswer"),
    FrameType.GOSSIP: ("GossipMessage", "GossipMessage"),
}
_SCHEMA_OF: Final = {
    FrameType.HELLO: "Hello",
    FrameType.WELCOME: "Welcome",
    FrameType.REFUSAL: "Refusal",
    FrameType.ATTACH: "Attach",
    FrameType.ACK: "Ack",
    FrameType.NACK: "Nack",
    FrameType.HEARTBEAT: "Heartbeat",
    FrameType.GOODBYE: "Goodbye",
    FrameType.ATTACHED: "Attached",
    FrameType.RECEIVED: "Received",
    FrameType.MOVE: "MoveAnswer",
    FrameType.NODE: "Node",
    FrameType.NODES: "Nodes",
}


def supported_capabilities() -> frozenset[str]:
    """Return what this release announces in a handshake."""
    return REQUIRED | {KEYED_DELTAS}


def session_capabilities(ours: frozenset[str], theirs: Iterable[str], level: int) -> frozenset[str]:
    """Return what both ends have announced, and the names of the features up to a level."""
    features = {feature.name for feature in FEATURES if feature.level <= level}
    return ours.intersection(theirs) | features


def message_frame(
    kind: FrameType, record: Record, capabilities: frozenset[str] = frozenset()
) -> Frame:
    """Wrap a control message for a session with these capabilities."""
    return Frame(kind, encode_bare(_SCHEMA_OF[kind], record, capabilities))


def read_message(frame: Frame, capabilities: frozenset[str] = frozenset()) -> Record:
    """Unwrap a control message.

    Raises:
        MalformedMessageError: The payload does not decode.
    """
    try:
        return decode_bare(_SCHEMA_OF[frame.type], frame.payload, capabilities)
    except EventError as error:
        raise MalformedMessageError(f"{frame.type.name}: {error}") from error


def deflated(frame: Frame) -> Frame:
    """Return a heartbeat compressed, if that is shorter; any other frame as it is."""
    if frame.type is FrameType.HEARTBEAT:  # a digest repeats all regions in each partition
        payload = zlib.compress(frame.payload, wbits=_RAW_DEFLATE)
        if len(payload) < len(frame.payload) <= PAYLOAD_BYTES_MAX:
            return Frame(frame.type, payload, flags=FLAG_LAST | FLAG_DEFLATED)
    return frame


def inflated(frame: Frame) -> Frame:
    """Undo `deflated`.

    Raises:
        MalformedMessageError: The payload does not decompress.
    """
    if not (frame.flags & FLAG_DEFLATED and frame.type is FrameType.HEARTBEAT):
        return frame
    try:
        return Frame(frame.type, _inflate(frame.payload))
    except zlib.error as error:
        raise MalformedMessageError(f"{frame.type.name}: {error}") from error


def _inflate(deflated: bytes) -> bytes:
    inflater = zlib.decompressobj(_RAW_DEFLATE)
    payload = inflater.decompress(deflated, PAYLOAD_BYTES_MAX)
    if not inflater.eof or inflater.unused_data:
        raise zlib.error(f"not one deflate stream of at most {PAYLOAD_BYTES_MAX:,} bytes")
    return payload


def positions(cursors: Mapping[int, int]) -> list[Record]:
    """Write {partition: offset} as Avro `Position` records, ascending."""
    return [{"partition": p, "offset": o} for p, o in sorted(cursors.items())]


def ranges(found: Iterable[tuple[int, int]]) -> list[Record]:
    """Write ranges as Avro `ReceivedRange` records."""
    return [{"from_number": start, "to_number": end} for start, end in found]


def read_ranges(records: list[Record]) -> tuple[tuple[int, int], ...]:
    """Read Avro `ReceivedRange` records.

    Raises:
        MalformedMessageError: One ends before it begins.
    """
    found = tuple((record["from_number"], record["to_number"]) for record in records)
    if any(not 0 <= start <= end for start, end in found):
        raise MalformedMessageError(f"ranges {found}")
    return found


def read_positions(records: list[Record]) -> dict[int, int]:
    """Read Avro `Position` records."""
    return {record["partition"]: record["offset"] for record in records}
