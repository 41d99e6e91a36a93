"""Records in Kafka's batches: what is written, and taken or refused, as a whole."""

from collections.abc import Sequence
from typing import Final

from aiokafka import TopicPartition
from aiokafka.producer.message_accumulator import BatchBuilder
from aiokafka.record.default_records import DefaultRecordBatchBuilder

from connectors.kafka.clients import Producer
from connectors.log import NewRecord
from connectors.record_batch import HEADER_BYTES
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
            "the document, or raise the setting on this topic in every region"
        )


def grouped(records: Sequence[NewRecord], bytes_max: int) -> list[list[NewRecord]]:
    """Return the records of each batch; a larger record has one of its own."""
    groups: list[list[NewRecord]] = []
    room = 0
    for record in records:
        size = batch_bytes(record) - HEADER_BYTES
        if size > room:
            groups.append([])
            room = bytes_max - HEADER_BYTES
        groups[-1].append(record)
        room -= size
    return groups


def make_batches(
    producer: Producer, records: Sequence[NewRecord], bytes_max: int
) -> list[BatchBuilder]:
    """Put records into batches of aiokafka's producer."""
    batches: list[BatchBuilder] = []
    for group in grouped(records, bytes_max):
        batch = producer.create_batch()
        for key, value, headers, time_ms in group:
            added = batch.append(timestamp=time_ms, key=key, value=value, headers=list(headers))
            assert added is not None, "a batch had less room than it said"
        batch.close()
        batches.append(batch)
    return batches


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
