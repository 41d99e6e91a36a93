"""Converts messages of Kafka's formats v0 and v1 to record batches (v2). Pure.

No upgrade of Kafka rewrites what is stored, and brokers return it as it is. A message is one
record, with a CRC32; v1 adds a timestamp. A compressed message is a wrapper: its value holds more
messages, and its offset is that of the last of them. Their own offsets are absolute in v0. In v1
only their distances count.

Messages have no headers, producer or leader epoch, so the batches have none either.
"""

import struct
import zlib
from typing import Final, NamedTuple

import xxhash
from aiokafka.record.util import encode_varint

from connectors.batches.compression import compress
from connectors.batches.decompression import OPEN_BYTES, decompress
from connectors.errors import CorruptBatchError, UnreadableBatchError
from connectors.kernel.layout import (
    APPEND_TIME,
    CODEC_MASK,
    FAR,
    HEADER_BYTES,
    LENGTH,
    LENGTH_AT,
    LENGTH_END,
    MAGIC,
    Buffer,
    unpack_header,
)
from connectors.kernel.reference import RawRecord, assemble, seal

MESSAGES_MAX: Final = 20_000  # of one fetch, plus one wrapper: each holds the event loop
RUN_BYTES: Final = 32 << 10  # of messages that become one batch; the kernel joins such batches

_START: Final = struct.Struct(">qiIbb")  # offset, length, CRC, magic, attributes
_INT64: Final = struct.Struct(">q")
_MAGIC_AT: Final = 16  # in all formats; the CRC32 covers all from here on
_MESSAGE_BYTES_MIN: Final = _START.size + 2 * LENGTH.size
_NO_TIMESTAMP: Final = -1
_OFFSET_DELTA_MAX: Final = (1 << 31) - 2
_BLANK: Final = unpack_header(bytes(HEADER_BYTES))._replace(leader_epoch=-1)
_LZ4: Final = 3
_LZ4_FLAGS_AT: Final = 4
_LZ4_HAS_SIZE: Final = 0x08
_IMPOSSIBLE: Final = "a length in it is impossible"
_OUT_OF_ORDER: Final = "its offset is out of order"


class Converted(NamedTuple):
    """The beginning of a fetch in format v2, and why the message behind that cannot be read."""

    data: bytes
    error: CorruptBatchError | None


class _Message(NamedTuple):
    offset: int
    magic: int
    attributes: int
    time_ms: int
    key: bytes | None
    value: bytes | None
    end: int


class _TooLargeError(ValueError):
    """A wrapper does not decompress within the limit."""


def is_old(data: Buffer, at: int = 0) -> bool:
    """Tell whether a message of format v0 or v1 begins here."""
    return at + _MAGIC_AT < len(data) and data[at + _MAGIC_AT] < MAGIC


def entry_end(data: Buffer, at: int) -> int:
    """Return where a message or batch ends; behind its beginning even if its length is damaged."""
    size_min = _MESSAGE_BYTES_MIN if is_old(data, at) else HEADER_BYTES
    return at + max(LENGTH_END + int(LENGTH.unpack_from(data, at + LENGTH_AT)[0]), size_min)


def convert(fetched: Buffer, from_offset: int, expanded_bytes_max: int) -> Converted:
    """Convert the whole messages of a fetch; batches among them pass unchecked.

    It ends after `MESSAGES_MAX` messages or `OPEN_BYTES`, and the rest has to be fetched again.

    Args:
        fetched: What the broker returned.
        from_offset: First offset wanted; a batch may begin before it.
        expanded_bytes_max: Of one wrapper.
    """
    data, output = bytes(fetched), _Output()
    at = 0
    while at + _MAGIC_AT < len(data) and not (output.is_full and output.next_offset > from_offset):
        if (end := entry_end(data, at)) > len(data):
            break
        if not is_old(data, at):
            output.add_batch(data[at:end])
        else:
            try:
                _add(output, _read_message(data, at), expanded_bytes_max)
            except ValueError as cause:
                first, (last,) = max(output.next_offset, from_offset), _INT64.unpack_from(data, at)
                offsets = first, (last if first < last < FAR else first) + 1
                if isinstance(cause, _TooLargeError):
                    return Converted(
                        output.data(), UnreadableBatchError(*offsets, expanded_bytes_max)
                    )
                return Converted(output.data(), CorruptBatchError(*offsets, str(cause)))
        at = end
    return Converted(output.data(), None)


def _add(output: "_Output", message: _Message, expanded_bytes_max: int) -> None:
    codec = message.attributes & CODEC_MASK
    records = _unwrapped(message, expanded_bytes_max) if codec else [_record(message)]
    if records[0].offset < output.next_offset or message.offset >= FAR:
        raise ValueError(_OUT_OF_ORDER)  # no checksum covers the offset
    if codec:
        output.add_wrapped(records, codec)
    else:
        output.add_single(records[0])


