"""Decides which bytes go to a partition next: joins small batches, splits refused ones. Pure.

A Produce request carries one batch of a partition, so a backlog of one-record batches would take
a round trip for each record.
"""

from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from connectors.errors import RecordRefusedError, UnreadableBatchError
from connectors.log import EpochOffset, TopicPartition, Written
from connectors.record_batch import (
    CODEC_MASK,
    HEADER_BYTES,
    BatchHeader,
    RawRecord,
    can_share_batch,
    compressed,
    compressed_together,
    raw_records,
    read_header,
    renumbered,
    split_at,
)

# A batch with more of either is worth its own round trip, and stays closed.
SMALL_BYTES: Final = 16_384
SMALL_RECORDS: Final = 100
JOINED_BYTES: Final = 262_144  # before compression
_RECORD_PREFIX_BYTES: Final = 21  # at most: length, attributes, time and offset


class BatchQueue:
    """The batches for one partition in one transaction.

    Args:
        tp: The partition.
        batches: In order.
        limit_bytes: The largest batch that the partition accepts.
        preferred_bytes: Larger batches are split even if it accepts them.

    Attributes:
        offsets: Where the first record of each written batch stands.
        refused: Why nothing more can be written.
    """

    def __init__(
        self,
        tp: TopicPartition,
        batches: Iterable[bytes],
        limit_bytes: int,
        preferred_bytes: int | None = None,
    ) -> None:
        self.offsets: list[int] = []
        self.refused: RecordRefusedError | None = None
        self._tp = tp
        self._rest = deque(batches)
        self._written: list[bytes] = []
        self._limit_bytes = limit_bytes
        self._bytes_max = min(limit_bytes, preferred_bytes or limit_bytes)
        self._records_max = 1 << 31
        self._offered: list[int] = []  # the record count of each batch in the last offer

    @property
    def has_more(self) -> bool:
        """Whether there is something to offer."""
        return bool(self._rest) and self.refused is None

    @property
    def must_split(self) -> bool:
        """Whether the next offer has to open a batch, which may be very large."""
        count = read_header(self._rest[0]).record_count
        return count > self._records_max or (count > 1 and len(self._rest[0]) > self._bytes_max)

    def offer(self) -> bytes | None:
        """Return the batch to send next, or None if it cannot be made small enough."""
        while self.must_split:
            count = read_header(self._rest[0]).record_count
            index = self._records_max if count > self._records_max else count // 2
            try:
                head, self._rest[0] = split_at(self._rest[0], index)
            except UnreadableBatchError as error:
                cause = f"its batch has to be split, but {error}"
                self.refused = RecordRefusedError(*self._tp, error.offset, cause)
                return None
            self._rest.appendleft(head)
        first = self._rest[0]
        self._offered = [read_header(first).record_count]
        if len(first) > self._limit_bytes:
            cause = (
                f"it has {len(first):,} bytes, and max.message.bytes allows {self._limit_bytes:,}"
            )
            self.refuse(cause, is_too_large=True)
            return None
        return (self._joined() if len(self._rest) > 1 else None) or first

    def accept(self, base_offset: int) -> None:
        """Note where the last offer was written."""
        for count in self._offered:
            self._written.append(self._rest.popleft())
            self.offsets.append(base_offset)
            base_offset += count

    def refuse(self, cause: str, index: int | None = None, *, is_too_large: bool = False) -> None:
        """Offer fewer records until the refused one stands alone; Kafka may name its `index`."""
        count = sum(self._offered)
        if count > 1:
            self._records_max = count // 2 if index is None else max(1, min(index, count - 1))
        else:
            offset = read_header(self._rest[0]).base_offset
            self.refused = RecordRefusedError(*self._tp, offset, cause, is_too_large=is_too_large)

    def result(self, end: EpochOffset | None) -> Written:
        """Return how far it got."""
        return Written(self._written, self.offsets, [*self._rest], end, self.refused)

    def _joined(self) -> bytes | None:
        """Join the small batches at the front, if there are several."""
        room = min(JOINED_BYTES, self._bytes_max // 2)  # compression may add a little
        headers: list[BatchHeader] = []
        records: list[RawRecord] = []
        for batch in self._rest:
            header = read_header(batch)
            is_small = len(batch) <= SMALL_BYTES and header.record_count <= SMALL_RECORDS
            if not is_small or len(records) + header.record_count > self._records_max:
                break
            try:
                more = raw_records(batch, room)
            except UnreadableBatchError:  # it goes alone, and unopened
                break
            room -= sum(len(record.body) + _RECORD_PREFIX_BYTES for record in more)
            if room < 0 or not can_share_batch(more):
                break
            headers.append(header)
            records += more
        if len(headers) <= 1:
            return None
        self._offered = [header.record_count for header in headers]
        # Producers leave a batch uncompressed if it is too small to gain, so codecs alternate.
        return renumbered(records, max(headers, key=lambda header: header.attributes & CODEC_MASK))


def compress_joining(expanded_batches: Sequence[bytes]) -> Iterator[bytes]:
    """As `compressed` for each batch, but join small ones first, while they are open anyway.

    Otherwise a `BatchQueue` would decompress and compress them once more. Records keep their
    offsets, codec and leader epoch.

    Raises:
        LogError: As `compressed`.
    """
    runs: list[list[bytes]] = []
    previous, room = None, 0
    for batch in expanded_batches:
        header = read_header(batch) if len(batch) >= HEADER_BYTES else None
        if header and not _is_worth_joining(header):
            header = None
        room -= len(batch)
        if header and previous and room >= 0 and _continues(previous, header):
            runs[-1].append(batch)
        else:
            runs.append([batch])
            room = JOINED_BYTES - len(batch)
        previous = header
    for run in runs:
        joined = compressed_together(run) if len(run) > 1 else None
        yield from map(compressed, run) if joined is None else (joined,)


def _is_worth_joining(header: BatchHeader) -> bool:
    is_compressed = bool(header.attributes & CODEC_MASK)  # else its own checksum still covers it
    return is_compressed and not header.has_gaps and 0 < header.record_count <= SMALL_RECORDS


def _continues(previous: BatchHeader, header: BatchHeader) -> bool:
    return (
        header.base_offset == previous.next_offset
        and header.leader_epoch == previous.leader_epoch
        and header.attributes == previous.attributes
    )
