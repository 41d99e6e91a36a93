"""The `Output` of a table: its rows in the input's format, with ids of this region's registry."""

import contextlib
from collections.abc import Callable, Iterable, Iterator, Mapping, Sequence

from connectors.log import NewRecord, PartitionOffsets, TopicSpec
from streams.state.crdt.entity import Entity
from streams.state.merged.layout import TopicLayout
from streams.state.merged.output import ReadContents
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.snapshots.format import MergedNote
from streams.state.snapshots.store import TABLE_OUTPUT_NOTE
from streams.state.tables.io.catalog import ShapeCatalog
from streams.state.tables.io.context import TableContext
from streams.state.tables.io.key_spaces import KeySpaceListeners, ids_in
from streams.state.tables.io.layouts import OutputLayouts
from streams.state.tables.io.output_reader import OutputReader, OutputReading
from streams.state.tables.io.row_writer import RowWriter
from streams.state.tables.marks import split_type
from streams.state.tables.published import PublishedRows
from streams.state.tables.stamps import written_ms


class RowOutput:
    """See `Output`."""

    def __init__(
        self,
        context: TableContext,
        topic: str,
        catalog: ShapeCatalog,
        layouts: OutputLayouts,
        reader: OutputReader,
        owned: OwnedPartition,
    ) -> None:
        self.published = PublishedRows()
        self._slices = context.manager.context.bulk.slices
        self._topic = topic
        self._layouts = layouts
        self._reader = reader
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

    async def prepare(self, spec: TopicSpec, waited_s: float) -> TopicLayout | None:
        """See `Output`."""
        return await self._layouts.prepare(spec, self.note, waited_s)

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

    async def read(
        self, layout: TopicLayout, bounds: Mapping[int, PartitionOffsets]
    ) -> ReadContents:
        """See `Output`."""
        number, entities = self._owned.number, self._state.entities
        start_offset = 0 if layout.key_partitions else bounds[number].start_offset
        rows = PublishedRows(start_offset, layout.version_format)
        reading = OutputReading(number, layout, bounds, entities, self._writer.entity_id_of, rows)
        await self._reader.read(reading)
        self.published = rows
        return reading.contents()

    async def outdated_ids(self) -> Iterable[str]:
        """See `Output`. `records` finds those that are right already."""
        await self._slices.wait()  # after a move, all tables scan all partitions
        return {*ids_in(self._state, self._topic), *self.published.entity_ids()}

    def is_ours(self, key: bytes) -> bool:
        """See `Output`."""
        return self._reader.owner_of(self._writer.entity_id_of(key)) == self._owned.number

    def doubt(self, key: bytes) -> str:
        """See `Output`."""
        entity_id = self._writer.entity_id_of(key)
        self.published.doubt(entity_id, key)
        return entity_id

    def records(self, entity_id: str, entity: Entity | None, version: int) -> Sequence[NewRecord]:
        """See `Output`.

        A row's record has the row's time, because Kafka Streams joins in the order of timestamps.
        A tombstone has the present, from which the wait for its compaction is counted.
        """
        key_headers = self._writer.key_headers
        if entity is None or not entity.is_visible:
            return self.published.records(entity_id, None, version, key_headers(entity))
        row, put = self._writer.written(entity), entity.version
        headers = key_headers(entity) if len(row[2]) > 1 else ()  # most have only `row_header`
        time_ms = written_ms(put.stamp) if put else None
        return self.published.records(entity_id, row, version, headers, time_ms)

    def note_taken(self, taken: Mapping[str, Sequence[NewRecord]]) -> None:
        """See `Output`."""
        for entity_id, records in taken.items():
            if records:
                self.published.note_taken(entity_id, records[-1])

    def _replan(self) -> list[str]:
        """Return the rows that may be written differently now."""
        if not (changed := self._writer.replan()):
            return []
        entities = map(self._state.entities.__getitem__, ids_in(self._state, self._topic))
        return [one.entity_id for one in entities if split_type(one.entity_type)[0] in changed]
