"""Appends the converted change for each record of `schemas.input_forms`, exactly once.

Such a record, the original, changes nothing in any region or release. The partition's owner
settles it: it appends the change in the form that every release reads, or writes a dead letter.

Nothing else is stored. A new owner has fenced the previous one's writer, so the log up to its high
watermark shows what was converted, and the dead letters show what any release has refused. Neither
is settled again, and so a replay needs no Schema Registry.

The owner reads ahead of its position and converts all that has arrived in one transaction.
"""

import asyncio
import contextlib
from collections.abc import Callable, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final

import structlog

from connectors.log import FencedWriter, LogRecord, NewRecord
from connectors.records import PORTION_RECORDS, records_until
from schemas.errors import (
    ConversionPendingError,
    DwcpError,
    EventError,
    LogError,
    OutcomeUnknownError,
    SchemaRegistryError,
    UnknownSchemaError,
)
from schemas.framing import framings
from schemas.input_forms import form_of
from schemas.registry import Record
from streams import topics
from streams.state.partitions.appending.oversized import append_or_dead_letter
from streams.state.partitions.context import PartitionContext
from streams.state.records.conversion import (
    Rewriter,
    may_be_passed_over,
    original_offset,
    overtaken_offsets,
)
from streams.state.records.dead_letters import Place, read_dead_letter
from streams.state.records.pauses import Pause, skipped_by
from streams.state.records.replication import Origin
from streams.state.records.schema_ids import read_original

log = structlog.get_logger(__name__)

ROUND_BYTES: Final = 256 << 10  # read ahead for one transaction; other partitions wait meanwhile


@dataclass(slots=True)
class _Wait(Pause):
    """A pause that also ends when `can_retry` says so of a later record."""

    can_retry: Callable[[LogRecord], bool] = field(default=lambda _record: False)

    def look_at(self, origin: Origin, record: LogRecord) -> None:
        Pause.look_at(self, origin, record)
        self.is_decided |= self.can_retry(record)


