"""Tells all nodes and regions the shapes of a table's rows, and registers their schemas.

A region notes a shape in `dwcp.settings` before its first row. It reaches other regions as an
entity in the key-space that is named like the output. That entity's owner copies both ways.
"""

import json
from collections.abc import Callable, Iterable
from typing import Any, Final

import structlog

from schemas.changes import dump_text
from schemas.errors import EventError, SchemaRegistryError
from schemas.framing import IdKind, SchemaName
from schemas.partitioning import partition_of
from schemas.writer_schemas import WriterSchema, is_same_encoding
from streams.settings_keys import SettingPrefix
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.tables.formats import Shape
from streams.state.tables.formats.errors import unreadable
from streams.state.tables.io.context import TableContext
from streams.state.tables.rows import Row, row_change, state_records
from streams.state.tables.shapes import SHAPE_TYPE, SHAPES_MAX, Part, Shapes, UsedShape
from streams.topics import TABLES

log = structlog.get_logger(__name__)

PREFIX: Final = SettingPrefix.TABLE_SHAPE
_UNREADABLE: Final = (EventError, LookupError, TypeError, ValueError)


class ShapeCatalog:
    """The shapes of one table. Its coroutines raise `DwcpError`.

    Attributes:
        shapes: By part.
        listeners: Called when the shapes or their ids have changed.
    """

    def __init__(self, context: TableContext, topic: str) -> None:
        self.listeners: list[Callable[[], None]] = []
        self._context = context
        self._topic = topic
        self._output = TABLES + topic
        self._used: dict[str, UsedShape] = {}
        self._ids: dict[tuple[Part, WriterSchema], int] = {}
        self._failed: dict[tuple[Part, WriterSchema], None] = {}  # to register; the latest last
        self.shapes = self._indexed()

    def learn(self, name: str, value: Any) -> None:
        """Apply a setting, named as `UsedShape.name`."""
        if value is None:
            self._used.pop(name, None)
        else:
            try:
                self._used[name] = UsedShape.from_json(value)
            except EventError as error:
                raise ValueError(error.reason) from error
        self._on_shapes_changed()

    def forget(self) -> None:
        """Drop all shapes, because the settings are read anew."""
        self._used.clear()
        self._on_shapes_changed()

    def is_own(self, part: Part, shape: Shape) -> bool:
        """Tell whether rows of a shape can be written without `note_own`."""
        return shape.name in self.shapes[part].own

    async def note_own(self, part: Part, shape: Shape, time_ms: int, source: str = "") -> None:
        """Note a shape of our input; raises `EventError` if there are too many."""
        used = UsedShape(self._context.region, part, shape, time_ms, source)
        if len(self.shapes[part].own) >= SHAPES_MAX and not used.is_universal:
            raise unreadable(
                f"its {part} has a schema beyond the {SHAPES_MAX:,} that a table may have: write "
                "the row again with an earlier schema, or as JSON without one. In Kafka Connect, "
                f"use the JsonConverter with {part}.converter.schemas.enable=false"
            )
        await self._save([used])

    def schema_id(self, part: Part, schema: WriterSchema) -> int | None:
        """Return a schema's id in our registry; None until `register` has got one."""
        return self._ids.get((part, schema))

    def key_schemas(self, name: SchemaName) -> list[WriterSchema]:
        """Return what an id in a key of the output may stand for: any, if it is a former one."""
        known = self._schemas(Part.KEY)
        ids = {one: str(self.schema_id(Part.KEY, one)) for one in known}
        return [one for one in known if ids[one] == name.identifier] or known

    async def tell_keys_apart(self) -> None:
        """Have the ids without which `key_schemas` could take one row's key for another's."""
        if len(self._schemas(Part.KEY)) > 1:
            for schema in self._publishable(Part.KEY):
                if self.schema_id(Part.KEY, schema) is None:
                    await self._register(Part.KEY, schema)

    async def exchange(self, owned: OwnedPartition, entity_ids: Iterable[str]) -> None:
        """Note the shapes that some entities hold, and write ours if a partition lacks them."""
        unknown_ids = (one for one in entity_ids if one.partition("/")[2] not in self._used)
        await self._save(filter(None, (self._held_by(owned, one) for one in unknown_ids)))
        rows = [
            Row(entity_id, SHAPE_TYPE, dump_text(used.to_json()))
            for used in self._used.values()
            if used.region == self._context.region and not used.is_universal
            if self._is_missing(owned, entity_id := f"{self._output}/{used.name}")
        ]
        if rows:
            await self.write(owned, rows)

    async def write(self, owned: OwnedPartition, rows: Iterable[Row]) -> None:
        """Write entities into the key-space of the shapes, and return when they are applied."""
        changes = [row_change(row, 0, self._context.region, "shape") for row in rows]
        for change in changes:
            change["hybrid_timestamp"] = None
        await owned.log_writer.append_fenced([*state_records(changes)])
        await owned.catch_up()

    async def register(self, *, confirms: bool) -> None:
        """Get an id for each schema that the output may use.

        Args:
            confirms: Also ask whether the registry still has the ids that it gave.
        """
        wanted = dict.fromkeys((part, one) for part in Part for one in self._publishable(part))
        due = [pair for pair in wanted if confirms or pair not in self._ids]
        # Those that have failed take turns at the end, so a refused schema holds up no other.
        failed = [pair for pair in self._failed if pair in wanted]
        for pair in (*(pair for pair in due if pair not in self._failed), *failed):
            self._failed.pop(pair, None)
            try:
                await self._register(*pair)
            except SchemaRegistryError:
                self._failed[pair] = None
                raise

    def _schemas(self, part: Part) -> list[WriterSchema]:
        shapes = self.shapes[part].known.values()
        return [*dict.fromkeys(shape.schema for shape in shapes if shape.schema is not None)]

    def _publishable(self, part: Part) -> list[WriterSchema]:
        shapes = self.shapes[part]
        known = shapes.known.values()
        return [one.schema for one in known if one.schema and shapes.is_publishable(one)]

    async def _register(self, part: Part, schema: WriterSchema) -> None:
        ids = self._context.manager.context.schema_ids
        if ids is None:
            raise SchemaRegistryError("its rows have schemas: set state.schema_registry.url")
        subject, known_id = f"{self._output}-{part}", self._ids.get((part, schema))
        text = self.shapes[part].sources.get(schema) or schema.text
        if known_id is not None:
            stored = await ids.source.schema(SchemaName(IdKind.ID, str(known_id)))
            if stored is not None and is_same_encoding(stored, schema):
                return
        schema_id = await ids.source.publish(subject, text, schema.format)
        if schema_id is None:
            registered = await ids.source.schemas_under(subject)
            schema_id = next((n for n, one in registered.items() if one == schema), None)
        if schema_id is None:
            raise SchemaRegistryError(
                f"the registry denies new schemas: let this account write the subject {subject}, "
                "or register the rows' schemas there and let it read them"
            )
        if schema_id != known_id:
            self._ids[part, schema] = schema_id
            self._tell_listeners()

    def _indexed(self) -> dict[Part, Shapes]:
        return {part: Shapes(self._context.region, part, self._used.values()) for part in Part}

    def _on_shapes_changed(self) -> None:
        former, self.shapes = self.shapes[Part.KEY].sources, self._indexed()
        for schema, source in self.shapes[Part.KEY].sources.items():
            if schema is not None and former.get(schema, source) != source:
                self._ids.pop((Part.KEY, schema), None)
        self._tell_listeners()

    def _tell_listeners(self) -> None:
        for listener in self.listeners:
            listener()

    async def _save(self, shapes: Iterable[UsedShape]) -> None:
        settings = {f"{PREFIX}{self._topic}/{used.name}": used.to_json() for used in shapes}
        await self._context.settings.save(settings)

    def _is_missing(self, owned: OwnedPartition, entity_id: str) -> bool:
        if partition_of(entity_id, owned.state.partition_count) != owned.number:
            return False
        entity = owned.state.read(entity_id)
        return entity is None or not entity.is_visible

    def _held_by(self, owned: OwnedPartition, entity_id: str) -> UsedShape | None:
        entity = owned.state.read(entity_id)
        if entity is None or entity.document is None or entity.entity_type != SHAPE_TYPE:
            return None
        try:
            used = UsedShape.from_json(json.loads(entity.document))
        except _UNREADABLE as error:  # its rows are then named in health
            log.warning("table.shape_unreadable", table=self._topic, error=type(error).__name__)
            return None
        return None if used.name in self._used else used
