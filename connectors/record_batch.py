"""Kafka's record batches (format v2) as bytes: cut, checked and readdressed without being opened.

The header has 61 bytes. Producing a batch again changes a few of its fields; the checksum is
updated from these alone, so the checksum that the first producer made still covers the records,
and the cost does not grow with the batch.

Some batches cannot be produced as they are, and are rebuilt record by record: those with gaps that
compaction left, those that begin before the wanted offset, and those that carry the broker's append
time, which a topic with `CreateTime` refuses. A rebuilt batch gets a new checksum, so the old one
is always verified first.
"""

import struct
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from itertools import chain
from typing import Final, NamedTuple

import zstandard
from aiokafka import codec
from aiokafka.errors import CorruptRecordException
from aiokafka.record.default_records import DefaultRecordBatch, DefaultRecordBatchBuilder
from aiokafka.record.util import calc_crc32c, decode_varint, encode_varint

from connectors.crc import crc_of_difference
from connectors.decompression import decompress
from connectors.errors import CorruptBatchError, UnreadableBatchError
from connectors.log import LogRecord, NewRecord
from schemas.errors import LogError

_HEADER: Final = struct.Struct(">qiibIhiqqqhii")
HEADER_BYTES: Final = _HEADER.size
_LEADING: Final = struct.Struct(">qiibIh")  # the fields up to the attributes
_PRODUCER: Final = struct.Struct(">qhi")
_PRODUCER_AT: Final = 43
_LENGTH_AT: Final = 8
_LENGTH_END: Final = 12  # what the length field does not count
_LENGTH: Final = struct.Struct(">i")
_CRC: Final = struct.Struct(">I")
_CRC_AT: Final = 17
_CHECKED_AT: Final = 21  # the checksum covers all from here on
_MAGIC: Final = 2
_NO_TIMESTAMP: Final = -1
_TIME_MAX: Final = 1 << 62

EXPANDED_BYTES_MAX: Final = 128 << 20  # of the records of a batch that is opened
CODEC_MASK: Final = 0x07
ZSTD: Final = 4
_APPEND_TIME: Final = 0x08
_TRANSACTIONAL: Final = 0x10
_CONTROL: Final = 0x20
_DELETE_HORIZON: Final = 0x40


class _Zstd(threading.local):
    """One compressor a thread: to make one for each batch takes longer than to compress small ones.

    Level 1 makes whole batches of JSON documents no larger than level 3, Kafka's own choice.
    """

    def __init__(self) -> None:
        self._compressor = zstandard.ZstdCompressor(level=1)

    def encode(self, records: bytes) -> bytes:
        return self._compressor.compress(records)


_ENCODERS: Final[dict[int, Callable[[bytes], bytes]]] = {
    1: codec.gzip_encode,
    2: codec.snappy_encode,
    3: codec.lz4_encode,
    ZSTD: _Zstd().encode,
}


class BatchHeader(NamedTuple):
    """The fields of a record batch, in their order."""

    base_offset: int
    length: int
    leader_epoch: int
    magic: int
    crc: int
    attributes: int
    last_offset_delta: int
    first_time_ms: int
    last_time_ms: int
    producer_id: int
    producer_epoch: int
    base_sequence: int
    record_count: int

    @property
    def has_gaps(self) -> bool:
        """Whether compaction has removed records of it."""
        return self.record_count != self.last_offset_delta + 1

    @property
    def next_offset(self) -> int:
        """Offset behind the batch."""
        return self.base_offset + self.last_offset_delta + 1


class RawRecord(NamedTuple):
    """A record whose key, value and headers stay encoded, so that rebuilding cannot alter them."""

    offset: int
    time_ms: int
    body: bytes


class Scan(NamedTuple):
    """The committed batches of a fetch, up to the first one that cannot be read.

    Attributes:
        leader_epoch: Of the entry before `next_offset`; None if the fetch held no whole batch.
        error: Why the batch at `next_offset` cannot be read.
    """

    batches: list[bytes]
    next_offset: int
    leader_epoch: int | None
    error: LogError | None = None


