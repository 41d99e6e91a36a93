"""What a detour has to read from Kafka: dead letters, earlier copies, and offsets by time."""

import contextlib
from collections import deque
from collections.abc import Mapping, Sequence
from typing import Final

from connectors.log import LogRecord
from connectors.records import batches_until, records_until
from schemas.errors import EventError
from streams.state.partitions.context import PartitionContext
from streams.state.records.dead_letters import read_dead_letter
from streams.state.records.rerouting import CLOCKS_MS, Misplaced, lacks_seen, resent_place
from streams.topics import DEADLETTER, STATE

ENTITIES_MAX: Final = 10_000  # whose last insert is remembered


async def lettered_changes(
    context: PartitionContext, source: int, first: LogRecord
) -> set[tuple[bytes, int]]:
    """Return the key and append time of each dead letter of a partition, from a record on."""
    log_, prefix = context.log, f"{STATE}/{source}/".encode()
    starts = await log_.offsets_at(DEADLETTER, {0: max(0, first.record_time_ms - CLOCKS_MS)})
    ends = await log_.end_offsets(DEADLETTER)
    lettered = set()
    async for _, record in records_until(log_, DEADLETTER, starts, ends):
        if record.key and record.value and record.key.startswith(prefix):
            with contextlib.suppress(EventError, KeyError):  # not written by a node
                letter = read_dead_letter(record.value)
                is_ours = letter["origin_region"] == context.view.region
                if is_ours and letter["offset"] >= first.offset:
                    lettered.add((record.key, letter["record_time_ms"]))
    return lettered


async def resent_end(context: PartitionContext, source: int, first: LogRecord) -> int:
    """Return the offset after a partition's last record that has a copy, from a record on."""
    targets = [n for n in range(context.view.store.partition_count) if n != source]
    ends = {target: await context.log_ends.decided(target) for target in targets}
    since_ms = max(0, first.record_time_ms - CLOCKS_MS)
    starts = await context.log.offsets_at(STATE, dict.fromkeys(targets, since_ms))
    end = first.offset
    async for _, record in records_until(context.log, STATE, starts, ends):
        if record.headers and (place := resent_place(record)) and place[0] == source:
            end = max(end, place[1] + 1)
    return end


class SeenEnds:
    """Tells how much of its target partition a rerouted discard or concurrent write affects.

    That is all that stood there when it was written, and the inserts that were rerouted before it.
    """

    def __init__(self, context: PartitionContext) -> None:
        self._log = context.log
        self._log_ends = context.log_ends
        self._region = context.view.region
        self._inserted_ends: dict[str, int] = {}  # by entity
        self._forgotten_ends: dict[int, int] = {}  # by target: other entities' inserts are before

    async def of(self, changes: Sequence[Misplaced]) -> list[int | None]:
        """Return an end for each change of one transaction; None where it needs no limit."""
        if unknown := {change.target for change in changes} - self._forgotten_ends.keys():
            self._forgotten_ends |= await self._log.high_watermarks(STATE, unknown)
        inserted: set[str] = set()  # these will land directly before the later changes
        limited: dict[int, Misplaced] = {}
        for index, change in enumerate(changes):
            if lacks_seen(change, self._region) and change.change["entity_id"] not in inserted:
                limited[index] = change
            if change.contributes:
                inserted.add(change.change["entity_id"])
        offsets_after = {}
        for target in sorted({change.target for change in limited.values()}):
            times_ms = {one.written_ms for one in limited.values() if one.target == target}
            offsets_after[target] = await self._offsets_after(target, sorted(times_ms))
        ends: list[int | None] = [None] * len(changes)
        for index, change in limited.items():
            entity_id, target = change.change["entity_id"], change.target
            inserted_end = self._inserted_ends.get(entity_id, self._forgotten_ends[target])
            ends[index] = max(offsets_after[target][change.written_ms], inserted_end)
        return ends

    def note_landed(self, changes: Sequence[Misplaced], ends: Mapping[int, int]) -> None:
        """Note a transaction's changes, and where their copies end in each target."""
        for change in changes:
            if change.contributes:
                self._inserted_ends[change.change["entity_id"]] = ends[change.target]
        if len(self._inserted_ends) > ENTITIES_MAX:
            self._inserted_ends.clear()
            self._forgotten_ends.clear()

    async def _offsets_after(self, target: int, times_ms: Sequence[int]) -> dict[int, int]:
        """Return the first later offset for each of some ascending times."""
        end = await self._log_ends.decided(target)  # Kafka finds no time behind an open transaction
        offset, offsets = -1, {}
        upcoming: deque[LogRecord] = deque()  # one fetch answers for many times
        for time_ms in times_ms:
            while upcoming and upcoming[0].record_time_ms <= time_ms:
                upcoming.popleft()
            if upcoming:
                offset = upcoming[0].offset
            elif offset < end:
                offset = (await self._log.offsets_at(STATE, {target: time_ms + 1}))[target]
                if time_ms != times_ms[-1]:
                    upcoming += await self._fetch(target, offset, end)
            offsets[time_ms] = offset
        return offsets

    async def _fetch(self, target: int, start: int, end: int) -> list[LogRecord]:
        batches = batches_until(self._log, STATE, {target: start}, {target: end})
        async with contextlib.aclosing(batches):
            async for _, records in batches:
                return records
        return []
