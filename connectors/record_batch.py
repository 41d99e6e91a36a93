"""Kafka's record batches (format v2) as bytes: cut, checked and readdressed without being opened.

The header has 61 bytes. Producing a batch again changes a few of its fields; the checksum is
updated from these alone, so the checksum that the first producer made still covers the records,
and the cost does not grow with the batch.

Some batches cannot be produced as they are, and are rebuilt record by record: those with gaps that
compaction left, those that begin before the wanted offset, and those that carry the broker's append
time, which a topic with `CreateTime` refuses.
"""

import struct
import threading
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import cache
from typing import Final, NamedTuple

import zstandard
from aiokafka import codec
from aiokafka.record.default_records import DefaultRecordBatch, DefaultRecordBatchBuilder
from aiokafka.record.util import calc_crc32c, decode_varint

from connectors.log import LogRecord, NewRecord
from schemas.errors import LogError

_HEADER: Final = struct.Struct(">qiibIhiqqqhii")
HEADER_BYTES: Final = _HEADER.size
_LENGTH_AT: Final = 8
_LENGTH_END: Final = 12  # what the length field does not count
_LENGTH: Final = struct.Struct(">i")
_CRC: Final = struct.Struct(">I")
_CRC_AT: Final = 17
_CHECKED_AT: Final = 21  # the checksum covers all from here on
_BASE_OFFSET: Final = struct.Struct(">q")
_DELTA: Final = struct.Struct(">i")  # of the last record's offset
_DELTA_AT: Final = 23
_MAGIC: Final = 2

CODEC_MASK: Final = 0x07
ZSTD: Final = 4
_APPEND_TIME: Final = 0x08
_TRANSACTIONAL: Final = 0x10
_CONTROL: Final = 0x20
_DELETE_HORIZON: Final = 0x40


class _Codec(NamedTuple):
    encode: Callable[[bytes], bytes]
    decode: Callable[[bytes], bytes]


class _Zstd(threading.local):
    """One compressor a thread: to make one for each batch takes longer than to compress small ones.

    Level 1 makes whole batches of JSON documents no larger than level 3, Kafka's own choice.
    """

    def __init__(self) -> None:
        self._compressor = zstandard.ZstdCompressor(level=1)

    def encode(self, records: bytes) -> bytes:
        return self._compressor.compress(records)