def read_header(batch: bytes | bytearray | memoryview) -> BatchHeader:
    """Read a batch's header.

    Raises:
        LogError: It is of an older format than v2.
    """
    header = tuple.__new__(BatchHeader, _HEADER.unpack_from(batch))  # half the constructor's time
    if header.magic != _MAGIC:
        raise LogError(
            f"a record batch of format v{header.magic}; v{_MAGIC} is needed: copy the topic once "
            "with a current producer"
        )
    return header


def split_batches(data: bytes) -> Iterator[tuple[BatchHeader, bytes]]:
    """Yield the whole batches of a fetch; the last one may be cut off, and is left out."""
    at = 0
    while at + HEADER_BYTES <= len(data):
        header = read_header(memoryview(data)[at : at + HEADER_BYTES])
        end = at + max(_LENGTH_END + header.length, HEADER_BYTES)  # the length may be damaged
        if end > len(data):
            return
        yield header, data[at:end]
        at = end


def first_batch_bytes(data: bytes) -> int:
    """Return how many bytes the first batch of a fetch has, of which only a part may be here."""
    return (
        int(_LENGTH_END + _LENGTH.unpack_from(data, _LENGTH_AT)[0])
        if len(data) >= _LENGTH_END
        else 0
    )


def committed_batches(
    data: bytes, from_offset: int, aborted: Iterable[tuple[int, int]]
) -> tuple[list[bytes], int]:
    """Return the batches of a fetch that can be produced again, and the offset behind them.

    Args:
        data: What the broker returned.
        from_offset: First offset wanted.
        aborted: (producer id, first offset) of the aborted transactions in `data`.

    Raises:
        LogError: A batch is corrupt, or of an old format.
    """
    scan = scan_fetch(data, from_offset, aborted)
    if scan.error is not None:
        raise scan.error
    return scan.batches, scan.next_offset


def scan_fetch(
    data: bytes,
    from_offset: int,
    aborted: Iterable[tuple[int, int]],
    *,
    is_for_producing: bool = True,
) -> Scan:
    """As `committed_batches`, but keep what precedes an error.

    Unless `is_for_producing`, no batch is rebuilt, and the first may begin before `from_offset`.
    """
    waiting = sorted(aborted, key=lambda one: one[1])
    is_aborted: set[int] = set()
    batches: list[bytes] = []
    next_offset, leader_epoch = from_offset, None
    try:
        for header, batch in _intact_batches(data, from_offset):
            while waiting and waiting[0][1] < header.next_offset:
                is_aborted.add(waiting.pop(0)[0])
            is_dropped = header.attributes & _TRANSACTIONAL and header.producer_id in is_aborted
            if header.attributes & _CONTROL:
                is_aborted.discard(header.producer_id)
            elif header.next_offset > from_offset and header.record_count and not is_dropped:
                batches += _portable(header, batch, from_offset) if is_for_producing else [batch]
            next_offset = max(next_offset, header.next_offset)
            leader_epoch = header.leader_epoch if header.leader_epoch >= 0 else None
    except LogError as error:
        return Scan(batches, next_offset, leader_epoch, error)
    return Scan(batches, next_offset, leader_epoch)


def _intact_batches(data: bytes, from_offset: int) -> Iterator[tuple[BatchHeader, bytes]]:
    """As `split_batches`, but raise `CorruptBatchError` at the first damaged one."""
    previous_end = 0
    for header, batch in split_batches(data):
        # The checksum does not cover the base offset.
        is_in_order = previous_end <= header.base_offset
        is_intact = _has_valid_crc(header, batch)
        if not (is_in_order and is_intact):
            first = header.base_offset if is_in_order else previous_end
            # Either count may be the damaged field. Skipping by the smaller one loses no more.
            count = min(header.record_count, header.last_offset_delta + 1)
            offset = max(first, from_offset)
            cause = "its offset is out of order" if is_intact else "its CRC is wrong"
            raise CorruptBatchError(offset, max(offset + 1, first + count), cause)
        previous_end = header.next_offset
        yield header, batch


