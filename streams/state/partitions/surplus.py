"""Turns records in partitions that somebody added to `dwcp.state` into dead letters.

Entities cannot change partition, so nobody applies those. A stock producer still hashes over all
partitions; `dwcp deadletter replay` writes its changes to the right ones.
"""

import contextlib
import time
from collections import Counter
from collections.abc import Iterable, Mapping
from typing import Any, Final

import structlog

from connectors.log import LogRecord
from connectors.records import records_until
from schemas.changes import StateChange
from schemas.errors import (
    EventError,
    MalformedEventError,
    SchemaRegistryError,
    UnknownBaseError,
    WrongPartitionError,
)
from schemas.framing import schema_id_of
from schemas.input_forms import Form, form_of, read_exact, read_faust, read_framed
from schemas.log_trouble import PartitionCountChangedError
from schemas.registry import encode_event
from schemas.state_records import changes_of
from streams.settings_topic import save_setting
from streams.state.partitions.manager import PartitionManager
from streams.state.records.dead_letters import Place, read_dead_letter
from streams.state.records.whole_changes import WholeChanges
from streams.topics import DEADLETTER, STATE

log = structlog.get_logger(__name__)

PREFIX: Final = "surplus/"  # in `dwcp.settings`: how far each partition has its dead letters
ROUND_S: Final = 3.0  # the rest of a backlog waits for the next round
WRONG_PARTITION: Final = WrongPartitionError("").reason


class SurplusPartitions:
    """The work of the node that owns partition 0."""

    def __init__(self, manager: PartitionManager) -> None:
        self._manager = manager
        self._context = manager.context
        self._log = manager.context.log
        self._region = manager.view.region
        self._count = manager.view.store.partition_count
        self._whole = WholeChanges()
        self._letters_end = 0
        self._written_ms: dict[bytes, int] = {}  # when a letter was last written or replayed
        self._waiting: dict[bytes, tuple[int, int]] = {}  # its offset, and its record's partition
        self._found_count = self._count

    async def sweep(self, ends: Mapping[int, int], topic_id: str) -> None:
        """Write the letters that are due, and report those that wait; raises `LogError`."""
        waiting: Counter[int] = Counter()
        if len(ends) > self._count and 0 in self._manager.assigned | self._manager.active.keys():
            if len(ends) != self._found_count:
                self._found_count = len(ends)
                log.warning("topic.grown", topic=STATE, found=len(ends), used=self._count)
            await self._read_letters()
            behind = await self._write_letters(ends, topic_id)
            await self._read_letters()
            # Producers that hash over all partitions also write to wrong ones among ours.
            waiting.update(max(self._count, number) for _, number in self._waiting.values())
            waiting.update(behind)
        for number in [n for n in self._manager.troubles if n >= self._count and not waiting[n]]:
            del self._manager.troubles[number]
        for number in waiting:
            error = PartitionCountChangedError(STATE, number, self._count, len(ends))
            self._manager.report_trouble(number, error)

    async def _read_letters(self) -> None:
        start = (await self._log.start_offsets(DEADLETTER))[0]
        ends = await self._log.end_offsets(DEADLETTER)
        first = self._letters_end if start <= self._letters_end <= ends[0] else start
        async for _, record in records_until(self._log, DEADLETTER, {0: first}, ends):
            key = record.key or b""
            self._written_ms[key] = record.record_time_ms
            self._waiting.pop(key, None)
            with contextlib.suppress(EventError, KeyError):  # replayed, or not written by a node
                letter = read_dead_letter(record.value or b"")
                if (letter["reason"], letter["origin_region"]) == (WRONG_PARTITION, self._region):
                    self._waiting[key] = (record.offset, letter["partition"])
        self._letters_end = ends[0]
        self._waiting = {key: one for key, one in self._waiting.items() if one[0] >= start}

    async def _write_letters(self, ends: Mapping[int, int], topic_id: str) -> list[int]:
        """Go on from the stored offsets, and return the partitions that have more."""
        filled = [number for number, end in ends.items() if number >= self._count and end]
        if not filled:
            return []
        stored: dict[str, Any] = {}
        await self._manager.settings_view.read(PREFIX, stored.__setitem__)
        offsets = await self._log.start_offsets(STATE, filled)
        for number in filled:
            match stored.get(str(number)):
                case {"topic_id": known, "offset": int(offset)} if known == topic_id:
                    offsets[number] = max(offsets[number], offset if offset <= ends[number] else 0)
        for number in filled:
            if (offset := await self._advance(number, offsets[number], ends)) > offsets[number]:
                value = {"topic_id": topic_id, "offset": offset}
                await save_setting(self._log, f"{PREFIX}{number}", value)
                offsets[number] = offset
        return [number for number in filled if offsets[number] < ends[number]]

    async def _advance(self, number: int, offset: int, ends: Mapping[int, int]) -> int:
        """Write letters for one round, and return the offset that was reached."""
        deadline_s = time.monotonic() + ROUND_S
        records = records_until(self._log, STATE, {number: offset}, ends)
        async with contextlib.aclosing(records):
            async for _, record in records:
                if time.monotonic() > deadline_s:
                    return record.offset
                try:
                    await self._write_record(number, record)
                except SchemaRegistryError as error:
                    log.warning("surplus.unread", partition=number, error=str(error))
                    return record.offset
        return ends[number]

    async def _write_record(self, number: int, record: LogRecord) -> None:
        try:
            producer, changes = await self._decode(record.value)
        except EventError as error:
            await self._write(Place(STATE, number, record.offset), record, error)
            return
        for index, change in enumerate(changes):
            reason: EventError = WrongPartitionError(
                f"state.partition_count is {self._count}, so partition {number} is not applied: "
                f"produce to murmur2(entity id) modulo {self._count}"
            )
            whole = change
            try:
                whole = self._whole.resolve(producer, change, record.record_time_ms)
            except UnknownBaseError as error:
                reason = error
            except EventError:  # a replay mends its clock, or has it refused where it belongs
                pass
            value = encode_event("StateBatch", {"producer": producer, "changes": [whole]})
            place = Place(STATE, number, record.offset, index)
            await self._write(place, record._replace(value=value), reason)

    async def _write(self, place: Place, record: LogRecord, error: EventError) -> None:
        """Write a letter, unless a node did so and ended before it stored its offset."""
        if self._written_ms.get(place.key, -1) < record.record_time_ms:
            await self._context.letters.write_dead_letter(self._region, place, record, error)

    async def _decode(self, value: bytes | None) -> tuple[str, Iterable[StateChange]]:
        form, ids = form_of(value), self._context.schema_ids
        if value is None or form is None:
            return changes_of(value, self._region)
        if form is Form.FAUST:
            event = read_faust(value, self._region)
        elif form is Form.EXACT:
            event = read_exact(value)
        elif ids is None:
            raise MalformedEventError("set state.schema_registry.url, and produce the change again")
        else:
            event = read_framed(value, await ids.header(schema_id_of(value)))
        return changes_of(encode_event(*event), self._region)
