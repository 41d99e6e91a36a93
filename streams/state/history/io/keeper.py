"""Writes the checkpoints of a node's partitions, and deletes those that no time needs any more."""

import asyncio
import os
from collections.abc import AsyncIterator
from dataclasses import dataclass
from itertools import chain
from typing import Final, NoReturn
from weakref import WeakKeyDictionary

import structlog

from connectors.log import Log, NewRecord, TopicSpec
from connectors.retries import Retries
from connectors.timing import Wakeup, now_s
from schemas.errors import (
    DwcpError,
    PartitionNotHeldError,
    RecordTooLargeError,
    UpgradeAwaitedError,
    WriterFencedError,
)
from schemas.levels import STATE_HISTORY
from streams.state.crdt.entity_records import Steps
from streams.state.history.checkpoints import ID_HEADER, NOTE, Checkpoints, KeptCheckpoint, Schedule
from streams.state.partitions.owning.manager import PartitionManager
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.snapshots.format import (
    CHUNK_BYTES,
    MANIFEST_KEY,
    bucket_key,
    chunk_records,
    encode_chunks,
    encode_manifest,
)
from streams.state.snapshots.pieces import cut
from streams.topics import APPLIED, HISTORY, REPLICA, STATE

log = structlog.get_logger(__name__)

TICK_S: Final = 2.0  # between looks for a new lineage, which ask Kafka nothing
ROUND_S: Final = 600.0
RETRY_S: Final = 60.0


@dataclass(slots=True)
class _Progress:
    lineage: str  # at the last tick
    round_s: float = 0.0  # when the next round is due
    noted_bytes: int = 0  # the partition's `applied_bytes` at its last note


