"""Writes a dump's counters, sets and concurrent fields back into a region.

A counter can only be added to, so its current total is read first: otherwise restoring twice, or
into a region that still has the entity, would double it. The total comes from Kafka, because a
node may be down or behind.
"""

import asyncio
from collections.abc import AsyncIterator, Sequence
from typing import Any

from connectors.log import Log, LogRecord
from connectors.producer import StateProducer
from connectors.records import records_until
from connectors.regions import region_of
from schemas.errors import EventError
from schemas.ids import Dot
from schemas.log_trouble import RetentionOverrunError
from schemas.partitioning import partition_of
from schemas.tokens import write_token
from streams import topics
from streams.replication import read_origin
from streams.state.backup import TypedField, restoring_writes, typed_fields
from streams.state.outcomes import Position
from streams.state.partition import PartitionState
from streams.state.snapshot import SnapshotReader


class DumpRestorer:
    """Restores typed fields. It reads each partition once, when an entity first needs it.

    Args:
        log: The region's log.
        producer: Writes to that log.
        region: The log's region; empty: ask the log.
    """

    def __init__(self, log: Log, producer: StateProducer, region: str = "") -> None:
        self._log = log
        self._producer = producer
        self._region = region
        self._partition_count = 0
        self._seen: dict[int, dict[str, int]] = {}  # other regions' offsets, by partition
        self._values: dict[tuple[str, str, str], Any] = {}  # by entity, path and type

    async def restore(
        self, entity_id: str, fields: Sequence[TypedField]
    ) -> "asyncio.Future[list[Dot]]":
        """Write an entity's fields; the future is done when all of them are durable.

        Raises:
            LogError: The current values cannot be read.
            InvalidChangeError: A value cannot be written.
        """
        if not self._partition_count:
            self._region = self._region or await region_of(self._log)
            self._partition_count = len(await self._log.end_offsets(topics.STATE))
        partition = partition_of(entity_id, self._partition_count)
        if partition not in self._seen:
            self._remember(await self._read(partition))
        stored = []
        for field in fields:
            key = (entity_id, field.path, field.type)
            token = write_token({partition: self._seen[partition]})
            for change in restoring_writes(field, self._values.get(key)):
                stored.append(await self._producer.write_fields(entity_id, change, token=token))
                if field.type == "concurrent":  # further values must not replace the first
                    token = write_token({partition: {self._region: 0}})
            self._values[key] = field.value
        return asyncio.gather(*stored)

    def _remember(self, state: PartitionState) -> None:
        others = state.vector.keys() - {self._region}
        self._seen[state.partition] = {region: state.vector[region] for region in others}
        for entity_id, entity in state.entities.items():
            for path, kind, value in typed_fields(entity):
                self._values[entity_id, path, kind] = value

    async def _read(self, partition: int) -> PartitionState:
        """Rebuild a partition as a node does, without taking it over or writing anything."""
        state = PartitionState(partition, self._partition_count)
        snapshot = SnapshotReader(state)
        async for record in self._records(topics.SNAPSHOTS, partition):
            snapshot.feed(record.key or b"", record.value)
        for _ in snapshot.steps():
            await asyncio.sleep(0)
        own_offset = state.vector.get(self._region, 0)
        async for record in self._records(topics.STATE, partition, own_offset):
            state.apply(record.value, Position(self._region, record.offset, record.record_time_ms))
        async for record in self._records(topics.REPLICA, partition, snapshot.replica_offset):
            try:
                origin = read_origin(record.headers)
            except EventError:
                continue  # nodes skip it too, with a dead letter
            state.apply(record.value, Position(origin.region, origin.offset, record.record_time_ms))
        return state

    async def _records(
        self, topic: str, partition: int, offset: int | None = None
    ) -> AsyncIterator[LogRecord]:
        start = (await self._log.start_offsets(topic))[partition]
        if offset is not None and offset < start:
            raise RetentionOverrunError(topic, partition, offset, start)
        ends = await self._log.end_offsets(topic)
        async for _, record in records_until(self._log, topic, {partition: offset or start}, ends):
            yield record
