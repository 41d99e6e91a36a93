"""The `Output` of a table: its rows in the input's format, with ids of this region's registry."""

import contextlib
import math
from collections.abc import Callable, Iterable, Iterator, Sequence
from functools import partial
from typing import Final, NamedTuple

from connectors.log import NewRecord, PartitionOffsets
from connectors.records import batches_until
from connectors.timing import now_s
from schemas.errors import EventError
from schemas.safe_text import safe_text
from streams.state.crdt.entity import Entity
from streams.state.merged.encrypted import in_parts
from streams.state.merged.output import Contents, LeftOutError
from streams.state.merged.records import document_text
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.snapshots.format import MergedNote
from streams.state.snapshots.store import TABLE_OUTPUT_NOTE
from streams.state.tables.formats import Shape, check_same_records, read_key, write_key, write_value
from streams.state.tables.io.catalog import ShapeCatalog
from streams.state.tables.io.context import TableContext
from streams.state.tables.io.key_spaces import KeySpaceListeners, ids_in
from streams.state.tables.published import PublishedRows, Written
from streams.state.tables.rows import RowType, entity_id_in, row_type_of
from streams.state.tables.shapes import Part
from streams.topics import TABLES

PATIENCE_S: Final = 15.0  # for a shape or its id, before its rows are trouble
PLANS_MAX: Final = 10_000
_STRAY: Final = "\0\udcff"  # before a key that is no row's; no entity's id has half a surrogate


class _Choice(NamedTuple):
    """A shape, and what precedes its data: the schema's id, or nothing."""

    shape: Shape
    prefix: bytes


class _Plan(NamedTuple):
    """How the rows of one entity type are written, or what they wait for.

    Attributes:
        converted: The shape that their values had, if this region does not publish it.
    """

    keys: tuple[_Choice, ...] = ()
    values: tuple[_Choice, ...] = ()
    lacking: str = ""
    converted: Shape | None = None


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
        self._plans: dict[str, _Plan] = {}  # by entity type
        self._lacking_since_s = math.inf
        self.note = MergedNote.decode((owned.notes.get(self._note_name) or "").encode())

    @property
    def is_waiting(self) -> bool:
        """See `Output`."""
        return 0 <= now_s() - self._lacking_since_s < PATIENCE_S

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

        self._plans.clear()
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
                entity_id = entity_id_in(record.headers) or self._entity_id_of(record.key or b"")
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
        entity_id = self._entity_id_of(key)
        self.published.doubt(entity_id, key)
        return entity_id

    def records(self, entity_id: str, entity: Entity | None, version: int) -> Sequence[NewRecord]:
        """See `Output`."""
        is_visible = entity is not None and entity.is_visible
        row = self._written(entity) if entity is not None and is_visible else None
        return self.published.records(entity_id, row, version)

    def note_taken(self, entity_id: str, records: Sequence[NewRecord]) -> None:
        """See `Output`."""
        if records:
            self.published.note_taken(entity_id, records[-1])

    def _written(self, entity: Entity) -> Written:
        if in_parts(entity, None):
            raise LeftOutError(
                f"is encrypted, but a table's rows are clear text: take {self._topic} out of "
                "encryption.key_spaces in all regions, and write the row again"
            )
        plan = self._plans.get(entity.entity_type) or self._new_plan(entity.entity_type)
        if plan.lacking:
            raise LeftOutError(plan.lacking)
        key_text = entity.entity_id[len(self._topic) + 1 :]
        key = _first_fit(Part.KEY, plan.keys, write_key, key_text)
        document = document_text(entity, {})
        write = write_value if plan.converted is None else partial(_convert, plan.converted)
        return key, _first_fit(Part.VALUE, plan.values, write, document)

    def _new_plan(self, entity_type: str) -> _Plan:
        plan = self._plan(entity_type)
        if len(self._plans) < PLANS_MAX or row_type_of(entity_type):
            self._plans[entity_type] = plan
        if plan.lacking:
            self._lacking_since_s = min(self._lacking_since_s, now_s())
        return plan

    def _plan(self, entity_type: str) -> _Plan:
        choices, names = [], row_type_of(entity_type) or RowType("", "")
        for part, name in zip(Part, names, strict=True):
            shapes = self._catalog.shapes[part].choices(name)
            if shapes is None:
                return _Plan(
                    lacking=f"has a {part} whose schema has not arrived: check the links, and that "
                    f"residency lets the key-space {self._output} come here"
                )
            prefixes = [self._prefix(part, shape) for shape in shapes]
            if prefixes[0] is None:
                return _Plan(lacking=f"has a {part} whose schema is not in this region's registry")
            pairs = zip(shapes, prefixes, strict=True)
            choices.append(tuple(_Choice(one, id_) for one, id_ in pairs if id_ is not None))
        written = self._catalog.shapes[Part.VALUE].known.get(names.value)
        is_kept = choices[1][0].shape == written
        return _Plan(choices[0], choices[1], converted=None if is_kept else written)

    def _prefix(self, part: Part, shape: Shape) -> bytes | None:
        if shape.schema is None:
            return b""
        schema_id = self._catalog.schema_id(part, shape.schema)
        return None if schema_id is None else b"\0" + schema_id.to_bytes(4, "big")

    def _replan(self) -> list[str]:
        """Return the rows that may be written differently now."""
        former, self._plans = self._plans, {name: self._plan(name) for name in self._plans}
        if not any(plan.lacking for plan in self._plans.values()):
            self._lacking_since_s = math.inf
        changed = {name for name, plan in former.items() if _differ(name, plan, self._plans[name])}
        if not changed:
            return []
        entities = map(self._state.entities.__getitem__, ids_in(self._state, self._topic))
        return [entity.entity_id for entity in entities if entity.entity_type in changed]

    def _entity_id_of(self, key: bytes) -> str:
        try:
            return f"{self._topic}/{read_key(key, (), self._catalog.key_schemas)[0]}"
        except EventError:
            return _STRAY + key.hex()


def _differ(entity_type: str, former: _Plan, plan: _Plan) -> bool:
    """Tell whether a type's rows need another look. In their own shapes, only the ids matter."""
    firsts = plan.keys[:1] + plan.values[:1]
    is_own = row_type_of(entity_type) == tuple(choice.shape.name for choice in firsts)
    return former.keys[:1] + former.values[:1] != firsts if is_own else former != plan


def _convert(written: Shape, document: str, wanted: Shape) -> bytes:
    data = write_value(document, wanted)
    check_same_records(document, written, wanted)
    return data


def _first_fit(
    part: Part, choices: Sequence[_Choice], write: Callable[[str, Shape], bytes], text: str
) -> bytes:
    errors = []
    for shape, prefix in choices:
        try:
            return prefix + write(text, shape)
        except EventError as error:
            errors.append(error)
    raise LeftOutError(
        f"has a {part} that does not fit the output's schema ({safe_text(errors[0])}): write the "
        "row again with a compatible schema, or delete it"
    )