_CODECS: Final = {
    1: _Codec(codec.gzip_encode, codec.gzip_decode),
    2: _Codec(codec.snappy_encode, codec.snappy_decode),
    3: _Codec(codec.lz4_encode, codec.lz4_decode),
    ZSTD: _Codec(_Zstd().encode, codec.zstd_decode),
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


def read_header(batch: bytes | bytearray | memoryview) -> BatchHeader:
    """Read a batch's header.

    Raises:
        LogError: It is of an older format than v2.
    """
    header = BatchHeader(*_HEADER.unpack_from(batch))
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
        end = at + _LENGTH_END + header.length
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
    """
    waiting = sorted(aborted, key=lambda one: one[1])
    is_aborted: set[int] = set()
    found: list[bytes] = []
    next_offset = from_offset
    for header, batch in split_batches(data):
        while waiting and waiting[0][1] < header.next_offset:
            is_aborted.add(waiting.pop(0)[0])
        next_offset = max(next_offset, header.next_offset)
        if header.attributes & _CONTROL:
            is_aborted.discard(header.producer_id)
        elif header.next_offset > from_offset and header.record_count:
            is_dropped = header.attributes & _TRANSACTIONAL and header.producer_id in is_aborted
            if not is_dropped:
                found += _portable(header, batch, from_offset)
    return found, next_offset


def _portable(header: BatchHeader, batch: bytes, from_offset: int) -> list[bytes]:
    """Return a batch as `readdressed` takes it: mostly itself.

    One with gaps is rebuilt here, too, so that it has about its final size when limits are checked.
    """
    if not (
        header.has_gaps or header.base_offset < from_offset or header.attributes & _APPEND_TIME
    ):
        return [batch]
    records = [record for record in read_records(batch) if record.offset >= from_offset]
    if not records:
        return []
    return [rebuilt(records, header.next_offset, header.attributes & CODEC_MASK)]


def pieces(batch: bytes, bytes_max: int) -> Iterator[bytes]:
    """Yield a batch, halved until each piece is small enough or holds one record."""
    header = read_header(batch)
    if len(batch) <= bytes_max or header.record_count == 1:
        yield batch
        return
    records, half = read_records(batch), header.record_count // 2
    for some in (records[:half], records[half:]):
        piece = rebuilt(some, some[-1].offset + 1, header.attributes & CODEC_MASK)
        yield from pieces(piece, bytes_max)


def rebuilt(records: Sequence[LogRecord], next_offset: int, codec_id: int = 0) -> bytes:
    """Make one batch of records that keep their offsets; it covers [first, next_offset)."""
    deltas = [record.offset - records[0].offset for record in records]
    batch = bytearray(build_batch(records, codec_id, deltas))
    _BASE_OFFSET.pack_into(batch, 0, records[0].offset)
    _DELTA.pack_into(batch, _DELTA_AT, next_offset - 1 - records[0].offset)
    _CRC.pack_into(batch, _CRC_AT, calc_crc32c(memoryview(batch)[_CHECKED_AT:]))
    return bytes(batch)


def read_records(batch: bytes) -> list[LogRecord]:
    """Return records with their offsets and the times a reader sees; null headers stay null."""
    return [
        LogRecord(one.offset, one.timestamp, one.key, one.value, tuple(one.headers))
        for one in DefaultRecordBatch(batch)
    ]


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
    return bytes(builder.build())


def expanded(batch: bytes) -> bytes:
    """Return a batch with its records decompressed; its header still names the codec."""
    named = read_header(batch).attributes & CODEC_MASK
    if not named:
        return batch
    return batch[:HEADER_BYTES] + bytes(_CODECS[named].decode(batch[HEADER_BYTES:]))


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
    if named not in _CODECS:
        raise LogError(f"a record batch with codec {named}")
    return sealed(batch[:HEADER_BYTES] + _CODECS[named].encode(batch[HEADER_BYTES:]))


def sealed(batch: bytes) -> bytes:
    """Return a batch that was changed with the length and checksum that it has now."""
    whole = bytearray(batch)
    _LENGTH.pack_into(whole, _LENGTH_AT, len(whole) - _LENGTH_END)
    _CRC.pack_into(whole, _CRC_AT, calc_crc32c(memoryview(whole)[_CHECKED_AT:]))
    return bytes(whole)


def payloads(plain: bytearray) -> Iterator[tuple[int, int, bool]]:
    """Yield where each key and value of an expanded batch begins, its size, and if it is a key."""
    end = HEADER_BYTES
    for _ in range(read_header(plain).record_count):
        length, start = decode_varint(plain, end)
        end = start + length
        _, at = decode_varint(plain, start + 1)  # behind the attributes: its time
        _, at = decode_varint(plain, at)  # its offset
        for is_key in (True, False):
            size, at = decode_varint(plain, at)
            if size >= 0:  # else it is null
                yield at, size, is_key
                at += size


def readdressed(batch: bytes, producer_id: int, epoch: int, sequence: int) -> bytes:
    """Return a batch as this transactional producer sends it."""
    header = read_header(batch)
    if header.has_gaps:  # Kafka takes none; until here its records keep the source's offsets
        batch = build_batch(read_records(batch), header.attributes & CODEC_MASK)
        header = read_header(batch)
    attributes = (header.attributes | _TRANSACTIONAL) & ~_DELETE_HORIZON
    new = header._replace(
        base_offset=0,
        leader_epoch=-1,
        attributes=attributes,
        producer_id=producer_id,
        producer_epoch=epoch,
        base_sequence=sequence,
    )
    head = bytearray(_HEADER.pack(*new))
    changed = int.from_bytes(head[_CHECKED_AT:]) ^ int.from_bytes(batch[_CHECKED_AT:HEADER_BYTES])
    difference = changed.to_bytes(HEADER_BYTES - _CHECKED_AT)
    crc = header.crc ^ _crc_of_difference(difference, len(batch) - HEADER_BYTES)
    _CRC.pack_into(head, _CRC_AT, crc)
    return b"".join((head, memoryview(batch)[HEADER_BYTES:]))


def _crc_of_difference(difference: bytes, zeros: int) -> int:
    """Return how a checksum changes when these bytes, `zeros` before the end, are flipped.

    CRC-32C is linear: crc(a ^ b) = crc(a) ^ crc(b) ^ crc(0) for equal lengths.
    """
    crc: int = calc_crc32c(difference) ^ _crc_of_zeros(len(difference))
    power = 0
    while zeros:
        if zeros & 1:
            crc = _look_up(_shift_tables(power), crc)
        zeros >>= 1
        power += 1
    return crc


@cache
def _crc_of_zeros(length: int) -> int:
    return int(calc_crc32c(bytes(length)))


@cache
def _shift_tables(power: int) -> tuple[list[int], ...]:
    """Return, by byte of a checksum, what becomes of it behind 2**power zero bytes."""
    if power == 0:
        shifted = [_shift_by_a_byte(1 << bit) for bit in range(32)]
    else:
        before = _shift_tables(power - 1)
        shifted = [_look_up(before, _look_up(before, 1 << bit)) for bit in range(32)]
    tables = []
    for byte in range(4):
        table = [0]
        for bit in range(8):
            table += [value ^ shifted[8 * byte + bit] for value in table]
        tables.append(table)
    return tuple(tables)


def _look_up(tables: tuple[list[int], ...], crc: int) -> int:
    first, second, third, fourth = tables
    return first[crc & 0xFF] ^ second[crc >> 8 & 0xFF] ^ third[crc >> 16 & 0xFF] ^ fourth[crc >> 24]


def _shift_by_a_byte(crc: int) -> int:
    for _ in range(8):
        crc = crc >> 1 ^ (0x82F63B78 if crc & 1 else 0)
    return crc
