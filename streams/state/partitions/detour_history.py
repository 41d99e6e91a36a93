"""What a detour has to read from Kafka: dead letters, earlier copies, and offsets by time."""

import contextlib
from collections.abc import Mapping, Sequence
from typing import Final

from connectors.log import LogRecord
from connectors.records import records_until
from schemas.errors import EventError
from streams.state.partitions.context import PartitionContext
from streams.state.records.dead_letters import read_dead_letter
from streams.state.records.rerouting import CLOCKS_MS, Misplaced, lacks_seen, resent_offset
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
        if record.headers and (offset := resent_offset(record, source)) is not None:
            end = max(end, offset + 1)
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
        offsets_after: dict[tuple[int, int], int] = {}
        decided: set[int] = set()
        inserted: set[str] = set()  # these will land directly before the later changes
        ends: list[int | None] = []
        for change in changes:
            entity_id, target = change.change["entity_id"], change.target
            if lacks_seen(change, self._region) and entity_id not in inserted:
                if target not in decided:  # Kafka finds no time behind an open transaction
                    await self._log_ends.decided(target)
                    decided.add(target)
                moment = (target, change.written_ms)
                if moment not in offsets_after:
                    offsets = await self._log.offsets_at(STATE, {target: change.written_ms + 1})
                    offsets_after[moment] = offsets[target]
                inserted_end = self._inserted_ends.get(entity_id, self._forgotten_ends[target])
                ends.append(max(offsets_after[moment], inserted_end))
            else:
                ends.append(None)
            if change.contributes:
                inserted.add(entity_id)
        return ends

    def note_landed(self, changes: Sequence[Misplaced], ends: Mapping[int, int]) -> None:
        """Note a transaction's changes, and where their copies end in each target."""
        for change in changes:
            if change.contributes:
                self._inserted_ends[change.change["entity_id"]] = ends[change.target]
        if len(self._inserted_ends) > ENTITIES_MAX:
            self._inserted_ends.clear()
            self._forgotten_ends.clear()
