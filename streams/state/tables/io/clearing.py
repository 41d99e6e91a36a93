"""Finds what a node's partitions have of a removed table, and deletes it during a drop.

Each region deletes all that it sees, because residency may keep another's deletes from it.
"""

import asyncio
from collections.abc import AsyncIterator, Iterable
from typing import Any, Final, NoReturn, Protocol

from connectors.retries import Retries
from connectors.timing import Wakeup
from schemas.clocks import pack_stamp, stamp_wall_ms
from schemas.errors import DwcpError, NotYetError, WriterFencedError
from streams.settings_keys import SettingPrefix
from streams.state.crdt.entity import Entity
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.snapshots.store import TABLE_INPUT_NOTE
from streams.state.tables.drops import DROPPED_TYPE, Drop, DropStage
from streams.state.tables.io.admission import SETTLE_S
from streams.state.tables.io.context import TableContext
from streams.state.tables.io.emptying import empty_output
from streams.state.tables.io.key_spaces import ids_by_key_space
from streams.state.tables.io.tables import TICK_S, Tables
from streams.state.tables.positions import InputNote
from streams.state.tables.remains import LAST_AGE_MS_MAX, NodeRemains, PartitionRemains
from streams.state.tables.rows import Row, row_change, row_type_of, state_records
from streams.topics import TABLES

DROP_PREFIX: Final = SettingPrefix.TABLE_DROP
STEP_ENTITIES: Final = 2_000  # in one turn of the event loop, and in one transaction


class OtherRegions(Protocol):
    """What a drop has to know about the other regions; an erasure needs the same."""

    def counted(self) -> frozenset[str]:
        """Return the regions that are not evicted, ours too."""

    def is_received(self, origin: str, partition: int) -> bool:
        """Tell whether more of a region's log is to be expected here."""

    def would_spread(self, origin: str, entity_id: str) -> bool:
        """Tell whether our record about a region's write could go where that region forbids it."""


def follow_drops(context: TableContext) -> None:
    """Keep `TableContext.drops` up to date."""

    def on_drop(topic: str, value: Any) -> None:
        context.drops[topic] = Drop.from_json(value)

    context.settings.subscribe(DROP_PREFIX, on_drop)


