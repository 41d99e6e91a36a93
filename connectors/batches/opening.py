"""Turns fetched batches into records, a bounded amount at a time."""

from bisect import bisect_left
from collections import deque
from collections.abc import Iterable, Iterator
from itertools import accumulate
from typing import Final

from connectors.batches.decompression import OPEN_BYTES
from connectors.batches.record_batch import expanded, read_header, read_records
from connectors.errors import CorruptBatchError, for_partition
from connectors.kernel.selection import kernel
from connectors.log import FetchedBatches, LogRecord, RecordRange, TopicPartition, plain_headers

TURN_BYTES: Final = 64 << 10  # of one partition, compressed; its last batch may exceed that
_RECORD_OVERHEAD_BYTES: Final = 150  # what even an empty record takes in memory


def in_turns(results: Iterable[FetchedBatches]) -> Iterator[list[FetchedBatches]]:
    """Divide a fetch so that its partitions take turns, and none waits for another's backlog.

    For example, a fetch has 1 MiB of partitions 0 and 1, and one record of partition 2. The first
    turn has `TURN_BYTES` of each of the two, and that record.
    """
    queues: dict[TopicPartition, deque[FetchedBatches]] = {}
    for result in results:
        queues.setdefault(result[:2], deque()).append(result)
    waiting = [*queues.values()]
    while len(waiting) > 1:
        yield [part for queue in waiting for part in _take_turn(queue)]
        waiting = [queue for queue in waiting if queue]
    yield from map(list, waiting)


def _take_turn(queue: deque[FetchedBatches]) -> Iterator[FetchedBatches]:
    room_bytes = TURN_BYTES
    while queue and room_bytes > 0:
        result = queue.popleft()
        batches = result.batches
        count = bisect_left([*accumulate(map(len, batches))], room_bytes) + 1
        if count < len(batches):
            end = _offset_before(result, count)
            queue.appendleft(result._replace(from_offset=end, batches=batches[count:]))
            result = result._replace(
                to_offset=end, batches=batches[:count], error=None, leader_epoch=None
            )
        room_bytes -= sum(map(len, result.batches))
        yield result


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
