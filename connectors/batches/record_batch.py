"""Kafka's record batches (format v2) as bytes: checked, joined, cut and readdressed.

The header has 61 bytes. Producing a batch again changes a few of its fields; the checksum is
updated from these alone, so the checksum that the first producer made still covers the records,
and the cost does not grow with the batch.

The kernel rewrites the records of small batches, which are joined, and of those that cannot be
produced as they are: with gaps that compaction left, beginning before the wanted offset, or with
the broker's append time, which a topic with `CreateTime` refuses. A rewritten batch gets a new
checksum, so the old one is always verified first.

Messages of older formats become such batches when a fetch is scanned; nothing else meets them.
"""

import struct
from collections.abc import Iterable, Iterator, Sequence
from typing import Final, NamedTuple

from aiokafka.errors import CorruptRecordException
from aiokafka.record.default_records import DefaultRecordBatch, DefaultRecordBatchBuilder
from aiokafka.record.util import decode_varint

from connectors.batches.compression import ENCODERS, compress
from connectors.batches.compression import ZSTD as ZSTD  # noqa: PLC0414
from connectors.batches.decompression import decompress
from connectors.batches.old_formats import convert, entry_end, is_old
from connectors.errors import CorruptBatchError, UnreadableBatchError
from connectors.kernel.layout import (
    APPEND_TIME,
    CHECKED_AT,
    CODEC_MASK,
    CRC,
    CRC_AT,
    DELETE_HORIZON,
    FAR,
    HEADER,
    LENGTH,
    LENGTH_AT,
    LENGTH_END,
    MAGIC,
    TRANSACTIONAL,
    Buffer,
    Offsets,
    unpack_header,
)
from connectors.kernel.layout import HEADER_BYTES as HEADER_BYTES  # noqa: PLC0414
from connectors.kernel.layout import BatchHeader as BatchHeader  # noqa: PLC0414
from connectors.kernel.reference import assemble, parse_records
from connectors.kernel.selection import KERNEL_NAME, KernelName, kernel
from connectors.log import LogRecord, NewRecord
from schemas.errors import LogError

EXPANDED_BYTES_MAX: Final = 128 << 20  # of the records of a batch that is opened
JOINED_BYTES: Final = 999_000  # before compression; within Kafka's default max.message.bytes
# By codec (none, gzip, snappy, lz4, zstd), the largest batch that is joined with others. Writing it
# again takes about as long as sending it alone, 100 µs; that time follows the compressed size.
SMALL_BYTES: Final = (64 << 10, 1 << 10, 20 << 10, 20 << 10, 6 << 10)
SMALL_EXPANDED_BYTES: Final = 256 << 10
SMALL_RECORDS: Final = 32 if KERNEL_NAME == KernelName.PYTHON else FAR  # there, each record costs

_LEADING: Final = struct.Struct(">qiibIh")  # the fields up to the attributes
_PRODUCER: Final = struct.Struct(">qhi")
_PRODUCER_AT: Final = 43
_NO_TIMESTAMP: Final = -1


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


def read_header(batch: Buffer) -> BatchHeader:
    """Read a batch's header.

    Raises:
        LogError: It is not of format v2.
    """
    header = unpack_header(batch)
    if header.magic != MAGIC:
        raise LogError(f"a record batch of format v{header.magic}, where v{MAGIC} is expected")
    return header


def names_codec(batch: Buffer) -> bool:
    """Tell whether these bytes begin with a header that says that the records are compressed."""
    return len(batch) >= HEADER_BYTES and bool(unpack_header(batch).attributes & CODEC_MASK)


def split_batches(data: Buffer) -> Iterator[tuple[BatchHeader, bytes]]:
    """Yield the whole batches of a fetch; the last one may be cut off, and is left out.

    So are messages of older formats, which have no producer and are in no transaction.
    """
    at = 0
    while at + HEADER_BYTES <= len(data) and (end := entry_end(data, at)) <= len(data):
        if not is_old(data, at):
            batch = bytes(data[at:end])
            yield read_header(batch), batch
        at = end


def first_batch_bytes(data: Buffer) -> int:
    """Return how many bytes the first batch of a fetch has, of which only a part may be here."""
    return (
        int(LENGTH_END + LENGTH.unpack_from(data, LENGTH_AT)[0]) if len(data) >= LENGTH_END else 0
    )


