"""Reroutes the changes in partitions that somebody has added to `dwcp.state`.

Entities cannot change partition, so nobody applies those. A stock producer still hashes over all.

The owner of partition 0 reroutes them. Surplus partitions of `dwcp.replica.state`, `dwcp.snapshots`
and `dwcp.mirror` do no harm. Those of `dwcp.merged` expire watch positions, and Faust's entity
tables must be rebuilt. DWCP's other topics must keep their count.
"""

import contextlib
from collections.abc import Iterable, Mapping
from typing import Any, Final

import structlog

from connectors.log import LogRecord
from connectors.records import records_until
from schemas.changes import StateChange
from schemas.errors import EventError, WrongPartitionError
from schemas.input_forms import form_of
from schemas.log_trouble import PartitionCountChangedError
from schemas.registry import encode_event
from schemas.state_records import changes_of
from streams.settings_keys import SettingPrefix
from streams.settings_topic import save_settings
from streams.state.partitions.appending.detour_set import SURPLUS_OWNER
from streams.state.partitions.owning.manager import PartitionManager
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.records.dead_letters import read_dead_letter
from streams.state.records.schema_ids import read_original
from streams.topics import DEADLETTER, STATE

log = structlog.get_logger(__name__)

PREFIX: Final = SettingPrefix.SURPLUS  # how far each added partition is rerouted
WRONG_PARTITION: Final = WrongPartitionError("").reason


class SurplusPartitions:
    """The work of the node that owns partition 0."""

    def __init__(self, manager: PartitionManager) -> None:
        self._manager = manager
        self._context = manager.context
        self._log = manager.context.log
        self._region = manager.view.region
        self._count = manager.view.store.partition_count
        self._letters_end = 0
        self._waiting: dict[bytes, tuple[int, int]] = {}  # its offset, and its record's partition
        self._found_count = self._count

    async def sweep(self, ends: Mapping[int, int], topic_id: str) -> None:
        """Start the detours that are due, and report the changes that wait; raises `LogError`."""
        waiting: set[int] = set()
        if len(ends) > self._count and (owned := self._manager.active.get(SURPLUS_OWNER)):
            if len(ends) != self._found_count:
                self._found_count = len(ends)
                log.warning("topic.grown", topic=STATE, found=len(ends), used=self._count)
            await self._follow(owned, ends, topic_id)
            await self._read_letters()
            # Producers that hash over all partitions also write to wrong ones among ours.
            waiting.update(max(self._count, number) for _, number in self._waiting.values())
        for number in [n for n in self._manager.troubles if n >= self._count and n not in waiting]:
            del self._manager.troubles[number]
        for number in waiting:
            error = PartitionCountChangedError(STATE, number, self._count, len(ends))
            self._manager.report_trouble(number, error)

    async def _read_letters(self) -> None:
        """Find the dead letters of misplaced changes that nobody has replayed."""
        start = (await self._log.start_offsets(DEADLETTER))[0]
        ends = await self._log.end_offsets(DEADLETTER)
        first = self._letters_end if start <= self._letters_end <= ends[0] else start
        async for _, record in records_until(self._log, DEADLETTER, {0: first}, ends):
            key = record.key or b""
            self._waiting.pop(key, None)
            with contextlib.suppress(EventError, KeyError):  # replayed, or not written by a node
                letter = read_dead_letter(record.value or b"")
                if (letter["reason"], letter["origin_region"]) == (WRONG_PARTITION, self._region):
                    self._waiting[key] = (record.offset, letter["partition"])
        self._letters_end = ends[0]
        self._waiting = {key: one for key, one in self._waiting.items() if one[0] >= start}

    async def _follow(self, owned: OwnedPartition, ends: Mapping[int, int], topic_id: str) -> None:
        offsets = await self._stored_offsets(ends, topic_id)
        for number in offsets.keys() - owned.detours.surplus.keys():
            owned.detours.follow_surplus(number, range(offsets[number], ends[number]), self._decode)
        progress = {
            f"{PREFIX}{number}": {"topic_id": topic_id, "offset": detour.next_offset}
            for number, detour in owned.detours.surplus.items()
            if detour.next_offset > offsets[number]
        }
        if progress:
            await save_settings(self._log, progress)

    async def _stored_offsets(self, ends: Mapping[int, int], topic_id: str) -> dict[int, int]:
        stored: dict[str, Any] = {}
        await self._manager.settings_view.read(PREFIX, stored.__setitem__)
        offsets = await self._log.start_offsets(STATE, range(self._count, len(ends)))
        for number in offsets:
            match stored.get(str(number)):
                case {"topic_id": known, "offset": int(offset)} if known == topic_id:
                    offsets[number] = max(offsets[number], offset if offset <= ends[number] else 0)
        return offsets

    async def _decode(self, record: LogRecord) -> tuple[str, Iterable[StateChange]]:
        if form_of(record.value, record.headers) is None:
            return changes_of(record.value, self._region)
        event = await read_original(record, self._region, self._context.schema_ids)
        return changes_of(encode_event(*event), self._region)