class Keeper:
    """The keeper of one node. It does nothing for a record, and nothing in a recovery.

    Attributes:
        wakeup: Set it when the node's partitions have changed.
    """

    def __init__(self, manager: PartitionManager, spec: TopicSpec, schedule: Schedule) -> None:
        self.wakeup = Wakeup()
        self._manager = manager
        self._context = manager.context
        self._log = manager.context.log
        self._spec = spec
        self._schedule = schedule
        self._progress: WeakKeyDictionary[OwnedPartition, _Progress] = WeakKeyDictionary()

    async def run(self) -> NoReturn:
        """Work until cancelled."""
        errors = (DwcpError, WriterFencedError)  # a fenced partition is given up
        with Retries("history.not_kept", on=errors, is_optional=True) as retries:
            while True:
                if due := [n for n, owned in self._manager.active.items() if self._tick(owned)]:
                    await retries.attempt_each("partition", due, self._keep)
                await self.wakeup.sleep(TICK_S)

    def _tick(self, owned: OwnedPartition) -> bool:
        """Tell whether a round is due. It waits while a state transfer goes on."""
        progress = self._progress.setdefault(owned, _Progress(owned.lineage.name))
        if progress.lineage != owned.lineage.name:
            progress.lineage, progress.round_s = owned.lineage.name, 0.0
            return False
        return now_s() >= progress.round_s

    async def _keep(self, number: int) -> None:
        owned = self._manager.active.get(number)
        if owned is None or (progress := self._progress.get(owned)) is None:
            return
        progress.round_s = now_s() + RETRY_S
        try:
            await self._round(owned, progress)
        except (UpgradeAwaitedError, PartitionNotHeldError):
            return
        progress.round_s = now_s() + ROUND_S

    async def _round(self, owned: OwnedPartition, progress: _Progress) -> None:
        stored = Checkpoints.decode(owned.notes.get(NOTE))
        if not self._schedule.history_ms:
            if stored.kept:
                await owned.notes.store(NOTE, Checkpoints().encode())
                await self._log.delete_records(HISTORY, owned.number, stored.kept[-1].end)
            return
        if not stored.kept:  # the erasures of 0.8.0 would not search the topic
            await self._context.require_level(STATE_HISTORY)
        if not await self._log.describe_topics([HISTORY]):
            await self._log.create_topics([self._spec])
        note, now_ms = await usable_checkpoints(self._log, owned), await self._now_ms(owned)
        applied_bytes = owned.applied_bytes
        note = note._replace(log_bytes=note.log_bytes + applied_bytes - progress.noted_bytes)
        if note.is_due(self._schedule, owned.number, now_ms):
            note = note._replace(kept=(*note.kept, await self._write(owned)), log_bytes=0)
        note = note.needed_from(now_ms - self._schedule.history_ms)
        await owned.notes.store(NOTE, note.encode())
        progress.noted_bytes = applied_bytes
        start = (await self._log.start_offsets(HISTORY, [owned.number]))[owned.number]
        if start < note.kept[0].start:
            await self._log.delete_records(HISTORY, owned.number, note.kept[0].start)

    async def _write(self, owned: OwnedPartition) -> KeptCheckpoint:
        """Write all buckets. As in any snapshot, they may be newer than its manifest."""
        region, name = self._context.view.region, os.urandom(8).hex()
        floor, replica_offset = owned.state.floor(region), owned.positions[REPLICA]
        manifest = NewRecord(MANIFEST_KEY, encode_manifest(floor, region, replica_offset))
        headers = ((ID_HEADER, name.encode()),)
        offsets: list[int] = []
        size_bytes = 0
        async for records in self._portions(owned, manifest):
            named = [record._replace(headers=headers) for record in records]
            offsets += await self._log.append(HISTORY, owned.number, named)
            size_bytes += sum(record.size_bytes for record in named)
        log.info("checkpoint.written", partition=owned.number, size_bytes=size_bytes)
        replayed_from = {STATE: floor.get(region, 0), REPLICA: replica_offset}
        time_ms = await self._now_ms(owned)
        return KeptCheckpoint(name, time_ms, offsets[0], offsets[-1] + 1, size_bytes, replayed_from)

    async def _portions(
        self, owned: OwnedPartition, manifest: NewRecord
    ) -> AsyncIterator[list[NewRecord]]:
        """Yield a checkpoint's records, with small ones together."""
        records: list[NewRecord] = []
        for bucket in range(len(owned.state.buckets)):
            for number, value in enumerate(await self._encode(owned, bucket)):
                records.append(NewRecord(bucket_key(bucket, number), value))
                if sum(record.size_bytes for record in records) >= CHUNK_BYTES:
                    yield records
                    records = []
        yield [*records, manifest]

    async def _encode(self, owned: OwnedPartition, bucket: int) -> list[bytes]:
        slices = self._context.bulk.slices
        await slices.wait()
        if self._manager.active.get(owned.number) is not owned:
            raise PartitionNotHeldError(f"partition {owned.number} has moved")
        later: list[Steps] = []
        chunks = chunk_records(owned.state, bucket, is_stored=True, later=later)
        for _ in chain(*later):
            await asyncio.sleep(0)
        values = []
        for chunk in encode_chunks(chunks):
            values += [chunk] if await self._fits(chunk) else cut(chunk, CHUNK_BYTES)
        return values

    async def _fits(self, chunk: bytes) -> bool:
        if len(chunk) <= 2 * CHUNK_BYTES:
            return True
        try:
            await self._log.check_size(HISTORY, NewRecord(bytes(CHUNK_BYTES), chunk))
        except RecordTooLargeError:
            return False
        return True

    async def _now_ms(self, owned: OwnedPartition) -> int:
        return await kafka_now_ms(self._manager, owned)


async def kafka_now_ms(manager: PartitionManager, owned: OwnedPartition) -> int:
    """Return a time that the clock of a partition's leader has not passed; raises `LogError`."""
    clock = manager.view.staleness.clock(owned.number)
    if not clock.is_fresh:
        await owned.log_writer.mark()
    return int(clock.now().latest_ms)


async def usable_checkpoints(log_: Log, owned: OwnedPartition) -> Checkpoints:
    """Return a partition's note, with the checkpoints that can serve now; raises `LogError`."""
    number = owned.number
    topic_id = (await log_.topic_ids([HISTORY]))[HISTORY]
    start = (await log_.start_offsets(HISTORY, [number]))[number]
    log_starts = {topic: (await log_.start_offsets(topic, [number]))[number] for topic in APPLIED}
    stored = Checkpoints.decode(owned.notes.get(NOTE))
    return stored.usable(owned.lineage.name, topic_id, start, log_starts)
