"""Stops a table before it loads an old row that it may have deleted and forgotten."""

from collections.abc import Mapping
from typing import Final, NamedTuple

from connectors.timing import wall_ms
from schemas.changes import StateChange
from schemas.errors import TableError
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.tables.ages import REMEMBERED_MS, marked_beginnings, marker, row_times
from streams.state.tables.choices import choices_text
from streams.state.tables.declarations import OldRows
from streams.state.tables.drops import Drop
from streams.state.tables.io.context import TableContext
from streams.state.tables.rows import row_change

SCANNED_MS: Final = 86_400_000  # between scans of a partition's rows


class OldRow(NamedTuple):
    """The record of a row that is older than `REMEMBERED_MS`, and whose key the table lacks."""

    partition: int
    offset: int
    is_snapshot: bool


class OldRowGate:
    """Judges the old rows of one table in one state partition, which are given by entity."""

    def __init__(self, context: TableContext, topic: str, owned: OwnedPartition) -> None:
        self._context = context
        self._region = context.region
        self._topic = topic
        self._state = owned.state
        self._by_rows: dict[str, int] = {}  # each region's beginning
        self._scanned_ms = 0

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
        if not rows or self._unheard_regions(now_ms):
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
        if unheard := ", ".join(self._unheard_regions(now_ms)):
            return (
                f"{subject}, and {unheard} may have deleted it long ago: wait until state has "
                f"arrived from there, or {choices}"
            )
        return f"{subject}, which the table may have deleted and forgotten: {choices}"

    def _unheard_regions(self, now_ms: int) -> list[str]:
        """Return those in which the table may be old without our knowing it."""
        others = self._context.manager.view.possible_origins - {self._region}
        heard_ms = self._state.heard_ms
        return sorted(one for one in others if heard_ms.get(one, 0) < now_ms - REMEMBERED_MS)

    async def _beginnings(self, now_ms: int) -> dict[str, int]:
        """Return when each region began to write the table, in Unix milliseconds."""
        marked = marked_beginnings(self._state, self._topic)
        if self._state.origins() - marked.keys() and now_ms >= self._scanned_ms + SCANNED_MS:
            self._by_rows, self._scanned_ms = await self._scan(), now_ms
        return self._by_rows | marked

    async def _scan(self) -> dict[str, int]:
        earliest_ms: dict[str, int] = {}
        drop = self._context.drops.get(self._topic, Drop())
        for bucket in range(len(self._state.buckets)):
            await self._context.manager.context.bulk.slices.wait()
            for region, time_ms in row_times(self._state.buckets[bucket], self._topic, drop):
                earliest_ms[region] = min(time_ms, earliest_ms.get(region, time_ms))
        return earliest_ms
