"""Reads a table's output after a takeover, once for all the partitions that a node has got."""

import asyncio
from collections.abc import Callable, Mapping
from dataclasses import dataclass, field
from typing import Final

from connectors.log import Log, LogRecord, PartitionOffsets
from connectors.records import batches_until
from schemas.partitioning import partition_of_key
from streams.state.crdt.entity import Entity
from streams.state.merged.layout import TopicLayout
from streams.state.merged.output import Delete, ReadContents
from streams.state.merged.records import VERSION_HEADER, version_of
from streams.state.tables.published import PublishedRows
from streams.state.tables.rows import entity_id_in
from transport.aio.shared_question import SharedQuestion

GATHERING_S: Final = 0.05  # for the publishers that begin together


@dataclass(eq=False, slots=True)
class OutputReading:
    """What the publisher of one state partition wants read, and what was found for it.

    Attributes:
        entity_id_of: Returns the row that a key of the output stands for.
    """

    number: int
    layout: TopicLayout
    bounds: Mapping[int, PartitionOffsets]
    entities: Mapping[str, Entity]
    entity_id_of: Callable[[bytes], str]
    rows: PublishedRows
    last_records: dict[int, LogRecord] = field(default_factory=dict)
    last_deletes: dict[int, Delete] = field(default_factory=dict)
    misplaced: int | None = None

    def add(self, partition: int, entity_id: str, record: LogRecord) -> None:
        """Take a record of one of its rows."""
        if self.layout.partition_of(record.key or b"", self.number) != partition:
            self.misplaced = partition
            return
        entity, last_delete = self.entities.get(entity_id), self.rows.last_delete
        # A million rows share their ids with the entities.
        self.rows.add(entity_id if entity is None else entity.entity_id, record)
        self.last_records[partition] = record
        if self.rows.last_delete is not last_delete and self.rows.last_delete:
            self.last_deletes[partition] = self.rows.last_delete

    def contents(self) -> ReadContents:
        """Return what was found, besides the rows."""
        rows = self.rows
        return ReadContents(
            rows.highest_version,
            rows.has_foreign_records,
            self.last_deletes,
            rows.next_offset,
            self.last_records,
            self.misplaced,
        )


class OutputReader:
    """The reader of one table on one node.

    Args:
        log_: The region's Kafka.
        topic: The output.
        state_partitions: How many the region has.
    """

    def __init__(self, log_: Log, topic: str, state_partitions: int) -> None:
        self._log = log_
        self._topic = topic
        self._state_partitions = state_partitions
        self._waiting: list[OutputReading] = []
        self._read_next = SharedQuestion(
            self._read_waiting, gather=lambda: asyncio.sleep(GATHERING_S)
        )

    def owner_of(self, entity_id: str) -> int:
        """Return the state partition of a row, or the one that looks after a stranger's key."""
        return partition_of_key(entity_id.encode(errors="surrogatepass"), self._state_partitions)

    async def read(self, reading: OutputReading) -> None:
        """Fill a reading; raises `LogError`."""
        if not reading.layout.key_partitions:
            await self._read_own(reading)
            return
        self._waiting.append(reading)
        try:
            await self._read_next()
        finally:
            if reading in self._waiting:
                self._waiting.remove(reading)

    async def _read_own(self, reading: OutputReading) -> None:
        number = reading.number
        start, _, end, _ = reading.bounds[number]
        async for _, records in batches_until(
            self._log, self._topic, {number: start}, {number: end}
        ):
            for record in records:
                entity_id = entity_id_in(record.headers) or reading.entity_id_of(record.key or b"")
                reading.add(number, entity_id, record)

    async def _read_waiting(self) -> None:
        waiting, self._waiting = self._waiting, []
        for name in {reading.layout.name for reading in waiting}:  # one, unless it was recreated
            await self._read_keyed([one for one in waiting if one.layout.name == name])

    async def _read_keyed(self, readings: list[OutputReading]) -> None:
        by_owner = {reading.number: reading for reading in readings}
        numbers, entity_id_of = readings[0].bounds, readings[0].entity_id_of
        starts = {n: max(one.bounds[n].start_offset for one in readings) for n in numbers}
        ends = {n: max(one.bounds[n].high_watermark for one in readings) for n in numbers}
        strays = {n: await self._stray_keys(n, range(starts[n], ends[n])) for n in numbers}
        has_foreign_records = False
        async for partition, records in batches_until(self._log, self._topic, starts, ends):
            stray_offsets = strays[partition]
            for record in records:
                key = record.key or b""
                if key in stray_offsets:
                    has_foreign_records |= version_of(record.headers) is None
                    if stray_offsets[key] < record.offset:  # it is superseded
                        del stray_offsets[key]
                entity_id = entity_id_in(record.headers) or entity_id_of(key)
                if reading := by_owner.get(self.owner_of(entity_id)):
                    reading.add(partition, entity_id, record)
        for reading in readings:
            reading.rows.has_foreign_records |= has_foreign_records
        for key in (key for keys in strays.values() for key in keys):
            entity_id = entity_id_of(key)
            if reading := by_owner.get(self.owner_of(entity_id)):
                reading.rows.doubt(entity_id, key)

    async def _stray_keys(self, partition: int, offsets: range) -> dict[bytes, int]:
        return dict(await self._log.stray_keys((self._topic, partition), offsets, VERSION_HEADER))
