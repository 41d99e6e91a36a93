"""Turns fetched batches into records, a bounded amount at a time."""

from collections.abc import Iterable, Iterator
from typing import Final

from connectors.batches.decompression import OPEN_BYTES
from connectors.batches.record_batch import expanded, read_header, read_records
from connectors.errors import CorruptBatchError, for_partition
from connectors.kernel.selection import kernel
from connectors.log import FetchedBatches, LogRecord, RecordRange, plain_headers

_RECORD_OVERHEAD_BYTES: Final = 150  # what even an empty record takes in memory


def opened(results: Iterable[FetchedBatches]) -> Iterator[list[RecordRange]]:
    """Decompress a fetch in portions of `OPEN_BYTES` and one more batch.

    Raises:
        CorruptBatchError: A batch cannot be decoded. The records before it come first.
    """
    ranges: list[RecordRange] = []
    size = 0
    for fetched in results:
        start = fetched.from_offset
        records: list[LogRecord] = []
        for index, batch in enumerate(fetched.batches):
            if size >= OPEN_BYTES:
                end = _offset_before(fetched, index)
                yield [*ranges, RecordRange(fetched.partition, start, end, records)]
                ranges, records, start, size = [], [], end, 0
            try:
                plain = expanded(batch)
                contents = kernel.unpack(plain, LogRecord) or _read(batch)
            except CorruptBatchError as error:
                end = _offset_before(fetched, index)
                yield [*ranges, RecordRange(fetched.partition, start, end, records)]
                raise for_partition(error, (fetched.topic, fetched.partition)) from None
            if contents and contents[0].offset < start:
                contents = [record for record in contents if record.offset >= start]
            records += contents
            size += _RECORD_OVERHEAD_BYTES * len(contents) + len(plain)
        ranges.append(RecordRange(fetched.partition, start, fetched.to_offset, records))
    yield ranges


def _offset_before(fetched: FetchedBatches, index: int) -> int:
    """Return where the batches before the one at `index` end."""
    return read_header(fetched.batches[index - 1]).next_offset if index else fetched.from_offset


def _read(batch: bytes) -> list[LogRecord]:
    return [
        record._replace(headers=plain_headers(record.headers)) if record.headers else record
        for record in read_records(batch)
    ]