def _has_valid_crc(header: BatchHeader, batch: bytes) -> bool:
    return bool(header.crc == calc_crc32c(memoryview(batch)[_CHECKED_AT:]))


def _portable(header: BatchHeader, batch: bytes, from_offset: int) -> list[bytes]:
    """Return a batch as `readdressed` takes it: mostly itself.

    One with gaps is rebuilt here, too, so that it has about its final size when limits are checked.
    """
    if not (
        header.has_gaps or header.base_offset < from_offset or header.attributes & _APPEND_TIME
    ):
        return [batch]
    records = [record for record in raw_records(batch) if record.offset >= from_offset]
    return [_assemble(records, header, header.next_offset)] if records else []


def pieces(batch: bytes, bytes_max: int) -> Iterator[bytes]:
    """Yield a batch, halved until each piece is small enough or cannot be split."""
    header = read_header(batch)
    if len(batch) <= bytes_max or header.record_count == 1:
        yield batch
        return
    try:
        halves = split_at(batch, header.record_count // 2)
    except UnreadableBatchError:
        yield batch
        return
    for half in halves:
        yield from pieces(half, bytes_max)


def split_at(batch: bytes, index: int) -> tuple[bytes, bytes]:
    """Split a batch before one of its records, which must not be the first."""
    header, records = read_header(batch), raw_records(batch)
    return _assemble(records[:index], header), _assemble(records[index:], header)


def rebuilt(
    records: Sequence[LogRecord], next_offset: int, codec_id: int = 0, leader_epoch: int = -1
) -> bytes:
    """Make one batch of records that keep their offsets; it covers [first, next_offset)."""
    plain = build_batch(records)
    header = read_header(plain)._replace(attributes=codec_id, leader_epoch=leader_epoch)
    pairs = zip(records, raw_records(plain), strict=True)
    return _assemble(
        [raw._replace(offset=record.offset) for record, raw in pairs], header, next_offset
    )


def renumbered(records: Sequence[RawRecord], like: BatchHeader) -> bytes:
    """Make one batch of records with offsets from 0 on, in the codec of another batch."""
    numbered = [RawRecord(n, time_ms, body) for n, (_, time_ms, body) in enumerate(records)]
    return _assemble(numbered, like)


def raw_records(batch: bytes, bytes_max: int = EXPANDED_BYTES_MAX) -> list[RawRecord]:
    """Return the records of a batch, with the times that a consumer sees.

    Raises:
        CorruptBatchError: Its checksum is wrong, or its records are malformed.
        UnreadableBatchError: As `expanded`.
    """
    header = read_header(batch)
    if not _has_valid_crc(header, batch):
        raise CorruptBatchError(header.base_offset, header.next_offset)
    try:
        return _parse_records(header, expanded(batch, bytes_max))
    except (ValueError, CorruptRecordException) as error:
        raise CorruptBatchError(header.base_offset, header.next_offset, str(error)) from error


def _parse_records(header: BatchHeader, plain: bytes) -> list[RawRecord]:
    size, end, previous_delta, records = len(plain), HEADER_BYTES, -1, []
    plain += bytes(8)  # aiokafka's varint decoder checks no bounds; a zero byte stops it
    has_append_time = header.attributes & _APPEND_TIME
    for _ in range(header.record_count):
        length, start = decode_varint(plain, end)
        end = start + length
        time_delta, at = decode_varint(plain, start + 1)  # the first byte is unused
        offset_delta, at = decode_varint(plain, at)
        if not (at < end <= size and previous_delta < offset_delta <= header.last_offset_delta):
            raise ValueError("a record's length or offset is impossible")
        previous_delta = offset_delta
        time_ms = header.last_time_ms if has_append_time else header.first_time_ms + time_delta
        records.append(RawRecord(header.base_offset + offset_delta, time_ms, plain[at:end]))
    if end != size:
        raise ValueError("it holds more records than it counts")
    return records


def _assemble(
    records: Sequence[RawRecord], like: BatchHeader, next_offset: int | None = None
) -> bytes:
    """Make a batch with the codec and leader epoch of another one."""
    base_offset, first_time_ms, _ = records[0]
    header = like._replace(
        base_offset=base_offset,
        attributes=like.attributes & CODEC_MASK,
        last_offset_delta=(next_offset or records[-1].offset + 1) - 1 - base_offset,
        first_time_ms=first_time_ms,
        last_time_ms=max(record.time_ms for record in records),
        producer_id=-1,
        producer_epoch=-1,
        base_sequence=-1,
        record_count=len(records),
    )
    plain = bytearray(_HEADER.pack(*header))
    for offset, time_ms, body in records:
        prefix = bytearray(1)
        encode_varint(time_ms - first_time_ms, prefix.append)
        encode_varint(offset - base_offset, prefix.append)
        encode_varint(len(prefix) + len(body), plain.append)
        plain += prefix
        plain += body
    return compressed(bytes(plain)) if header.attributes else sealed(bytes(plain))


def read_records(batch: bytes) -> list[LogRecord]:
    """Return records with their offsets and the times a reader sees; null headers stay null.

    Raises:
        CorruptBatchError: They cannot be decoded.
    """
    try:
        records = [*DefaultRecordBatch(_without_codec(batch))]
    except (CorruptRecordException, UnicodeDecodeError) as error:
        header = read_header(batch)
        cause = f"a record or header name cannot be decoded ({error})"
        raise CorruptBatchError(header.base_offset, header.next_offset, cause) from None
    return [
        LogRecord(
            record.offset,
            _NO_TIMESTAMP if record.timestamp is None else record.timestamp,
            record.key,
            record.value,
            tuple(record.headers),
        )
        for record in records
    ]


def _without_codec(batch: bytes) -> bytes:
    """Decompress a batch for aiokafka, which would do so without a limit."""
    header = read_header(batch)
    uncompressed = header._replace(attributes=header.attributes & ~CODEC_MASK)
    return _HEADER.pack(*uncompressed) + memoryview(expanded(batch))[HEADER_BYTES:]


def build_batch(
    records: Sequence[NewRecord | LogRecord], codec_id: int = 0, offsets: Sequence[int] = ()
) -> bytes:
    """Make one batch of records; those without a time get the present one."""
    builder = DefaultRecordBatchBuilder(
        magic=_MAGIC,
        compression_type=codec_id,
        is_transactional=0,
        producer_id=-1,
        producer_epoch=-1,
        base_sequence=-1,
        batch_size=1 << 30,
    )
    for number, record in zip(offsets or range(len(records)), records, strict=True):
        time_ms, headers = record.record_time_ms, list(record.headers)
        builder.append(number, time_ms, record.key, record.value, headers)
    batch = bytes(builder.build())
    if records and records[0].record_time_ms == _NO_TIMESTAMP:
        # aiokafka takes a leading -1 for "no record yet", and gives it a later record's time.
        corrected = [
            raw._replace(time_ms=_NO_TIMESTAMP) if record.record_time_ms == _NO_TIMESTAMP else raw
            for record, raw in zip(records, raw_records(batch), strict=True)
        ]
        return _assemble(corrected, read_header(batch))
    return batch


def expanded(batch: bytes, bytes_max: int = EXPANDED_BYTES_MAX) -> bytes:
    """Return a batch with its records decompressed; its header still names the codec.

    Raises:
        UnreadableBatchError: They are malformed, or would take more than `bytes_max`.
    """
    header = read_header(batch)
    if not header.attributes & CODEC_MASK:
        return batch
    plain = decompress(header.attributes & CODEC_MASK, batch[HEADER_BYTES:], bytes_max)
    if plain is None:
        raise UnreadableBatchError(header.base_offset, header.next_offset, bytes_max)
    return batch[:HEADER_BYTES] + plain


def compressed(batch: bytes) -> bytes:
    """Undo `expanded`; the bytes may differ from the producer's, the records do not.

    Raises:
        LogError: It is no batch, or names a codec that Kafka does not have.
    """
    if len(batch) < HEADER_BYTES:
        raise LogError(f"a record batch of {len(batch)} bytes")
    named = read_header(batch).attributes & CODEC_MASK
    if not named:
        return batch
    if named not in _ENCODERS:
        raise LogError(f"a record batch with codec {named}")
    return sealed(batch[:HEADER_BYTES] + _ENCODERS[named](batch[HEADER_BYTES:]))


def compressed_together(batches: Sequence[bytes]) -> bytes | None:
    """Make one batch of consecutive expanded ones; None if their records do not allow that."""
    headers = [*map(read_header, batches)]
    try:
        records = [*chain.from_iterable(map(_parse_records, headers, batches))]
    except (ValueError, CorruptRecordException):
        return None
    return _assemble(records, headers[0]) if can_share_batch(records) else None


def can_share_batch(records: Iterable[RawRecord]) -> bool:
    """Tell whether the differences of their timestamps are sure to fit into a record."""
    return all(-_TIME_MAX < record.time_ms < _TIME_MAX for record in records)


def sealed(batch: bytes) -> bytes:
    """Return a batch that was changed with the length and checksum that it has now."""
    whole = bytearray(batch)
    _LENGTH.pack_into(whole, _LENGTH_AT, len(whole) - _LENGTH_END)
    _CRC.pack_into(whole, _CRC_AT, calc_crc32c(memoryview(whole)[_CHECKED_AT:]))
    return bytes(whole)


def _record_bodies(plain: bytearray) -> Iterator[int]:
    """Yield where the key's length stands in each record of an expanded batch."""
    end = HEADER_BYTES
    for _ in range(read_header(plain).record_count):
        length, start = decode_varint(plain, end)
        end = start + length
        _, at = decode_varint(plain, start + 1)  # behind the attributes: its time
        yield decode_varint(plain, at)[1]  # behind its offset


def payloads(plain: bytearray) -> Iterator[tuple[int, int, bool]]:
    """Yield where each key and value of an expanded batch begins, its size, and if it is a key."""
    for start in _record_bodies(plain):
        at = start
        for is_key in (True, False):
            size, at = decode_varint(plain, at)
            if size >= 0:  # else it is null
                yield at, size, is_key
                at += size


def header_values(plain: bytearray) -> Iterator[tuple[bytes, int, int, list[int]]]:
    """Yield each header's name, where its value begins, its size, and where key and value begin."""
    for start in _record_bodies(plain):
        at, payloads_at = start, []
        for _ in ("key", "value"):
            size, at = decode_varint(plain, at)
            payloads_at.append(at)
            at += max(size, 0)
        count, at = decode_varint(plain, at)
        for _ in range(count):
            name_size, name_at = decode_varint(plain, at)
            size, at = decode_varint(plain, name_at + name_size)
            if size >= 0:  # else it is null
                yield bytes(plain[name_at : name_at + name_size]), at, size, payloads_at
                at += size


def readdressed(batch: bytes, producer_id: int, epoch: int, sequence: int) -> bytes:
    """Return a batch as this transactional producer sends it."""
    header = read_header(batch)
    if header.has_gaps:  # Kafka takes none; until here its records keep the source's offsets
        batch = renumbered(raw_records(batch), header)
        header = read_header(batch)
    attributes = (header.attributes | _TRANSACTIONAL) & ~_DELETE_HORIZON
    head = bytearray(batch[:HEADER_BYTES])
    _LEADING.pack_into(head, 0, 0, header.length, -1, _MAGIC, header.crc, attributes)
    _PRODUCER.pack_into(head, _PRODUCER_AT, producer_id, epoch, sequence)
    changed = int.from_bytes(head[_CHECKED_AT:]) ^ int.from_bytes(batch[_CHECKED_AT:HEADER_BYTES])
    difference = changed.to_bytes(HEADER_BYTES - _CHECKED_AT)
    crc = header.crc ^ crc_of_difference(difference, len(batch) - HEADER_BYTES)
    _CRC.pack_into(head, _CRC_AT, crc)
    return b"".join((head, memoryview(batch)[HEADER_BYTES:]))