class Clearing:
    """A node's share of the drops of its region. Its coroutines raise `DwcpError`."""

    def __init__(self, tables: Tables, regions: OtherRegions) -> None:
        self._tables = tables
        self._context = tables.context
        self._regions = regions
        self._emptied: dict[tuple[str, int], Drop] = {}  # outputs, by topic and state partition
        self._changed = Wakeup()
        self._context.settings.subscribe(DROP_PREFIX, lambda _topic, _drop: self._changed.set())

    async def run(self) -> NoReturn:
        """Delete for the drops that are at that stage, until cancelled."""
        # Only the partitions' own writers are used, and a fenced one is given up.
        retries = Retries("table.not_dropped", on=(DwcpError, WriterFencedError))
        await retries.repeat(self._clear_all, TICK_S, sleep=self._changed.sleep)

    async def remains(self, topic: str) -> NodeRemains:
        """Return what our partitions have of a table, with all that this region has written."""
        await self._context.settings.catch_up()
        is_running = topic in self._tables.running
        held = self._context.held.values()
        partitions = [await self._remains_in(topic, owned) for owned in held]
        return {"is_running": is_running, "partitions": partitions}

    async def _remains_in(self, topic: str, owned: OwnedPartition) -> PartitionRemains:
        number, regions = owned.number, self._regions
        try:
            async with asyncio.timeout(SETTLE_S):
                async with self._context.locks[topic, number]:
                    pass  # the last rows of a table that has just stopped are committed now
                await owned.settle(with_amendments=False)
        except TimeoutError:
            raise NotYetError(f"partition {number} has an open transaction") from None
        vector = dict(owned.state.vector)  # before the scan, which would miss a later row
        drop = self._context.drops.get(topic, Drop())
        is_emptied = drop.is_done or self._emptied.get((topic, number)) == drop
        left = _has_note(topic, owned) + (not is_emptied)
        rows, time_ms, writers = 0, 0, set[str]()
        async for entities in _entities_of(topic, owned):
            for entity in entities:
                if _is_left(entity):
                    left += 1
                elif entity.exists:
                    continue
                time_ms = max(time_ms, _covering_ms(entity))
                if entity.exists and entity.version and row_type_of(entity.entity_type):
                    rows += 1
                    writers.add(entity.version.region)
        return {
            "number": number,
            "vector": vector,
            "unreceived": [
                one for one in regions.counted() if not regions.is_received(one, number)
            ],
            "rows": rows,
            "left": left,
            "writers": sorted(writers),
            "time_ms": time_ms,
        }

    async def _clear_all(self) -> None:
        for topic, drop in [*self._context.drops.items()]:
            for owned in self._context.held.values():
                if drop.stage is DropStage.DELETING and self._context.drops.get(topic) == drop:
                    await self._clear(topic, drop, owned)

    async def _clear(self, topic: str, drop: Drop, owned: OwnedPartition) -> None:
        now_ms = await owned.log_writer.mark()
        if not drop.early_until_ms < now_ms < drop.time_ms + LAST_AGE_MS_MAX:
            return  # the merge rules would not take the deletes at their stamp
        async for entities in _entities_of(topic, owned):
            due = [one for one in entities if _is_left(one) and _covering_ms(one) <= drop.time_ms]
            await self._delete(due, drop, owned)
        if owned.has_unsaved_merges:  # no log holds what was emptied in place
            await owned.snapshot()
        if _has_note(topic, owned) and self._context.drops.get(topic) == drop:
            await owned.notes.store(TABLE_INPUT_NOTE + topic, InputNote().encode())
        if self._emptied.get((topic, owned.number)) != drop:
            await empty_output(self._context, topic, owned)
            self._emptied[topic, owned.number] = drop

    async def _delete(self, entities: Iterable[Entity], drop: Drop, owned: OwnedPartition) -> None:
        """Write and apply deletes. What our log must not name is emptied in place."""
        deletes = []
        for entity in entities:
            entity_id, version = entity.entity_id, entity.version
            if version and self._regions.would_spread(version.region, entity_id):
                with owned.lineage.kept():
                    emptied = owned.state.replace(Entity(entity_id, entity.bucket))
                self._context.manager.view.notify([emptied])
                continue
            row = Row(entity_id, DROPPED_TYPE, None)
            delete = row_change(row, pack_stamp(drop.time_ms), self._context.region, "drop")
            if entity.fields:  # a late delete would leave the counters that somebody gave the row
                delete["change_id"] = "drop"
            deletes.append(delete)
        if deletes:
            await owned.log_writer.append_fenced([*state_records(deletes)])
            await owned.catch_up()


async def _entities_of(topic: str, owned: OwnedPartition) -> AsyncIterator[list[Entity]]:
    """Yield all that a partition has in a table's two key-spaces, a step at a time."""
    by_key_space = ids_by_key_space(owned.state, (topic, TABLES + topic))
    ids = [entity_id for some in by_key_space.values() for entity_id in some]
    for start in range(0, len(ids), STEP_ENTITIES):
        await asyncio.sleep(0)
        entities = filter(None, map(owned.state.read, ids[start : start + STEP_ENTITIES]))
        yield [entity.unpacked() for entity in entities]


def _is_left(entity: Entity) -> bool:
    """Tell whether a table has written an entity, which still exists."""
    is_beside_rows = entity.entity_id.startswith(TABLES) and entity.entity_type.startswith("dwcp.")
    return entity.exists and (is_beside_rows or row_type_of(entity.entity_type) is not None)


def _covering_ms(entity: Entity) -> int:
    """Return the least stamp of a drop that is above an entity's writes, or has deleted it."""
    if not entity.exists and (drop := Drop.shown_by(entity)):
        return drop.time_ms
    return 0 if entity.newest is None else stamp_wall_ms(entity.newest.stamp) + 1


def _has_note(topic: str, owned: OwnedPartition) -> bool:
    return InputNote.decode(owned.notes.get(TABLE_INPUT_NOTE + topic)) != InputNote()