def _read_message(data: bytes, at: int) -> _Message:
    """Raise `ValueError` if it is damaged."""
    try:
        offset, length, crc, magic, attributes = _START.unpack_from(data, at)
        end = at + LENGTH_END + length
        if not at + _MESSAGE_BYTES_MIN <= end <= len(data):
            raise ValueError(_IMPOSSIBLE)
        if crc != zlib.crc32(data[at + _MAGIC_AT : end]):
            raise ValueError("its CRC is wrong")
        if magic not in (0, 1):
            raise ValueError(f"it holds a message of format v{magic}")
        at += _START.size
        time_ms = _INT64.unpack_from(data, at)[0] if magic else _NO_TIMESTAMP
        key, at = _read_bytes(data, at + magic * _INT64.size)
        value, at = _read_bytes(data, at)
    except struct.error:
        raise ValueError(_IMPOSSIBLE) from None
    if at != end:
        raise ValueError(_IMPOSSIBLE)
    return tuple.__new__(_Message, (offset, magic, attributes, time_ms, key, value, end))


def _read_bytes(data: bytes, at: int) -> tuple[bytes | None, int]:
    (size,), start = LENGTH.unpack_from(data, at), at + 4
    return (None, start) if size < 0 else (data[start : start + size], start + size)


def _record(message: _Message) -> RawRecord:
    body = bytearray()
    for part in (message.key, message.value):
        encode_varint(-1 if part is None else len(part), body.append)
        body += part or b""
    body.append(0)  # the count of headers
    return tuple.__new__(RawRecord, (message.offset, message.time_ms, bytes(body)))


def _unwrapped(wrapper: _Message, bytes_max: int) -> list[RawRecord]:
    """Return a wrapper's records, with the offsets and times that a consumer sees."""
    codec, packed = wrapper.attributes & CODEC_MASK, wrapper.value or b""
    if codec == _LZ4 and not wrapper.magic:
        packed = _with_lz4_checksum(packed)
    if (plain := decompress(codec, packed, bytes_max)) is None:
        raise _TooLargeError
    records: list[RawRecord] = []
    at = 0
    while at < len(plain) or not records:
        message = _read_message(plain, at)  # old log cleaners mixed both formats in a wrapper
        if message.attributes & CODEC_MASK:
            raise ValueError("it is compressed twice")
        if records and message.offset <= records[-1].offset:
            raise ValueError(_OUT_OF_ORDER)
        records.append(_record(message))
        at = message.end
    shift = wrapper.offset - records[-1].offset
    if (shift and not wrapper.magic) or records[-1].offset - records[0].offset > _OFFSET_DELTA_MAX:
        raise ValueError(_OUT_OF_ORDER)
    has_append_time = wrapper.magic and wrapper.attributes & APPEND_TIME
    return [
        RawRecord(offset + shift, wrapper.time_ms if has_append_time else time_ms, body)
        for offset, time_ms, body in records
    ]


def _with_lz4_checksum(frame: bytes) -> bytes:
    """Correct a frame's header: in v0, its checksum also covers the magic number (KAFKA-3160)."""
    has_size = len(frame) > _LZ4_FLAGS_AT and frame[_LZ4_FLAGS_AT] & _LZ4_HAS_SIZE
    at = _LZ4_FLAGS_AT + (10 if has_size else 2)
    checksum = xxhash.xxh32_intdigest(frame[_LZ4_FLAGS_AT:at]) >> 8 & 0xFF
    return b"".join((frame[:at], checksum.to_bytes(), frame[at + 1 :]))


class _Output:
    """The batches so far.

    Single messages share a batch unless compaction left a gap: offsets in a batch without gaps
    translate exactly.
    """

    def __init__(self) -> None:
        self.next_offset = 0
        self._batches: list[bytes] = []
        self._run: list[RawRecord] = []
        self._run_bytes = self._open_bytes = self._message_count = 0

    @property
    def is_full(self) -> bool:
        return self._message_count >= MESSAGES_MAX or self._open_bytes >= OPEN_BYTES

    def add_batch(self, batch: bytes) -> None:
        self._end_run()
        self._batches.append(batch)
        self.next_offset = unpack_header(batch).next_offset

    def add_single(self, record: RawRecord) -> None:
        size = _MESSAGE_BYTES_MIN + len(record.body)
        if record.offset != self.next_offset or self._run_bytes + size > RUN_BYTES:
            self._end_run()
        self._run.append(record)
        self._run_bytes += size
        self._message_count += 1
        self.next_offset = record.offset + 1

    def add_wrapped(self, records: list[RawRecord], codec: int) -> None:
        plain = memoryview(assemble(records, _BLANK._replace(attributes=codec)))
        packed = compress(codec, plain[HEADER_BYTES:], len(records))
        self.add_batch(seal(plain[:HEADER_BYTES], packed))
        self._open_bytes += len(plain)
        self._message_count += len(records)

    def data(self) -> bytes:
        self._end_run()
        return b"".join(self._batches)

    def _end_run(self) -> None:
        if self._run:
            self._batches.append(assemble(self._run, _BLANK))
        self._run, self._run_bytes = [], 0
