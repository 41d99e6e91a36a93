"""The `Output` of a table: its rows in the input's format, with ids of this region's registry."""

import contextlib
from collections.abc import Callable, Iterable, Iterator, Sequence

from connectors.log import NewRecord, PartitionOffsets
from connectors.records import batches_until
from streams.state.crdt.entity import Entity
from streams.state.merged.output import Contents
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.snapshots.format import MergedNote
from streams.state.snapshots.store import TABLE_OUTPUT_NOTE
from streams.state.tables.io.catalog import ShapeCatalog
from streams.state.tables.io.context import TableContext
from streams.state.tables.io.key_spaces import KeySpaceListeners, ids_in
from streams.state.tables.io.row_writer import RowWriter
from streams.state.tables.marks import split_type
from streams.state.tables.published import PublishedRows
from streams.state.tables.rows import entity_id_in
from streams.topics import TABLES


class RowOutput:
    """See `Output`."""

    def __init__(
        self, context: TableContext, topic: str, catalog: ShapeCatalog, owned: OwnedPartition
    ) -> None:
        self.published = PublishedRows()
        self._log = context.manager.context.log
        self._slices = context.manager.context.bulk.slices
        self._topic = topic
        self._output = TABLES + topic
        self._catalog = catalog
        self._owned = owned
        self._state = owned.state
        self._note_name = TABLE_OUTPUT_NOTE + topic
        self._writer = RowWriter(topic, catalog)
        self.note = MergedNote.decode((owned.notes.get(self._note_name) or "").encode())

    @property
    def is_waiting(self) -> bool:
        """See `Output`."""
        return self._writer.is_waiting

    async def store_note(self, note: MergedNote) -> None:
        """See `Output`."""
        await self._owned.notes.store(self._note_name, note.encode())
        self.note = note

    async def begin(self) -> None:
        """See `Output`. A key that `doubt` cannot read is deleted."""
        await self._catalog.tell_keys_apart()

    async def confirm(self) -> None:
        """See `Output`. The catalog tells of new ids, and those rows are then written again."""

    def forget(self) -> None:
        """See `Output`."""
        self.published = PublishedRows()

    @contextlib.contextmanager
    def following(self, on_changed: Callable[[str], None]) -> Iterator[None]:
        """See `Output`."""

        def on_shapes_changed() -> None:
            for entity_id in self._replan():
                on_changed(entity_id)

        self._writer.forget()
        stop = KeySpaceListeners.listen(self._state, self._topic, on_changed)
        self._catalog.listeners.append(on_shapes_changed)
        try:
            yield
        finally:
            self._catalog.listeners.remove(on_shapes_changed)
            stop()

    async def read(self, topic_id: str, bounds: PartitionOffsets) -> Contents:
        """See `Output`."""
        del topic_id  # nothing is kept from an earlier attempt
        number, entities = self._owned.number, self._state.entities
        published = PublishedRows(bounds.start_offset)
        starts, ends = {number: bounds.start_offset}, {number: bounds.high_watermark}
        async for _, records in batches_until(self._log, self._output, starts, ends):
            for record in records:
                entity_id = entity_id_in(record.headers) or self._writer.entity_id_of(
                    record.key or b""
                )
                entity = entities.get(entity_id)  # a million rows share their ids with these
                published.add(entity_id if entity is None else entity.entity_id, record)
        self.published = published
        return published

    async def outdated_ids(self) -> Iterable[str]:
        """See `Output`. `records` finds those that are right already."""
        await self._slices.wait()  # after a move, all tables scan all partitions
        return {*ids_in(self._state, self._topic), *self.published.entity_ids()}

    def doubt(self, key: bytes) -> str:
        """See `Output`."""
        entity_id = self._writer.entity_id_of(key)
        self.published.doubt(entity_id, key)
        return entity_id

    def records(self, entity_id: str, entity: Entity | None, version: int) -> Sequence[NewRecord]:
        """See `Output`."""
        is_visible = entity is not None and entity.is_visible
        row = self._writer.written(entity) if entity is not None and is_visible else None
        return self.published.records(entity_id, row, version, self._writer.key_headers(entity))

    def note_taken(self, entity_id: str, records: Sequence[NewRecord]) -> None:
        """See `Output`."""
        if records:
            self.published.note_taken(entity_id, records[-1])

    def _replan(self) -> list[str]:
        """Return the rows that may be written differently now."""
        if not (changed := self._writer.replan()):
            return []
        entities = map(self._state.entities.__getitem__, ids_in(self._state, self._topic))
        return [one.entity_id for one in entities if split_type(one.entity_type)[0] in changed]
