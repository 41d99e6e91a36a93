"""Records in Kafka's batches: what is written, and taken or refused, as a whole."""

import time
from bisect import bisect_right
from collections.abc import Sequence
from itertools import accumulate
from typing import Final

from aiokafka import TopicPartition
from aiokafka.producer.message_accumulator import BatchBuilder
from aiokafka.record.default_records import DefaultRecordBatchBuilder

from connectors.batches.compression import ENCODERS
from connectors.batches.record_batch import build_batch, read_header, readdressed_parts
from connectors.kernel.layout import CHECKED_AT, HEADER_BYTES
from connectors.kernel.selection import kernel
from connectors.log import NewRecord
from schemas.errors import OutcomeUnknownError, RecordTooLargeError

BATCH_BYTES: Final = 262_144  # less where a topic takes less; one larger record passes


def batch_bytes(record: NewRecord) -> int:
    """Return an upper bound of a batch with only this record, before compression."""
    size: int = DefaultRecordBatchBuilder.estimate_size_in_bytes(
        record.key, record.value, list(record.headers)
    )
    return size


def check_size(topic: str, size: int, limit: int) -> None:
    """Raise `RecordTooLargeError` for a batch that is over its topic's limit."""
    if size > limit:
        raise RecordTooLargeError(
            f"a batch of {size:,} bytes exceeds max.message.bytes of {topic} ({limit:,}): split "
            "the document, or raise the setting on this topic in every region, and "
            "kafka.client.max_request_size if that is lower"
        )


def batch_sizes(records: Sequence[NewRecord]) -> list[int]:
    """Return each record's `batch_bytes`."""
    return kernel.batch_sizes(tuple(records)) or [*map(batch_bytes, records)]


def build_batches(
    records: Sequence[NewRecord], sizes: Sequence[int], bytes_max: int, codec_id: int
) -> list[bytes]:
    """Put records with these `batch_sizes` into batches; a larger record has one of its own."""
    before = [0, *accumulate([size - HEADER_BYTES for size in sizes])]
    batches, start, now_ms = [], 0, time.time_ns() // 1_000_000
    while start < len(records):
        stop = max(start + 1, bisect_right(before, before[start] + bytes_max - HEADER_BYTES) - 1)
        group, start = tuple(records[start:stop]), stop
        batches.append(_compressed(kernel.pack(group, now_ms) or build_batch(group), codec_id))
    return batches


def _compressed(plain: bytes, codec_id: int) -> bytes:
    """Never larger than the plain batch, by which the topic's limit was checked."""
    if not codec_id:
        return plain
    # The attributes, which name the codec, are the first two bytes that the checksum covers.
    head = plain[:CHECKED_AT] + codec_id.to_bytes(2) + plain[CHECKED_AT + 2 : HEADER_BYTES]
    records = ENCODERS[codec_id](memoryview(plain)[HEADER_BYTES:])
    return min(plain, kernel.seal(head, records), key=len)


class BuiltBatch(BatchBuilder):  # type: ignore[misc] # aiokafka is untyped
    """Gives aiokafka's producer a finished batch."""

    def __init__(self, batch: bytes) -> None:
        self._buffer, self._closed = batch, True
        self._relative_offset = read_header(batch).record_count

    def _set_producer_state(self, producer_id: int, epoch: int, sequence: int) -> None:
        address = (producer_id, epoch, sequence)
        self._buffer = b"".join(readdressed_parts(self._buffer, *address, is_transactional=False))


def offsets_of(
    place: TopicPartition, batches: Sequence[BatchBuilder], firsts: Sequence[int]
) -> list[int]:
    """Return the offset of every record, given those of the batches' first ones."""
    if min(firsts) < 0:  # a repeated batch, and the broker forgot where the first one stands
        raise OutcomeUnknownError(f"append to {place.topic}/{place.partition}: it is there twice")
    return [
        first + index
        for first, batch in zip(firsts, batches, strict=True)
        for index in range(batch.record_count())
    ]
