"""Stops a table before it loads an old row that it may have deleted and forgotten."""

import asyncio
from collections.abc import Iterable, Mapping
from typing import Final, NamedTuple

from connectors.timing import wall_ms
from schemas.changes import StateChange
from schemas.errors import TableError
from streams.state.crdt.partition import PartitionState
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.tables.ages import REMEMBERED_MS, marked_beginnings, marker, row_times
from streams.state.tables.choices import choices_text
from streams.state.tables.declarations import OldRows
from streams.state.tables.drops import Drop
from streams.state.tables.io.context import TableContext
from streams.state.tables.rows import row_change

LINKING_MS: Final = 15_000  # after a node's start, in which it reaches the regions that are up
SCANNED_MS: Final = 86_400_000  # between scans of a partition's rows


class OldRow(NamedTuple):
    """The record of a row that is older than `REMEMBERED_MS`, and whose key the table lacks."""

    partition: int
    offset: int
    is_snapshot: bool


class RowAges:
    """What the rows in a node's partitions show of a table's age, for regions without markers."""

    def __init__(self, context: TableContext, topic: str, held: Iterable[OwnedPartition]) -> None:
        self._context = context
        self._topic = topic
        self._scanned_ms = {owned.state: 0 for owned in held}
        self._earliest_ms: dict[str, int] = {}
        self._scanning = asyncio.Lock()

    async def beginnings(self, now_ms: int) -> dict[str, int]:
        """Return the earliest time at which each region may have loaded one of its rows."""
        async with self._scanning:
            for state, scanned_ms in self._scanned_ms.items():
                is_due = now_ms >= scanned_ms + SCANNED_MS
                if is_due and not _unheard_regions(self._context, state, now_ms):
                    await self._scan(state)
                    self._scanned_ms[state] = now_ms
        return self._earliest_ms

    async def _scan(self, state: PartitionState) -> None:
        drop = self._context.drops.get(self._topic, Drop())
        for bucket in range(len(state.buckets)):
            await self._context.manager.context.bulk.slices.wait()
            for region, time_ms in row_times(state.buckets[bucket], self._topic, drop):
                self._earliest_ms[region] = min(time_ms, self._earliest_ms.get(region, time_ms))


class OldRowGate:
    """Judges the old rows of one table in one state partition, which are given by entity."""

    def __init__(
        self, context: TableContext, topic: str, owned: OwnedPartition, row_ages: RowAges
    ) -> None:
        self._context = context
        self._region = context.region
        self._topic = topic
        self._state = owned.state
        self._row_ages = row_ages

    @property
    def is_marked(self) -> bool:
        """Whether the partition has our marker."""
        return self._region in marked_beginnings(self._state, self._topic)

    def marker(self, *, has_read: bool) -> StateChange:
        """Return our marker. A table that `has_read` records without one began under 0.8.0."""
        began_ms = self._context.first_loaded_ms.get(self._topic, 0) if has_read else wall_ms()
        row = marker(self._state, self._topic, self._region, began_ms)
        return row_change(row, 0, self._region, "began") | {"hybrid_timestamp": None}

    async def doubtful(self, rows: Mapping[str, OldRow], now_ms: int) -> Mapping[str, OldRow]:
        """Return the rows that the table may have deleted and forgotten."""
        if not rows or _unheard_regions(self._context, self._state, now_ms):
            return rows
        beginnings = await self._beginnings(now_ms)
        if min(beginnings.values(), default=now_ms) >= now_ms - REMEMBERED_MS:
            return {}
        if beginnings.keys() - {self._region}:
            return rows
        # A snapshot has no row that its own database has deleted.
        return {entity_id: row for entity_id, row in rows.items() if not row.is_snapshot}

    async def skipped(self, rows: Mapping[str, OldRow], topic_id: str, now_ms: int) -> list[str]:
        """Return the entities to leave out; raises `TableError` until the operator has chosen."""
        doubtful = await self.doubtful(rows, now_ms)
        if not doubtful:
            return []
        choice, is_copy = self._context.choices.of(self._topic), self._context.is_copy(self._topic)
        for partition, offset, is_snapshot in doubtful.values():
            is_arriving = is_copy or is_snapshot
            if (
                choice.of(topic_id, partition, offset, now_ms, is_arriving=is_arriving)
                is OldRows.ASK
            ):
                question = self._question(f"offset {offset} of partition {partition}", now_ms)
                raise TableError(question).logged_as(question)
        return [*doubtful] if choice.old_rows is OldRows.SKIP else []

    def _question(self, place: str, now_ms: int) -> str:
        subject = f"{place} has a row that is from a snapshot or over two weeks old"
        choices = choices_text(self._topic)
        if unheard := ", ".join(_unheard_regions(self._context, self._state, now_ms)):
            return (
                f"{subject}, and {unheard} may have deleted it long ago: wait until state has "
                f"arrived from there, or {choices}"
            )
        return f"{subject}, which the table may have deleted and forgotten: {choices}"

    async def _beginnings(self, now_ms: int) -> dict[str, int]:
        """Return when each region began to write the table, in Unix milliseconds."""
        marked = marked_beginnings(self._state, self._topic)
        if self._state.origins() - marked.keys():
            return await self._row_ages.beginnings(now_ms) | marked
        return marked


def _unheard_regions(context: TableContext, state: PartitionState, now_ms: int) -> list[str]:
    """Return those in which a table may be old without a partition's knowing it.

    A region that none of our neighbours has heard of either has yet to be set up. But two new
    regions may reach each other a moment before they reach the old ones.
    """
    view = context.manager.view
    others = view.possible_origins - {context.region}
    vectors = view.neighbour_vectors(state.partition)
    heard_of = {one for vector in vectors for one in vector if vector[one]}
    if heard_of & others and wall_ms() >= context.started_ms + LINKING_MS:
        others &= heard_of | state.origins()
    return sorted(one for one in others if state.heard_ms.get(one, 0) < now_ms - REMEMBERED_MS)