def scan_fetch(
    data: Buffer,
    from_offset: int,
    aborted: Iterable[tuple[int, int]],
    *,
    is_for_producing: bool = True,
    joined_bytes: int = JOINED_BYTES,
) -> Scan:
    """Return the committed batches of a fetch; they are copies, so its buffer can be used again.

    Args:
        data: What the broker returned.
        from_offset: First offset wanted.
        aborted: (producer id, first offset) of the aborted transactions in `data`.
        is_for_producing: If not, no v2 batch is rewritten, and the first may begin too early.
        joined_bytes: Small batches with contiguous offsets are joined up to this size before
            compression. Their records keep their offsets.
    """
    view, waiting = memoryview(data), tuple(sorted(aborted, key=lambda pair: pair[1]))
    ranges, next_offset, epoch, damaged_at, previous_end = kernel.scan(view, from_offset, waiting)
    # The kernel stops at an old message; a short last one is left to the next fetch.
    if is_old(view, max(damaged_at, 0)):
        converted, damage = convert(view, from_offset, EXPANDED_BYTES_MAX)
        scan = scan_fetch(
            converted,
            from_offset,
            waiting,
            is_for_producing=is_for_producing,
            joined_bytes=joined_bytes,
        )
        return scan._replace(error=scan.error or damage)
    batches: list[bytes] = []
    error: LogError | None = None
    at = 0
    try:
        for start, end in ranges:
            at = start
            while at < end:
                if is_for_producing:
                    batch, size = _portable(view[at:end], from_offset, joined_bytes)
                else:
                    size = unpack_header(view, at).size_bytes
                    batch = bytes(view[at : at + size])
                if batch:
                    batches.append(batch)
                at += size
    except CorruptBatchError as malformed:
        error = malformed
        _, next_offset, epoch, _, _ = kernel.scan(view[:at], from_offset, ())
    if error is None and damaged_at >= 0:
        error = _damage(view[damaged_at:], from_offset, previous_end)
    return Scan(batches, next_offset, epoch if epoch >= 0 else None, error)


def _damage(data: memoryview, from_offset: int, previous_end: int) -> LogError:
    """Say what is wrong with the first batch."""
    header = unpack_header(data)
    first = header.base_offset if previous_end <= header.base_offset < FAR else previous_end
    # Either count may be the damaged field. Skipping by the smaller one loses no more.
    count = min(header.record_count, header.last_offset_delta + 1)
    offset = max(first, from_offset)
    is_intact = header.crc == kernel.crc32c(data[CHECKED_AT : header.size_bytes])
    cause = "its offset is out of order" if is_intact else "its CRC is wrong"
    if header.magic != MAGIC:
        cause = f"it names the unknown format v{header.magic}"
    return CorruptBatchError(offset, max(offset + 1, first + count), cause)


def _portable(checked: memoryview, from_offset: int, joined_bytes: int) -> tuple[bytes, int]:
    """Return the first batch or batches as one that can be produced, and the size that they had.

    One with gaps is rebuilt here, too, so that it has about its final size when limits are checked.
    """
    header = unpack_header(checked)
    size, is_whole = header.size_bytes, header.base_offset >= from_offset
    if is_whole and header.record_count <= SMALL_RECORDS and size < min(len(checked), joined_bytes):
        batch, _, taken_bytes = joined([checked], joined_bytes, Offsets.KEPT)
        if batch:
            return batch, taken_bytes
    batch = bytes(checked[:size])
    if header.has_gaps or not is_whole or header.attributes & APPEND_TIME:
        plain = _cut(expanded(batch), 0, FAR, Offsets.KEPT_WITH_END, from_offset)
        batch = plain and compressed(plain)
    return batch, size


def joined(checked: Iterable[Buffer], bytes_max: int, offsets: Offsets) -> tuple[bytes, int, int]:
    """As the kernel's `join`, for small batches whose checksums were verified."""
    plain, count, size = kernel.join(checked, expand_small, SMALL_BYTES, bytes_max, offsets)
    return plain and compressed(plain), count, size


def expand_small(codec_id: int, payload: bytes) -> bytes | None:
    """Return the records of a batch that is to be joined; None if they are too many or damaged."""
    return decompress(codec_id, payload, SMALL_EXPANDED_BYTES)


def verified(batch: bytes) -> bytes:
    """Return a batch; raises `CorruptBatchError` if its checksum is wrong."""
    header = read_header(batch)
    if header.crc != kernel.crc32c(memoryview(batch)[CHECKED_AT:]):
        raise CorruptBatchError(header.base_offset, header.next_offset)
    return batch


def _cut(
    plain: bytes, start: int, stop: int, offsets: Offsets = Offsets.KEPT, from_offset: int = -FAR
) -> bytes:
    """As the kernel's `cut`, but raise `CorruptBatchError`."""
    try:
        return kernel.cut(plain, start, stop, from_offset, offsets)
    except ValueError as error:
        header = read_header(plain)
        raise CorruptBatchError(header.base_offset, header.next_offset, str(error)) from error


