"""The kernel in Python: the definition of what compiled.c does, and the fallback without it.

The kernel knows no codec. It reads and writes expanded batches: their records are plain, while
their header names the codec. Only a result without a codec has a checksum. `cut`, `join` and `seal`
do not verify the old one; their caller does.

The functions that return None here are shortcuts, which only the compiled kernel takes, and only
for usual input. On None their caller does the work in Python, with which tests compare them.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from typing import NamedTuple, TypeVar

from aiokafka.errors import CorruptRecordException
from aiokafka.record.util import calc_crc32c, decode_varint, encode_varint

from connectors.kernel.crc import crc_of_difference
from connectors.kernel.layout import (
    APPEND_TIME,
    CHECKED_AT,
    CODEC_MASK,
    CONTROL,
    CRC,
    CRC_AT,
    FAR,
    HEADER,
    HEADER_BYTES,
    LENGTH,
    LENGTH_AT,
    LENGTH_END,
    MAGIC,
    TRANSACTIONAL,
    BatchHeader,
    Buffer,
    Offsets,
    unpack_header,
)

__all__ = [
    "batch_sizes",
    "content_sizes",
    "crc32c",
    "crc_of_difference",
    "cut",
    "join",
    "pack",
    "pack_ranges",
    "scan",
    "seal",
    "unpack",
    "unpack_ranges",
]

_IMPOSSIBLE = "a record's length or offset is impossible"
_INT64_END = 1 << 63
_Record = TypeVar("_Record")


class RawRecord(NamedTuple):
    """A record whose key, value and headers stay encoded, so that rebuilding cannot alter them."""

    offset: int
    time_ms: int
    body: bytes


def crc32c(data: Buffer, /) -> int:
    """Return the checksum that Kafka uses."""
    return int(calc_crc32c(data))


def batch_sizes(_records: tuple[object, ...], /) -> list[int] | None:
    """Return for each `NewRecord` an upper bound of a batch with only that one."""
    return None


def content_sizes(_records: tuple[object, ...], /) -> list[int] | None:
    """Return the `size_bytes` of each `NewRecord` or `LogRecord`."""
    return None


def pack(_records: tuple[object, ...], _now_ms: int, /) -> bytes | None:
    """Return the uncompressed batch of some `NewRecord`s."""
    return None


def unpack(_plain: Buffer, _kind: type[_Record], /) -> list[_Record] | None:
    """Return the `LogRecord`s of an expanded batch; null header values read as empty."""
    return None


def pack_ranges(_ranges: tuple[tuple[int, int, int, tuple[object, ...]], ...], /) -> bytes | None:
    """Return the fields of some `RecordRange`s as the Avro of a `LinkBatch`."""
    return None


def unpack_ranges(
    _raw: Buffer, _kind: type[_Record], /
) -> list[tuple[int, int, int, list[_Record]]] | None:
    """Undo `pack_ranges`."""
    return None


def seal(head: Buffer, records: Buffer, /) -> bytes:
    """Return the batch of a header and what follows it, with its length and checksum."""
    if len(head) != HEADER_BYTES:
        raise ValueError("it has no header, or is too large")
    batch = bytearray(head)
    batch += records
    LENGTH.pack_into(batch, LENGTH_AT, len(batch) - LENGTH_END)
    CRC.pack_into(batch, CRC_AT, crc32c(memoryview(batch)[CHECKED_AT:]))
    return bytes(batch)


def scan(
    data: Buffer, from_offset: int, aborted: tuple[tuple[int, int], ...], /
) -> tuple[list[tuple[int, int]], int, int, int, int]:
    """Check the whole batches of a fetch, and find those that a committed reader gets.

    Args:
        data: What the broker returned.
        from_offset: First offset wanted.
        aborted: (producer id, first offset) of aborted transactions, by offset.

    Returns:
        Where each stretch of such batches starts and ends in `data`; the offset to go on from; the
        leader epoch of the last intact batch, or -1; where a damaged batch starts, or -1; the
        offset behind the last intact batch, or 0.
    """
    view, waiting = memoryview(data), [*reversed(aborted)]
    aborted_ids: set[int] = set()
    ranges = []
    at = start = previous_end = 0
    next_offset, leader_epoch, damaged_at = from_offset, -1, -1
    while len(view) - at >= HEADER_BYTES:
        header = unpack_header(view, at)
        end = at + header.size_bytes
        if header.magic == MAGIC and end > len(view):
            break
        is_in_order = previous_end <= header.base_offset < FAR  # no checksum covers the offset
        if (
            header.magic != MAGIC
            or not is_in_order
            or header.crc != crc32c(view[at + CHECKED_AT : end])
        ):
            damaged_at = at
            break
        previous_end, leader_epoch = header.next_offset, header.leader_epoch
        while waiting and waiting[-1][1] < previous_end:
            aborted_ids.add(waiting.pop()[0])
        is_aborted = header.attributes & TRANSACTIONAL and header.producer_id in aborted_ids
        if is_control := header.attributes & CONTROL:
            aborted_ids.discard(header.producer_id)
        if is_control or is_aborted or previous_end <= from_offset or not header.record_count:
            ranges.append((start, at))
            start = end
        at, next_offset = end, max(next_offset, previous_end)
    ranges = [(first, last) for first, last in (*ranges, (start, at)) if first < last]
    return ranges, next_offset, leader_epoch, damaged_at, previous_end


def cut(plain: Buffer, start: int, stop: int, from_offset: int, offsets: Offsets, /) -> bytes:
    """Make a batch of the records [start, stop) of an expanded one, without those before an offset.

    It has the times that a consumer sees, and no producer. It is empty if no record is left.

    Raises:
        ValueError: The records are malformed.
    """
    if len(plain) < HEADER_BYTES:
        raise ValueError("it has no header")
    header = unpack_header(plain)
    wanted = parse_records(header, plain[HEADER_BYTES:])[max(start, 0) : max(stop, 0)]
    if not (records := [record for record in wanted if record.offset >= from_offset]):
        return b""
    if offsets == Offsets.RENUMBERED:
        records = _renumbered(records, 0)
    next_offset = header.next_offset if offsets == Offsets.KEPT_WITH_END else None
    return assemble(records, header, next_offset)


def join(
    buffers: Iterable[Buffer],
    expand: Callable[[int, bytes], bytes | None],
    small_bytes: tuple[int, int, int, int, int],
    bytes_max: int,
    offsets: Offsets,
    /,
) -> tuple[bytes, int, int]:
    """Make one batch of as many leading ones as allow it, in the highest of their codecs.

    Producers leave a batch uncompressed if it is too small to gain, so codecs alternate.

    Args:
        buffers: Each holds whole batches; they are asked for one at a time.
        expand: Given a codec and compressed records, returns the plain ones, or None.
        small_bytes: By the codec of the result, the largest batch that is taken.
        bytes_max: Of the result.
        offsets: Unless they are renumbered, they have to be contiguous, in one leader epoch.

    Returns:
        The batch, and the count and size of those that it replaces; empty and 0 below two.
    """
    headers: list[BatchHeader] = []
    written, codec, largest_bytes = _Output(), 0, 0
    for header, payload in _batches_in(buffers):
        own_codec = header.attributes & CODEC_MASK
        new_codec, largest_bytes = max(codec, own_codec), max(largest_bytes, header.size_bytes)
        if new_codec >= len(small_bytes) or largest_bytes > small_bytes[new_codec]:
            break
        if offsets != Offsets.RENUMBERED and not _continues(headers, header):
            break
        plain = expand(own_codec, bytes(payload)) if own_codec else payload
        if not (records := _joinable_records(header, plain)):
            break
        if offsets == Offsets.RENUMBERED:
            records = _renumbered(records, written.record_count)
        if not written.add(records, bytes_max):
            break
        headers.append(header)
        codec = new_codec
    if len(headers) <= 1:
        return b"", 0, 0
    taken_bytes = sum(header.size_bytes for header in headers)
    return written.batch(codec, headers[0].leader_epoch), len(headers), taken_bytes


def _batches_in(buffers: Iterable[Buffer]) -> Iterator[tuple[BatchHeader, memoryview]]:
    for buffer in buffers:
        view, at = memoryview(buffer), 0
        while at < len(view):
            if len(view) - at < HEADER_BYTES:
                return
            header = unpack_header(view, at)
            start, at = at + HEADER_BYTES, at + header.size_bytes
            if at > len(view) or header.magic != MAGIC or header.record_count < 1:
                return
            yield header, view[start:at]


def _continues(before: Sequence[BatchHeader], header: BatchHeader) -> bool:
    place = header.base_offset, header.leader_epoch
    follows = not before or place == (before[-1].next_offset, before[-1].leader_epoch)
    return follows and not header.has_gaps


def _joinable_records(header: BatchHeader, plain: Buffer | None) -> list[RawRecord]:
    try:
        records = [] if plain is None else parse_records(header, plain)
    except ValueError:
        return []
    return records if all(-FAR < record.time_ms < FAR for record in records) else []


def _renumbered(records: Iterable[RawRecord], first: int) -> list[RawRecord]:
    return [RawRecord(n, time_ms, body) for n, (_, time_ms, body) in enumerate(records, first)]


def _wrapped(value: int) -> int:
    """Times overflow as in Java, where Kafka's own clients add and subtract them."""
    return (value + _INT64_END) % (2 * _INT64_END) - _INT64_END


