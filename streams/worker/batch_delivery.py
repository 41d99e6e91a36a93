"""Makes Faust deliver a fetch of a state partition as one event, with its batches unopened.

Faust and aiokafka spend longer on each event than applying a change takes. An event has the
offset of its first record, so nothing of it is committed before all of it is acknowledged.

The private names are aiokafka's; `tests/unit/test_private_names.py` fails when one moves.
"""

# ruff: noqa: SLF001

import time
from collections.abc import Iterator
from functools import partial
from typing import Any, Final, NamedTuple

from aiokafka import ConsumerRecord
from aiokafka.consumer.fetcher import Fetcher, PartitionRecords
from aiokafka.record.memory_records import MemoryRecords

from connectors.batches.opening import opened
from connectors.batches.record_batch import read_header, scan_fetch
from connectors.errors import CorruptBatchError
from connectors.kafka import clients
from connectors.kafka.clients import using
from connectors.log import FetchedBatches, LogRecord
from streams.topics import APPLIED, UNREADABLE

# Of one portion, which is applied without a turn of the event loop.
PORTION_RECORDS: Final = 256
PORTION_BYTES: Final = 256 << 10


class Delivery(NamedTuple):
    """The value of such an event. With an error, the record at `to_offset` is damaged."""

    fetched: FetchedBatches
    record_count: int
    fetched_s: float  # by `time.monotonic`, after Kafka answered

    def portions(self) -> Iterator[list[LogRecord]]:
        """Yield the records, and a stand-in for a damaged one: an error would end the node."""
        fetched = self.fetched
        try:
            for ranges in opened([fetched]):
                records = [record for part in ranges for record in part.records]
                fitting = (
                    len(records)
                    * PORTION_BYTES
                    // (1 + sum([len(r.value or b"") for r in records]))
                )
                step = max(1, min(PORTION_RECORDS, fitting))
                yield from (records[at : at + step] for at in range(0, len(records), step))
        except CorruptBatchError:  # the replay finds the batch again, and reports it
            yield [LogRecord(fetched.to_offset - 1, 0, b"", b"", UNREADABLE)]
        if fetched.error is not None:
            yield [LogRecord(fetched.to_offset, 0, b"", b"", UNREADABLE)]


class _Records:
    """aiokafka's `MemoryRecords`, which would not give its bytes back."""

    def __init__(self, data: bytes) -> None:
        self.data = data
        records = MemoryRecords(data)
        self.has_next, self.next_batch = records.has_next, records.next_batch
        self.size_in_bytes = records.size_in_bytes


class _PartitionRecords(PartitionRecords):  # type: ignore[misc] # aiokafka is untyped
    next_fetch_offset: int

    def _unpack_records(self) -> Iterator[ConsumerRecord]:
        if self._tp.topic not in APPLIED:
            yield from super()._unpack_records()
            return
        start, aborted = self.next_fetch_offset, self._aborted_transactions
        batches, end, _, error = scan_fetch(
            self._records.data, start, aborted, is_for_producing=False
        )
        self.next_fetch_offset = end + (error is not None)
        if batches or error:
            headers = [*map(read_header, batches)]
            count = sum(min(header.record_count, header.next_offset - start) for header in headers)
            topic, partition = self._tp
            delivery = Delivery(
                FetchedBatches(topic, partition, start, end, end, batches, error),
                count,
                time.monotonic(),
            )
            time_ms = headers[-1].last_time_ms if headers else 0
            size = sum(map(len, batches))
            yield ConsumerRecord(*self._tp, start, time_ms, 0, None, delivery, None, -1, size, ())


class _Fetcher(Fetcher):  # type: ignore[misc] # aiokafka is untyped
    _proc_fetch_request = using(
        Fetcher._proc_fetch_request, MemoryRecords=_Records, PartitionRecords=_PartitionRecords
    )


class BatchConsumer(clients.Consumer):
    """Gives one record, whose value is a `Delivery`, for each fetch of a state partition."""

    start: Any = using(
        clients.Consumer.start, Fetcher=partial(_Fetcher, prefetch_backoff=clients.TAKE_S)
    )
