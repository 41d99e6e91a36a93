"""Reads the rows of an input's records that belong to this node's state partitions."""

import asyncio
import contextlib
from collections import defaultdict
from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import partial
from typing import Final, TypeVar

from connectors.log import LogRecord, RecordRange
from connectors.timing import wall_ms
from schemas.changes import ENTITY_ID_BYTES_MAX
from schemas.errors import (
    DwcpError,
    EventError,
    MalformedEventError,
    RecordTooLargeError,
    SchemaRegistryError,
    TableError,
    UnknownSchemaError,
)
from schemas.framing import SchemaName, framings
from schemas.input_forms import SchemasOf
from schemas.levels import ROW_MARKS
from schemas.partitioning import partition_of
from schemas.writer_schemas import WriterSchema
from streams.state.records.dead_letters import Place
from streams.state.tables.declarations import EVENTS_TEXT, Envelope, Table
from streams.state.tables.formats import Shape, plain, read_content, read_key, read_source
from streams.state.tables.formats.debezium import EventSource
from streams.state.tables.formats.errors import WrongFormatError
from streams.state.tables.formats.foreign import blaming_long
from streams.state.tables.formats.keys import SPELLED, spelling_of
from streams.state.tables.formats.shapes import Encoding
from streams.state.tables.formats.unwrapped import unwrapped_source
from streams.state.tables.formats.values import Content, is_event_row
from streams.state.tables.io.catalog import ShapeCatalog
from streams.state.tables.io.context import TableContext
from streams.state.tables.io.event_times import EventTimes, as_sent
from streams.state.tables.io.key_spaces import ids_in
from streams.state.tables.io.stamper import InputRow
from streams.state.tables.marks import SPRING_HEADERS, RowMarks, marked_type, with_headers
from streams.state.tables.naming import clash_refusal, is_of_format, is_opaque
from streams.state.tables.rows import CHANGE_BYTES, Row, entity_type_of, is_echo
from streams.state.tables.shapes import Part
from streams.state.tables.tombstone_times import EventTime
from streams.topics import STATE

STEP_RECORDS: Final = 500  # in one turn of the event loop
_UTF8_BYTES_MAX: Final = 4

_T = TypeVar("_T")
_Confirmed = defaultdict[SchemaName, Sequence[WriterSchema]]


class NoRegistryError(UnknownSchemaError):
    """A record names a schema, and the node has no registry to ask."""


@dataclass(slots=True)
class FetchedRows:
    """What a fetch has for this node.

    Attributes:
        rows: By state partition.
        ends: By the input's partition, the offset up to which it was read.
        events: Likewise, the last change event before that offset.
        echo_count: The records that were skipped as copies of the output's.
        failure: Why the rest of the fetch has to wait.
    """

    rows: defaultdict[int, list[InputRow]] = field(default_factory=lambda: defaultdict(list))
    ends: dict[int, int] = field(default_factory=dict)
    events: dict[int, EventTime | None] = field(default_factory=dict)
    letters: list[tuple[Place, LogRecord, DwcpError]] = field(default_factory=list)
    echo_count: int = 0
    failure: SchemaRegistryError | None = None


