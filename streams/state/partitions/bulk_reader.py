"""Reads a backlog from Kafka without holding up the node's locks, heartbeats and writes."""

from collections.abc import AsyncGenerator
from contextlib import aclosing

from connectors.log import Log, LogRecord
from connectors.records import PORTION_RECORDS, batches_until, in_portions
from transport.aio.time_slices import SharedSlices


class BulkReader:
    """The reader of all partitions of a node.

    Attributes:
        slices: In these the partitions do all their bulk work, also on the consumer's records.
    """

    def __init__(self, log_: Log) -> None:
        self.slices = SharedSlices()
        self._log = log_

    async def portions(
        self, topic: str, partition: int, start: int, end: int
    ) -> AsyncGenerator[list[LogRecord], None]:
        """Yield the records between two offsets, each portion within a time slice.

        A read of a single portion does not queue, because a write may be waiting for it.
        """
        is_bulk = end - start > PORTION_RECORDS
        batches = batches_until(self._log, topic, {partition: start}, {partition: end})
        async with aclosing(batches):
            async for _, batch in batches:
                for portion in in_portions(batch):
                    if is_bulk:
                        await self.slices.wait()
                    yield portion
                    is_bulk = True

    async def records(
        self, topic: str, partition: int, start: int, end: int
    ) -> AsyncGenerator[LogRecord, None]:
        """Yield the records of `portions`."""
        async with aclosing(self.portions(topic, partition, start, end)) as portions:
            async for portion in portions:
                for record in portion:
                    yield record