def pieces(batch: bytes, bytes_max: int) -> Iterator[bytes]:
    """Yield a batch, halved until each piece is small enough or cannot be split."""
    if len(batch) <= bytes_max or read_header(batch).record_count <= 1:
        yield batch
        return
    try:
        plain = expanded(verified(batch))
    except UnreadableBatchError:
        yield batch
        return
    yield from _halved(plain, bytes_max, bytes_max * len(plain) // len(batch))


def _halved(plain: bytes, bytes_max: int, plain_bytes_max: int) -> Iterator[bytes]:
    """Compress only the pieces that are likely to fit."""
    middle = read_header(plain).record_count // 2
    for half in filter(None, (_cut(plain, 0, middle), _cut(plain, middle, FAR))):
        if read_header(half).record_count == 1:
            yield compressed(half)
        elif len(half) <= plain_bytes_max and len(piece := compressed(half)) <= bytes_max:
            yield piece
        else:
            yield from _halved(half, bytes_max, plain_bytes_max)


def split_at(batch: bytes, index: int) -> tuple[bytes, bytes]:
    """Split a batch before one of its records, which must not be the first.

    Raises:
        CorruptBatchError: Its checksum is wrong, or its records are malformed.
        UnreadableBatchError: As `expanded`.
    """
    plain = expanded(verified(batch))
    return compressed(_cut(plain, 0, index)), compressed(_cut(plain, index, FAR))


def rebuilt(
    records: Sequence[LogRecord], next_offset: int, codec_id: int = 0, leader_epoch: int = -1
) -> bytes:
    """Make one batch of records that keep their offsets; it covers [first, next_offset)."""
    plain = build_batch(records)
    header = read_header(plain)._replace(attributes=codec_id, leader_epoch=leader_epoch)
    pairs = zip(records, parse_records(header, plain[HEADER_BYTES:]), strict=True)
    placed = [raw._replace(offset=record.offset) for record, raw in pairs]
    return compressed(assemble(placed, header, next_offset or None))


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
    return HEADER.pack(*uncompressed) + memoryview(expanded(batch))[HEADER_BYTES:]


def build_batch(
    records: Sequence[NewRecord | LogRecord], codec_id: int = 0, offsets: Sequence[int] = ()
) -> bytes:
    """Make one batch of records; those without a time get the present one."""
    builder = DefaultRecordBatchBuilder(
        magic=MAGIC,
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
        header = read_header(batch)
        pairs = zip(records, parse_records(header, expanded(batch)[HEADER_BYTES:]), strict=True)
        corrected = [
            raw._replace(time_ms=_NO_TIMESTAMP) if record.record_time_ms == _NO_TIMESTAMP else raw
            for record, raw in pairs
        ]
        return compressed(assemble(corrected, header))
    return batch


def expanded(batch: bytes, bytes_max: int = EXPANDED_BYTES_MAX) -> bytes:
    """Return a batch with its records decompressed; its header still names the codec.

    Raises:
        UnreadableBatchError: They are malformed, or would take more than `bytes_max`.
    """
    header = read_header(batch)
    if not header.attributes & CODEC_MASK:
        return batch
    plain = decompress(header.attributes & CODEC_MASK, memoryview(batch)[HEADER_BYTES:], bytes_max)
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
    header = read_header(batch)
    named = header.attributes & CODEC_MASK
    if not named:
        return batch
    if named not in ENCODERS:
        raise LogError(f"a record batch with codec {named}")
    records = compress(named, memoryview(batch)[HEADER_BYTES:], header.record_count)
    return kernel.seal(batch[:HEADER_BYTES], records)


def sealed(batch: Buffer) -> bytes:
    """Return a batch that was changed with the length and checksum that it has now."""
    return kernel.seal(batch[:HEADER_BYTES], memoryview(batch)[HEADER_BYTES:])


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


def readdressed_parts(
    batch: bytes, producer_id: int, epoch: int, sequence: int, *, is_transactional: bool = True
) -> tuple[bytes, memoryview]:
    """Return the header and the records of a batch as this producer sends it."""
    header = read_header(batch)
    if header.has_gaps:  # Kafka takes none; until here its records keep the source's offsets
        batch = compressed(_cut(expanded(verified(batch)), 0, FAR, Offsets.RENUMBERED))
        header = read_header(batch)
    attributes = header.attributes & ~(TRANSACTIONAL | DELETE_HORIZON)
    attributes |= TRANSACTIONAL if is_transactional else 0
    head = bytearray(batch[:HEADER_BYTES])
    _LEADING.pack_into(head, 0, 0, header.length, -1, MAGIC, header.crc, attributes)
    _PRODUCER.pack_into(head, _PRODUCER_AT, producer_id, epoch, sequence)
    changed = int.from_bytes(head[CHECKED_AT:]) ^ int.from_bytes(batch[CHECKED_AT:HEADER_BYTES])
    difference = changed.to_bytes(HEADER_BYTES - CHECKED_AT)
    crc = header.crc ^ kernel.crc_of_difference(difference, len(batch) - HEADER_BYTES)
    CRC.pack_into(head, CRC_AT, crc)
    return bytes(head), memoryview(batch)[HEADER_BYTES:]
