"""The records of a service log's topic, to and from Avro. Pure.

`dwcp.ServiceLogRecord.avsc` describes the fields.
"""

import zlib
from dataclasses import asdict, dataclass
from functools import cache
from typing import Final, NamedTuple

from pydantic import TypeAdapter, ValidationError

from schemas.errors import InvalidChangeError, MalformedEventError, UnknownSchemaError
from schemas.registry import (
    HEADER_BYTES,
    MAGIC,
    Record,
    decode_bare,
    decode_event,
    encode_bare,
    encode_event,
)
from schemas.safe_text import safe_text
from streams.service_logs.epochs import Epoch, Lineage, Overwrite
from streams.service_logs.index import Point, check_batch

BATCH: Final = "ServiceLogBatch"
SPARSE_BATCH: Final = "ServiceLogSparseBatch"
NODE_RECORD: Final = "ServiceLogRecord"
PIECE_BYTES: Final = 1 << 19  # well within Kafka's default `max.message.bytes`
PLAIN_BYTES_MAX: Final = 1_000_000  # of an append without failover, which has to fit one record
BATCH_BYTES_MAX: Final = 10_000_000


@dataclass(frozen=True, slots=True)
class Append:
    """A checked `ServiceLogBatch` or `ServiceLogSparseBatch`."""

    batch: Record


@dataclass(frozen=True, slots=True)
class Part:
    """A piece of a batch that exceeds one record."""

    upload: int
    number: int
    is_last: bool
    data: bytes


@dataclass(frozen=True, slots=True)
class Chunk:
    """A piece of a snapshot. Once it is parsed, the rules do not need its data."""

    upload: int
    number: int
    size_bytes: int
    crc32: int
    data: bytes

    @classmethod
    def of(cls, upload: int, number: int, data: bytes) -> "Chunk":
        """Return the chunk that holds some data."""
        return cls(upload, number, len(data), zlib.crc32(data), data)


@dataclass(frozen=True, slots=True)
class Snapshot:
    """Makes the chunks of an upload the log's snapshot."""

    upload: int
    index: int
    term: int
    size_bytes: int
    sha256: str


@dataclass(frozen=True, slots=True)
class OptIn:
    """Makes the log so far its first epoch."""

    epoch: Epoch


@dataclass(frozen=True, slots=True)
class Begin:
    """Starts the history of a takeover."""

    lineage: Lineage
    floor: Point
    leader_term: int
    overwrites: tuple[Overwrite, ...] = ()


@dataclass(frozen=True, slots=True)
class Open:
    """Follows all that a takeover has inherited."""

    end: Point


@dataclass(frozen=True, slots=True)
class Fence:
    """Ends all epochs before this one."""

    epoch: Epoch


@dataclass(frozen=True, slots=True)
class Checkpoint:
    """The state at its record's stamp, for a reader that has only the records from the cut on."""

    lineage: Lineage
    snapshot: Snapshot
    floor: Point
    end: Point
    leader_term: int
    cut_position: int
    tail_position: int
    refused: tuple[int, ...]
    trims: bool
    overwrites: tuple[Overwrite, ...] = ()


@dataclass(frozen=True, slots=True)
class Mark:
    """Carries only a stamp, so that a topic can be cut among the records of stock producers."""


@dataclass(frozen=True, slots=True)
class Unreadable:
    """A record that is no valid event of a log. It still takes a position."""

    reason: str


@dataclass(frozen=True, slots=True)
class Unknown:
    """A record whose schema this release lacks. It may hold entries, so nobody may skip it."""

    schema: str


Body = Append | Part | Chunk | Snapshot | OptIn | Begin | Open | Fence | Checkpoint | Mark
_FIELDS: Final[dict[type[Body], str]] = {
    Part: "part",
    Chunk: "chunk",
    Snapshot: "snapshot",
    OptIn: "opt_in",
    Begin: "begin",
    Open: "open",
    Fence: "fence",
    Checkpoint: "checkpoint",
}
_NO_BODY: Final = dict.fromkeys(["append", *_FIELDS.values()])


class Stamp(NamedTuple):
    """An epoch's number, and a count of its records. Unlike offsets, these are equal in copies."""

    epoch: int
    position: int


class Parsed(NamedTuple):
    """A record, and how far its writer had read. Stock producers write no stamp."""

    body: Body | Unreadable | Unknown
    stamp: Stamp | None = None


def parse(value: bytes | None) -> Parsed:
    """Decode and check a record."""
    value = value or b""
    try:
        name, event = decode_event(value)
        if name == NODE_RECORD:
            return Parsed(_body_of(event), Stamp(event["epoch"], event["position"]))
        if name in (BATCH, SPARSE_BATCH):
            check_batch(event)
            return Parsed(Append(event))
    except UnknownSchemaError:
        return Parsed(Unknown(value[len(MAGIC) : HEADER_BYTES].hex()))
    except InvalidChangeError as error:
        return Parsed(Unreadable(safe_text(error)))
    except MalformedEventError:
        pass
    return Parsed(Unreadable(f"it is no {BATCH} in Avro's single-object encoding"))


def encode(body: Body, stamp: Stamp) -> bytes:
    """Encode a record of a log with failover."""
    event: Record = {"epoch": stamp.epoch, "position": stamp.position, **_NO_BODY}
    if isinstance(body, Append):
        event["append"] = {"previous_index": None, **body.batch}
    elif not isinstance(body, Mark):
        event[_FIELDS[type(body)]] = asdict(body, dict_factory=_with_lists)
    return encode_event(NODE_RECORD, event)


def encode_batch(batch: Record) -> bytes:
    """Encode a batch for `split`."""
    return encode_bare(SPARSE_BATCH, {"previous_index": None, **batch})


def split(encoded_batch: bytes, upload: int) -> list[Part]:
    """Return the parts that carry a batch."""
    starts = range(0, len(encoded_batch), PIECE_BYTES)
    return [
        Part(upload, number, start == starts[-1], encoded_batch[start : start + PIECE_BYTES])
        for number, start in enumerate(starts)
    ]


def join(pieces: list[bytes]) -> Record:
    """Return the checked batch in some parts; raises MalformedEventError or InvalidChangeError."""
    batch = decode_bare(SPARSE_BATCH, b"".join(pieces))
    check_batch(batch)
    return batch


def _body_of(event: Record) -> Body | Unreadable:
    if event["append"] is not None:
        check_batch(event["append"])
        return Append(event["append"])
    for kind, name in _FIELDS.items():
        if event[name] is not None:
            try:
                body = _adapters()[kind].validate_python(event[name])
            except ValidationError:
                return Unreadable("a checksum does not have 8 bytes")
            if isinstance(body, Chunk) and body != Chunk.of(body.upload, body.number, body.data):
                return Unreadable("a snapshot's chunk does not match its checksum")
            return body
    return Mark()


@cache
def _adapters() -> dict[type[Body], TypeAdapter[Body]]:
    return {kind: TypeAdapter(kind) for kind in _FIELDS}


def _with_lists(fields: list[tuple[str, object]]) -> Record:
    """To fastavro a tuple names the branch of a union."""
    return {name: list(value) if isinstance(value, tuple) else value for name, value in fields}
