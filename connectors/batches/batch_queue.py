"""Decides which bytes go to a partition next: joins small batches, splits refused ones. Pure.

A Produce request carries one batch of a partition, so a backlog of one-record batches would take
a round trip for each record.
"""

import contextlib
from collections import deque
from collections.abc import Iterable, Iterator, Sequence
from typing import Final

from connectors.batches.record_batch import (
    HEADER_BYTES,
    JOINED_BYTES,
    SMALL_BYTES,
    SMALL_EXPANDED_BYTES,
    SMALL_RECORDS,
    compressed,
    joined,
    pieces,
    read_header,
    split_at,
    verified,
)
from connectors.errors import RecordRefusedError, UnreadableBatchError
from connectors.kernel.layout import CODEC_MASK, LENGTH, LENGTH_AT, LENGTH_END, Offsets
from connectors.kernel.selection import kernel
from connectors.log import EpochOffset, TopicPartition, Written
from schemas.errors import LogError

_SMALL_WHEN_OPEN: Final = (SMALL_EXPANDED_BYTES,) * 5  # by codec; it is compressed anyway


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
        self._in_flight: deque[list[tuple[bytes, int]]] = deque()  # each offer's batches, counted

    @property
    def has_more(self) -> bool:
        """Whether there is something to offer."""
        return bool(self._rest) and self.refused is None

    @property
    def must_split(self) -> bool:
        """Whether the next offer has to open a batch, which may be very large."""
        count = read_header(self._rest[0]).record_count
        return count > self._records_max or (count > 1 and len(self._rest[0]) > self._bytes_max)

    @property
    def next_bytes(self) -> int:
        """About the most that the next offer holds."""
        size_bytes = len(self._rest[0])
        if size_bytes > max(SMALL_BYTES):
            return size_bytes
        joined_bytes = min(sum(map(len, self._rest)), JOINED_BYTES, self._bytes_max // 2)
        return max(size_bytes, joined_bytes)

    def prefer(self, preferred_bytes: int) -> None:
        """Split the batches that are larger from now on."""
        self._bytes_max = min(self._bytes_max, preferred_bytes)

    def prepare(self) -> None:
        """Split the next batch now if it has to be, so that `next_bytes` is that of a piece."""
        with contextlib.suppress(LogError):  # `offer` meets it again, and reports it
            while self.must_split:
                self._split_first()

    def offer(self) -> bytes | None:
        """Return the batch that follows the offers in flight; None if none can be made.

        Only without offers in flight is that a refusal, since an earlier record may be refused too.
        """
        while self.must_split:
            try:
                self._split_first()
            except UnreadableBatchError as error:
                if self._bytes_max < self._limit_bytes:  # a slow path is no reason to refuse it
                    self._bytes_max = self._limit_bytes
                    continue
                cause = f"its batch has to be split, but {error}"
                if not self._in_flight:
                    self.refused = RecordRefusedError(*self._tp, error.offset, cause)
                return None
        first = self._rest[0]
        self._offered = [read_header(first).record_count]
        if len(first) > self._limit_bytes:
            cause = f"it has {len(first):,} bytes, and a batch may have {self._limit_bytes:,}"
            if not self._in_flight:
                self._refuse_first(cause, is_too_large=True)
            return None
        batch = (self._joined() if len(self._rest) > 1 else None) or first
        self._in_flight.append([(self._rest.popleft(), count) for count in self._offered])
        return batch

    def accept(self, base_offset: int) -> None:
        """Note where the oldest offer in flight was written."""
        for batch, count in self._in_flight.popleft():
            self._written.append(batch)
            self.offsets.append(base_offset)
            base_offset += count

    def refuse(self, cause: str, index: int | None = None, *, is_too_large: bool = False) -> None:
        """Take back all offers in flight, of which the oldest was refused.

        It offers fewer records until the refused one stands alone; Kafka may name its `index`.
        """
        count = sum(count for _, count in self._in_flight[0])
        while self._in_flight:
            self._rest.extendleft(batch for batch, _ in reversed(self._in_flight.pop()))
        if count > 1:
            self._records_max = count // 2 if index is None else max(1, min(index, count - 1))
        else:
            self._refuse_first(cause, is_too_large=is_too_large)

    def result(self, end: EpochOffset | None) -> Written:
        """Return how far it got."""
        return Written(self._written, self.offsets, [*self._rest], end, self.refused)

    def _split_first(self) -> None:
        split = self._split(self._rest[0])
        self._rest.popleft()
        self._rest.extendleft(reversed(split))

    def _split(self, batch: bytes) -> Sequence[bytes]:
        if read_header(batch).record_count > self._records_max:
            return split_at(batch, self._records_max)
        split = [*pieces(batch, self._bytes_max)]
        return split if len(split) > 1 else split_at(batch, 1)  # which raises why it is whole

    def _refuse_first(self, cause: str, *, is_too_large: bool) -> None:
        offset = read_header(self._rest[0]).base_offset
        self.refused = RecordRefusedError(*self._tp, offset, cause, is_too_large=is_too_large)

    def _joined(self) -> bytes | None:
        """Join the small batches at the front, if there are several."""
        room = min(JOINED_BYTES, self._bytes_max // 2)  # compression may add a little
        counts: list[int] = []
        small = _leading_small(self._rest, self._records_max, counts)
        batch, taken, _ = joined(small, room, Offsets.RENUMBERED)
        if not batch:
            return None
        self._offered = counts[:taken]
        return batch


def _leading_small(
    batches: Iterable[bytes], records_max: int, counts: list[int]
) -> Iterator[bytes]:
    """Yield them verified, and note their record counts."""
    for batch in batches:
        count = read_header(batch).record_count
        records_max -= count
        if records_max < 0 or count > SMALL_RECORDS or len(batch) > max(SMALL_BYTES):
            return
        counts.append(count)
        yield verified(batch)


def compress_joining(expanded_batches: Sequence[bytes]) -> Iterator[bytes]:
    """As `compressed` for each batch, but join small ones first, while they are open anyway.

    Otherwise a `BatchQueue` would decompress and compress them once more. Records keep their
    offsets, codec and leader epoch.

    Raises:
        LogError: As `compressed`.
    """
    at = 0
    while at < len(expanded_batches):
        alike = _leading_alike(expanded_batches, at)
        plain, taken, _ = kernel.join(
            alike, _unchanged, _SMALL_WHEN_OPEN, JOINED_BYTES, Offsets.KEPT
        )
        yield compressed(plain or expanded_batches[at])
        at += taken or 1


def _leading_alike(expanded_batches: Sequence[bytes], start: int) -> Iterator[bytes]:
    """Yield small batches of one codec from `start` on, with the length that they have now.

    Those without a codec stay as they are: their own checksum still covers them.
    """
    first_codec = None
    for at in range(start, len(expanded_batches)):
        batch = expanded_batches[at]
        if not HEADER_BYTES <= len(batch) <= SMALL_EXPANDED_BYTES:
            return
        header = read_header(batch)
        codec = header.attributes & CODEC_MASK
        first_codec = first_codec or codec
        if not codec or codec != first_codec or header.record_count > SMALL_RECORDS:
            return
        length = LENGTH.pack(len(batch) - LENGTH_END)
        yield b"".join((batch[:LENGTH_AT], length, memoryview(batch)[LENGTH_END:]))


def _unchanged(_codec_id: int, records: bytes) -> bytes:
    return records