def parse_records(header: BatchHeader, plain: Buffer) -> list[RawRecord]:
    """Return the records that follow a header; raises `ValueError` if they are malformed."""
    if not -FAR < header.base_offset < FAR:
        raise ValueError(_IMPOSSIBLE)
    size, end, previous_delta, records = len(plain), 0, -1, []
    padded = b"".join((plain, bytes(8)))  # aiokafka's decoder checks no bounds; a zero stops it
    has_append_time = header.attributes & APPEND_TIME
    for _ in range(header.record_count):
        try:
            length, start = decode_varint(padded, end)
            time_delta, at = decode_varint(padded, start + 1)  # the first byte is unused
            offset_delta, at = decode_varint(padded, at)
        except (CorruptRecordException, ValueError):
            raise ValueError(_IMPOSSIBLE) from None
        end = start + length
        if not (at < end <= size and previous_delta < offset_delta <= header.last_offset_delta):
            raise ValueError(_IMPOSSIBLE)
        previous_delta = offset_delta
        time_ms = header.last_time_ms if has_append_time else header.first_time_ms + time_delta
        if not -FAR < time_ms < FAR:
            time_ms = _wrapped(time_ms)
        records.append(RawRecord(header.base_offset + offset_delta, time_ms, padded[at:end]))
    if end != size:
        raise ValueError("it holds more records than it counts")
    return records