class RowReader:
    """Serves one fetch, so that each schema is confirmed once for all of its records.

    Args:
        context: Of the node.
        table: Whose input it is.
        catalog: Takes the shapes that are new.
        limit_bytes: Of a record of `dwcp.state`.

    Attributes:
        given_schemas: What an operator says that all ids in keys or values stand for.
        times: Dates its rows.
    """

    def __init__(
        self, context: TableContext, table: Table, catalog: ShapeCatalog, limit_bytes: int
    ) -> None:
        self.given_schemas: Mapping[Part, WriterSchema] = {}
        self._context = context
        self._table = table
        self._catalog = catalog
        self._limit_bytes = limit_bytes
        self._ids = context.manager.context.schema_ids
        self._partition_count = context.manager.view.store.partition_count
        self._key_schemas: _Confirmed = defaultdict(tuple)
        self._value_schemas: _Confirmed = defaultdict(tuple)
        self._oldest_ms = 0
        self._has_older_peers = False
        has_envelope = table.envelope is not Envelope.NONE
        self.times = EventTimes(self._source_of, has_envelope=has_envelope)
        self._doubts_envelope = table.topic in context.unstated - context.with_events

    async def read(
        self, ranges: Sequence[RecordRange], offsets: Mapping[int, Mapping[int, int]]
    ) -> FetchedRows:
        """Read a fetch; `offsets` has the first that each of our state partitions wants."""
        fetched = FetchedRows(events=self.times.last)
        times_ms = (record.record_time_ms for part in ranges for record in part.records)
        self._has_older_peers = await self._context.levels.is_lacking(ROW_MARKS)
        self._oldest_ms = min(times_ms, default=0)
        for part in ranges:
            wanted = {n: by_input.get(part.partition, 0) for n, by_input in offsets.items()}
            await self._read_range(part, wanted, fetched)
            if fetched.failure is not None:
                break
        if len(ranges) > 1:
            fetched.rows |= {number: as_sent(rows) for number, rows in fetched.rows.items()}
        return fetched

    async def entity_id_of(self, record: LogRecord) -> str | None:
        """Return whose row a record is; None if its key cannot be read."""
        with contextlib.suppress(EventError):
            return f"{self._table.topic}/{(await self._key(record))[0]}"
        return None

    async def shape_of(self, record: LogRecord, part: Part) -> Shape | None:
        """Return how a key or value is written; None if it deletes. It notes nothing.

        Raises:
            EventError, SchemaRegistryError: It cannot be read.
        """
        read = await self._key(record) if part is Part.KEY else (await self._content(record))[0]
        if read is not None:
            self._check_format(part, read[1])
        return None if read is None else read[1]

    async def is_event(self, record: LogRecord) -> bool:
        """Tell whether the row of a record would be a whole change event."""
        with contextlib.suppress(EventError, SchemaRegistryError):
            row, _ = await self._content(record)
            return row is not None and is_event_row(row[0])
        return False

    async def _read_range(
        self, part: RecordRange, wanted: Mapping[int, int], fetched: FetchedRows
    ) -> None:
        partition, _, end, records = part
        self.times.begin(partition, records)
        for count, record in enumerate(records, start=1):
            try:
                await self._take(record, partition, wanted, fetched)
            except SchemaRegistryError as error:
                place = f"offset {record.offset} of partition {partition}"
                fetched.failure = SchemaRegistryError(f"{place} waits for its schema ({error})")
                end = record.offset
                break
            if count % STEP_RECORDS == 0:
                await asyncio.sleep(0)
        fetched.ends[partition] = end
        await self.times.end(end)

    async def _take(
        self,
        record: LogRecord,
        partition: int,
        wanted: Mapping[int, int],
        fetched: FetchedRows,
    ) -> None:
        number = partition % self._partition_count  # writes the letter of an unreadable key
        offset, _, key, value, headers = record
        try:
            if key is None:  # Debezium's truncate has none, and its value tells the cause
                await self._content(record)
            key_text, key_shape = await self._key(record)
            entity_id = f"{self._table.topic}/{key_text}"
            number = partition_of(entity_id, self._partition_count)
            if offset < wanted.get(number, offset + 1):
                return
            if headers and is_echo(entity_id, value, headers):
                fetched.echo_count += 1
                return
            row, source = await self._row(record, entity_id, key_shape)
            taken = await self.times.dated(row, source, record)
            fetched.rows[number].append(taken)
        except (EventError, RecordTooLargeError) as error:
            if offset >= wanted.get(number, offset + 1):
                error.release_frames()
                fetched.letters.append((Place(self._table.topic, partition, offset), record, error))

    async def _source_of(self, record: LogRecord) -> EventSource | None:
        if self._table.envelope is Envelope.NONE:
            row, _ = await self._content(record)
            return unwrapped_source(row[0] if row else None, record.headers)
        read = partial(read_source, record.value or b"", record.headers)
        return await self._decode(record, Part.VALUE, read)

    async def _key(self, record: LogRecord) -> tuple[str, Shape]:
        key, headers, format_ = record.key, record.headers, self._table.key_format
        try:
            return read_key(key, headers, self._key_schemas.__getitem__, format_)
        except EventError:
            if format_ in plain.SHAPES:  # what looks like an id is none
                raise
            return await self._decode(record, Part.KEY, partial(read_key, key, headers))

    async def _content(self, record: LogRecord) -> Content:
        value, headers = record.value, record.headers
        envelope, format_ = self._table.envelope, self._table.value_format
        try:
            return read_content(value, headers, self._value_schemas.__getitem__, envelope, format_)
        except EventError:
            if format_ in plain.SHAPES:
                raise
            read = partial(read_content, value, headers, envelope=envelope)
            return await self._decode(record, Part.VALUE, read)

    async def _row(
        self, record: LogRecord, entity_id: str, key_shape: Shape
    ) -> tuple[Row, EventSource | None]:
        content, source = await self._content(record)
        document, value_shape = content or (None, None)
        self._check_size(entity_id, document or "")
        if self._doubts_envelope and document and '"op"' in document:
            self._check_envelope(document)
        if not self._catalog.is_own(Part.KEY, key_shape):
            await self._note_shape(Part.KEY, key_shape, record)
        if value_shape is not None and not self._catalog.is_own(Part.VALUE, value_shape):
            await self._note_shape(Part.VALUE, value_shape, record)
        value_name = "" if value_shape is None else value_shape.name
        row = Row(entity_id, entity_type_of(key_shape.name, value_name), document)
        if record.headers or key_shape.encoding in SPELLED:
            row = self._marked(row, record, key_shape, value_shape)
        return row, source

    def _marked(self, row: Row, record: LogRecord, key: Shape, value: Shape | None) -> Row:
        """Add what else a row keeps, unless only that would have 0.8.0 leave it out."""
        entity_id, entity_type, document = row
        headers, names = record.headers, self._table.headers
        if self._has_older_peers and not (names or is_opaque(key) or (value and is_opaque(value))):
            return row
        spring = tuple(one for one in headers if one[0] in SPRING_HEADERS) if headers else ()
        spelling, named = None, []
        if document is not None:
            key_text = entity_id[len(self._table.topic) + 1 :]
            spelling = spelling_of(record.key or b"", headers, key_text, key)
            if names:
                named = [one for one in headers if one[0] in names and one not in spring]
                document = with_headers(document, named) if named else document
        if not (spring or named) and spelling is None:
            return row
        entity_type = marked_type(entity_type, RowMarks(spring, spelling, bool(named)))
        self._check_size(entity_id, entity_type + (document or ""))
        return Row(entity_id, entity_type, document)

    async def _note_shape(self, part: Part, shape: Shape, record: LogRecord) -> None:
        self._check_format(part, shape)
        used = self._catalog.shapes[part].used
        if part is Part.KEY and (refusal := clash_refusal(shape.name, used)):
            raise WrongFormatError.of(refusal)
        is_avro_key = part is Part.KEY and shape.encoding is Encoding.AVRO
        source = await self._registered_text(record, shape) if is_avro_key else ""
        await self._catalog.note_own(part, shape, record.record_time_ms, source)

    async def _registered_text(self, record: LogRecord, shape: Shape) -> str:
        """Return a key's schema as the registry has it; see `UsedShape.source`."""
        if self._ids is None:
            return ""
        for way in framings(record.key or b"", record.headers, is_key=True):
            text = await self._ids.source.text_of(way.schema.under(f"{self._table.topic}-key"))
            if WriterSchema.of(text) == shape.schema:
                return text
        return ""

    def _check_format(self, part: Part, shape: Shape) -> None:
        format_ = self._table.key_format if part is Part.KEY else self._table.value_format
        if not is_of_format(shape, format_):
            raise WrongFormatError.of(
                f"the {part} is {shape.encoding}, not {format_}: correct the producer, or the "
                f"table's --{part}-format"
            )

    async def _decode(self, record: LogRecord, part: Part, read: Callable[[SchemasOf], _T]) -> _T:
        """Read a key or value again, after asking the registry."""
        data = record.key if part is Part.KEY else record.value
        if data is None or not (found := framings(data, record.headers, is_key=part is Part.KEY)):
            return read(self._confirmed(part).__getitem__)
        names = [one.schema.under(f"{self._table.topic}-{part}") for one in found]
        try:
            return await self._decode_framed(record, part, names, read)
        except EventError as error:
            raise blaming_long(error, data, part) from None

    def _confirmed(self, part: Part) -> _Confirmed:
        return self._key_schemas if part is Part.KEY else self._value_schemas

    async def _decode_framed(
        self,
        record: LogRecord,
        part: Part,
        names: Sequence[SchemaName],
        read: Callable[[SchemasOf], _T],
    ) -> _T:
        confirmed = self._confirmed(part)
        if (given := self.given_schemas.get(part)) is not None:
            return read(lambda _: [given])
        if self._ids is None:
            remedy = f"set state.schema_registry.url, or --{part}-format bytes if that is no id"
            error = NoRegistryError(f"its {part} names {names[0]} of a registry: {remedy}")
            raise error.logged_as(remedy)  # the id may be the beginning of a binary key
        # A record's own time may be an event's, and so says nothing of when its id was given out.
        await self._ids.confirm(record._replace(record_time_ms=wall_ms()), names)
        result = await self._ids.decode(record, names, read)
        with contextlib.suppress(UnknownSchemaError):  # it holds only for the later records
            confirmed |= {n.under(""): self._ids.schemas_at(self._oldest_ms, n) for n in names}
        return result

    def _check_envelope(self, document: str) -> None:
        """Stop at a change event that would replace plain rows. Otherwise it may be meant."""
        if is_event_row(document):
            if has_plain_rows(self._context, self._table.topic):
                raise TableError(EVENTS_TEXT)
            self._context.with_events.add(self._table.topic)
            self._doubts_envelope = False

    def _check_size(self, entity_id: str, document: str) -> None:
        if len(entity_id) * _UTF8_BYTES_MAX > ENTITY_ID_BYTES_MAX:
            id_bytes = len(entity_id.encode())
            if id_bytes > ENTITY_ID_BYTES_MAX:
                raise MalformedEventError(
                    f"its key and the topic's name take {id_bytes:,} bytes as text: use a key "
                    f"that keeps them within {ENTITY_ID_BYTES_MAX:,}"
                )
        room_bytes = self._limit_bytes - CHANGE_BYTES - ENTITY_ID_BYTES_MAX
        if len(document) * _UTF8_BYTES_MAX > room_bytes and len(document.encode()) > room_bytes:
            raise RecordTooLargeError(
                f"its row has {len(document.encode()):,} bytes as JSON: raise max.message.bytes "
                f"of {STATE} ({self._limit_bytes:,}), and replay it"
            )


def has_plain_rows(context: TableContext, topic: str) -> bool:
    """Tell from one row of each of this node's partitions whether any is no change event."""
    for owned in context.held.values():
        entities = filter(None, map(owned.state.read, ids_in(owned.state, topic)))
        documents = filter(None, (entity.unpacked().document for entity in entities))
        if (document := next(documents, None)) and not is_event_row(document):
            return True
    return False
