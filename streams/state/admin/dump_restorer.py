"""Writes a dump's documents, counters, sets and concurrent fields back into a region.

A put keeps an entity's lifetime and typed fields, although the dump may lack them. So those are
read first. They come from Kafka, because a node may be down or behind.
"""

import asyncio
import contextlib
from collections.abc import AsyncIterator, Sequence
from typing import Any

from connectors.log import Log, LogRecord
from connectors.producer import StateProducer
from connectors.records import records_until
from connectors.regions import region_of, state_partition_count
from schemas.changes import dump_text, is_too_deep
from schemas.errors import DwcpError, EventError, LogError, NotYetError, RecordTooLargeError
from schemas.ids import Dot
from schemas.lifetimes import TTL
from schemas.log_trouble import RetentionOverrunError
from schemas.partitioning import partition_of
from schemas.tokens import write_token
from streams import topics
from streams.state.admin.backup import (
    PATCH_BYTES,
    TypedField,
    document_patches,
    ending_writes,
    replacing_writes,
    shown_fields,
    typed_fields,
)
from streams.state.crdt.field_types import FieldKey
from streams.state.crdt.outcomes import Position
from streams.state.crdt.partition import PartitionState
from streams.state.records.replication import read_origin
from streams.state.snapshots.format import SnapshotReader


class DumpRestorer:
    """Restores entities. It reads each partition once, when an entity first needs it.

    Args:
        log: The region's log.
        producer: Writes to that log.
        region: The log's region; empty: ask the log.

    Attributes:
        read_error: Why plain documents were only put, and may have kept what their dump lacks.
    """

    def __init__(self, log: Log, producer: StateProducer, region: str = "") -> None:
        self._log = log
        self._producer = producer
        self._region = region
        self._partition_count = 0
        self._seen: dict[int, dict[str, int]] = {}  # other regions' offsets, by partition
        self._unswitched: set[int] = set()  # partitions whose log has no switch to merge rules 2
        self._held: dict[str, set[FieldKey]] = {}  # typed fields, by entity
        self._expiring: set[str] = set()
        self.read_error: DwcpError | None = None

    async def restore(
        self,
        entity_id: str,
        entity_type: str,
        document: dict[str, Any],
        fields: Sequence[TypedField] = (),
        ttl_s: float | None = None,
        *,
        replaces: bool = True,
    ) -> "asyncio.Future[Any]":
        """Write an entity; the future is done when all of it is durable, or has a `LogError`.

        Unless it `replaces` the entity, that keeps what a put keeps.

        Raises:
            LogError: The current values of typed fields cannot be read.
            InvalidChangeError: A value cannot be written.
            NotYetError: Its partition follows merge rules 1, which would give other values.
        """
        await self.check(entity_id, fields, replaces=replaces)
        fields = shown_fields(fields)  # a hidden one would replace the rest
        try:
            stored = await self._write_document(entity_id, entity_type, document, fields)
        except LogError as error:
            failed = asyncio.get_running_loop().create_future()
            failed.set_exception(LogError(f"{entity_id}: {error}"))
            return failed
        if replaces and entity_id in self._held:
            stored += await self._end_surplus(entity_id, document, fields)
        if fields:
            stored += await self._write_fields(entity_id, fields)
        if ttl_s or (replaces and entity_id in self._expiring):
            self._expiring.add(entity_id)
            stored.append(await self._producer.write_fields(entity_id, {TTL: ttl_s}))
        return stored[0] if len(stored) == 1 else asyncio.gather(*stored)

    async def check(
        self, entity_id: str, fields: Sequence[TypedField], *, replaces: bool = True
    ) -> None:
        """Read what `restore` needs, and raise its `LogError` or `NotYetError` without writing."""
        if replaces and self.read_error is None:
            try:
                await self._partition_of(entity_id)
            except DwcpError as error:  # a login that may only write can restore plain documents
                self.read_error = error
        if shown_fields(fields) or (replaces and entity_id in self._held):
            await self._require_switch(entity_id)

    async def _write_document(
        self,
        entity_id: str,
        entity_type: str,
        document: dict[str, Any],
        fields: Sequence[TypedField],
    ) -> "list[asyncio.Future[Dot]]":
        """Write one change if Kafka takes it, so that readers see no part of the document."""
        producer, text = self._producer, dump_text(document)
        if not is_too_deep(text, document):
            with contextlib.suppress(RecordTooLargeError):
                whole = await producer.put(entity_id, document, entity_type=entity_type)
                if len(text) > PATCH_BYTES:
                    await whole
                return [whole]
        patches = document_patches(document, fields)
        # Whatever is refused must be so before the entity is emptied.
        for patch in patches:
            producer.draft({"entity": entity_id, "patch": patch})
        if patches:
            await (await producer.patch(entity_id, patches[0]))
        stored = [await producer.put(entity_id, {}, entity_type=entity_type)]
        return stored + [await producer.patch(entity_id, patch) for patch in patches]

    async def _partition_of(self, entity_id: str) -> int:
        """Return an entity's partition, once that has been read."""
        if not self._partition_count:
            self._region = self._region or await region_of(self._log)
            self._partition_count = await state_partition_count(self._log)
        partition = partition_of(entity_id, self._partition_count)
        if partition not in self._seen:
            self._remember(await self._read(partition))
        return partition

    async def _require_switch(self, entity_id: str) -> None:
        partition = await self._partition_of(entity_id)
        if partition in self._unswitched:
            raise NotYetError(
                f"entity = {entity_id!r:.200}: partition {partition} still follows merge rules 1, "
                "which cannot restore counters and sets: upgrade and start the region's nodes first"
            )

    async def _end_surplus(
        self, entity_id: str, document: dict[str, Any], fields: Sequence[TypedField]
    ) -> "list[asyncio.Future[Dot]]":
        partition = await self._partition_of(entity_id)
        token = write_token({partition: self._seen[partition]})
        surplus = self._held[entity_id] - {(field.path, field.type) for field in fields}
        stored = []
        for path, _ in sorted(surplus):
            stored += [
                await self._producer.write_fields(entity_id, change, token=token)
                for change in ending_writes(path, document)
            ]
        return stored

    async def _write_fields(
        self, entity_id: str, fields: Sequence[TypedField]
    ) -> "list[asyncio.Future[Dot]]":
        partition, stored = await self._partition_of(entity_id), []
        for field in fields:
            token = write_token({partition: self._seen[partition]})
            for change in replacing_writes(field):
                stored.append(await self._producer.write_fields(entity_id, change, token=token))
                if field.type == "concurrent":  # further values must not replace the first
                    token = write_token({partition: {self._region: 0}})
            self._hold(entity_id, field)
        return stored

    def _hold(self, entity_id: str, field: TypedField) -> None:
        if field.type not in ("register", "removed"):
            self._held.setdefault(entity_id, set()).add((field.path, field.type))

    def _remember(self, state: PartitionState) -> None:
        others = state.vector.keys() - {self._region}
        self._seen[state.partition] = {region: state.vector[region] for region in others}
        if state.merge_rules(self._region) == 1:
            self._unswitched.add(state.partition)
        for entity_id, entity in state.entities.items():
            for field in typed_fields(entity):
                self._hold(entity_id, field)
            if entity.lifetime and entity.lifetime.read():
                self._expiring.add(entity_id)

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