def assemble(
    records: Sequence[RawRecord], like: BatchHeader, next_offset: int | None = None
) -> bytes:
    """Make an expanded batch with the codec and leader epoch of another one."""
    written = _Output()
    written.add(records, FAR)
    return written.batch(like.attributes & CODEC_MASK, like.leader_epoch, next_offset)


class _Output:
    """A batch that is being written."""

    def __init__(self) -> None:
        self.record_count = 0
        self._plain = bytearray()
        self._base_offset = self._next_offset = self._first_time_ms = self._last_time_ms = 0

    def add(self, records: Sequence[RawRecord], bytes_max: int) -> bool:
        """Add all of them, or none if the batch would get too large."""
        if not self.record_count:
            self._base_offset, self._first_time_ms, _ = records[0]
            self._last_time_ms = self._first_time_ms
        plain, size = self._plain, len(self._plain)
        for offset, time_ms, body in records:
            prefix, delta = bytearray(1), time_ms - self._first_time_ms
            encode_varint(delta if -FAR < delta < FAR else _wrapped(delta), prefix.append)
            encode_varint(offset - self._base_offset, prefix.append)
            encode_varint(len(prefix) + len(body), plain.append)
            plain += prefix
            plain += body
        if HEADER_BYTES + len(plain) > bytes_max:
            del plain[size:]
            return False
        self.record_count += len(records)
        self._next_offset = records[-1].offset + 1
        self._last_time_ms = max(self._last_time_ms, *(record.time_ms for record in records))
        return True

    def batch(self, codec: int, leader_epoch: int, next_offset: int | None = None) -> bytes:
        """Return what was added; it covers the offsets up to `next_offset`."""
        end = self._next_offset if next_offset is None else next_offset
        header = BatchHeader(
            base_offset=self._base_offset,
            length=HEADER_BYTES + len(self._plain) - LENGTH_END,
            leader_epoch=leader_epoch,
            magic=MAGIC,
            crc=0,
            attributes=codec,
            last_offset_delta=end - 1 - self._base_offset,
            first_time_ms=self._first_time_ms,
            last_time_ms=self._last_time_ms,
            producer_id=-1,
            producer_epoch=-1,
            base_sequence=-1,
            record_count=self.record_count,
        )
        head = HEADER.pack(*header)
        return head + self._plain if codec else seal(head, self._plain)