class Converter:
    """Settles the originals of one partition, for as long as one writer is ours.

    Attributes:
        converted_end: The offset after the last converted record that is known.
    """

    def __init__(self, context: PartitionContext, partition: int, writer: FencedWriter) -> None:
        self.converted_end = 0
        self._context = context
        self._region = context.view.region
        self._partition = partition
        self._writer = writer
        self._rewriter = Rewriter(self._region)
        self._lock = asyncio.Lock()  # a replay and the consumer may apply at the same time
        self._settled_end = 0  # every original before this offset is settled
        self._left_out: set[int] = set()  # except these, which an earlier owner has passed over
        self._fenced_end: int | None = None  # previous owners wrote nothing from here on
        self._is_surveyed = False
        self._is_in_doubt = False  # a round has failed or was cancelled
        self._refused: set[tuple[int, int]] = set()
        self._skipped: set[int] = set()

    async def settle(self, original: LogRecord) -> Pause | None:
        """Settle an original and those behind it, or return what it waits for."""
        origin = Origin(self._region, self._partition, original.offset)
        async with self._lock:
            if self._is_in_doubt:
                raise OutcomeUnknownError("a conversion was interrupted")
            if self._is_settled(original):
                return None
            if not self._is_surveyed and (wait := await self._survey(origin)):
                return wait
            try:
                if original.offset in self._left_out:
                    await self._settle_all([original])
                elif not self._is_settled(original):
                    await self._settle_all(await self._read_ahead(original))
            except SchemaRegistryError as error:
                if not self._is_settled(original):
                    self._is_surveyed = False  # an operator may skip it meanwhile
                    return self._wait_for_registry(origin, original, error)
        return None

    def _is_settled(self, original: LogRecord) -> bool:
        return original.offset < self._settled_end and original.offset not in self._left_out

    def _wait_for_registry(
        self, origin: Origin, original: LogRecord, error: SchemaRegistryError
    ) -> Pause:
        ids, schema = (
            self._context.schema_ids,
            framings(original.value or b"", original.headers)[0].schema,
        )
        assert ids is not None
        text = (
            f"offset {origin.offset} waits for {schema} from "
            f"state.schema_registry.url ({error}). Bring the registry back; or drop the record: "
            f"dwcp state skip --partition {origin.partition} --offset {origin.offset}"
        )
        return _Wait(
            origin, SchemaRegistryError(text), can_retry=lambda _: not ids.is_waiting(original)
        )

    async def _survey(self, origin: Origin) -> Pause | None:
        """Find out what others have settled from an offset on, or return why we cannot yet."""
        tp = (topics.STATE, self._partition)
        bounds = (await self._context.log.partition_offsets([tp]))[tp]
        if isinstance(bounds, LogError):
            raise bounds
        if self._fenced_end is None:
            self._fenced_end = bounds.high_watermark
        fenced_end, end = self._fenced_end, bounds.last_stable_offset
        if end < fenced_end:  # it may hide committed conversions
            error = ConversionPendingError(
                f"offset {origin.offset} is converted once the open transaction at offset {end} "
                f"of {topics.STATE} ends"
            )
            return _Wait(origin, error, can_retry=lambda record: record.offset >= fenced_end)
        self._skipped.clear()
        unconverted: set[int] = set()
        async for record in self._context.bulk.records(*tp, origin.offset, end):
            if (offset := original_offset(record)) is not None:
                unconverted.discard(offset)
                self._settled_end = max(self._settled_end, offset + 1)
                self.converted_end = max(self.converted_end, record.offset + 1)
                with contextlib.suppress(EventError):
                    self._rewriter.note_stored(record)
            elif may_be_passed_over(record):
                unconverted.add(record.offset)
            elif record.key is None and (offset := skipped_by(record.value or b"")) is not None:
                self._skipped.add(offset)
        self._refused = await self._read_refused(origin.offset)
        self._left_out = {offset for offset in unconverted if offset < self._settled_end}
        self._is_surveyed = True
        return None

    async def _read_refused(self, from_offset: int) -> set[tuple[int, int]]:
        """Return offset and append time of our records that have a dead letter."""
        log_, refused = self._context.log, set()
        starts = await log_.start_offsets(topics.DEADLETTER)
        ends = await log_.end_offsets(topics.DEADLETTER)
        prefix = f"{topics.STATE}/{self._partition}/".encode()
        async for record in self._context.bulk.records(topics.DEADLETTER, 0, starts[0], ends[0]):
            if record.value is not None and (record.key or b"").startswith(prefix):
                with contextlib.suppress(EventError, KeyError):  # not written by a node
                    letter = read_dead_letter(record.value)
                    is_ours = letter["origin_region"] == self._region
                    if is_ours and letter["offset"] >= from_offset:
                        refused.add((letter["offset"], letter["record_time_ms"]))
        return refused

    async def _read_ahead(self, original: LogRecord) -> list[LogRecord]:
        """Return an original and the records behind it, in whole milliseconds."""
        log_, start = self._context.log, {self._partition: original.offset + 1}
        ends = await log_.end_offsets(topics.STATE, [self._partition])
        records, size_bytes = [original], original.size_bytes
        async with contextlib.aclosing(records_until(log_, topics.STATE, start, ends)) as following:
            async for _, record in following:
                is_later = record.record_time_ms != records[-1].record_time_ms
                if size_bytes >= (ROUND_BYTES if is_later else topics.SHIPPED_BYTES_MAX):
                    break
                records.append(record)
                size_bytes += 1 + record.size_bytes
        return records

    async def _settle_all(self, records: list[LogRecord]) -> None:
        """Settle the originals among some records, up to the first that lacks its schema."""
        self._is_in_doubt = True
        overtaken = overtaken_offsets(records)
        conversions: list[tuple[LogRecord, NewRecord]] = []
        end, failure = records[-1].offset + 1, None
        refused: list[tuple[Place, LogRecord, DwcpError]] = []
        for index, record in enumerate(records):
            if index >= PORTION_RECORDS:
                await self._context.bulk.slices.wait()
            form = form_of(record.value, record.headers)
            # The applier itself refuses what links cannot carry.
            is_too_large = record.size_bytes > topics.SHIPPED_BYTES_MAX
            if not form or is_too_large or (record.offset, record.record_time_ms) in self._refused:
                continue
            try:
                name, event = await self._decode(record)
            except EventError as error:
                error.release_frames()
                refused.append((self._place_of(record), record, error))
                continue
            except SchemaRegistryError as error:
                end, failure = record.offset, error
                break
            is_overtaken = record.offset in overtaken
            converted = self._rewriter.convert(record, name, event, is_overtaken=is_overtaken)
            conversions.append((record, converted))
        await self._context.letters.write_all(refused)  # first: a conversion vouches for them
        await append_or_dead_letter(conversions, partial(self._append, end), self._refuse)
        self._left_out.difference_update(r.offset for r in records if r.offset < end)
        self._settled_end, self._is_in_doubt = max(end, self._settled_end), False
        if failure is not None:
            raise failure

    async def _decode(self, original: LogRecord) -> tuple[str, Record]:
        if original.offset in self._skipped:
            raise UnknownSchemaError(
                "an operator skipped the record: replay it when it can be read"
            )
        return await read_original(original, self._region, self._context.schema_ids)

    async def _append(self, end: int, conversions: Sequence[tuple[LogRecord, NewRecord]]) -> None:
        """Append the converted records of the originals before an offset."""
        if conversions:
            records = [converted for _, converted in conversions]
            offsets = await self._writer.append(topics.STATE, self._partition, records)
            self._rewriter.note_appended(offsets[-1], end)
            self.converted_end = offsets[-1] + 1

    async def _refuse(self, original: LogRecord, error: DwcpError) -> None:
        await self._context.letters.write_all([(self._place_of(original), original, error)])

    def _place_of(self, original: LogRecord) -> Place:
        return Place(topics.STATE, self._partition, original.offset)
