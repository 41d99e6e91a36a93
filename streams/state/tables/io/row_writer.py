"""Writes a table's rows in the input's format, with ids of this region's registry."""

import contextlib
import math
from collections.abc import Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from connectors.log import Headers
from connectors.timing import now_s
from schemas.errors import EventError
from schemas.safe_text import safe_text
from streams.state.crdt.entity import Entity
from streams.state.merged.encrypted import in_parts
from streams.state.merged.output import LeftOutError
from streams.state.merged.records import document_text
from streams.state.tables.declarations import DataFormat
from streams.state.tables.formats import Shape, check_same_records, read_key, write_key, write_value
from streams.state.tables.formats.keys import is_spelling
from streams.state.tables.io.catalog import ShapeCatalog
from streams.state.tables.marks import KEY_HEADERS, split_type, without_headers
from streams.state.tables.naming import format_of
from streams.state.tables.published import Written
from streams.state.tables.rows import RowType, row_header, row_type_of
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


class RowWriter:
    """Turns the entities of one table into keys and values. It plans once for each entity type."""

    def __init__(self, topic: str, catalog: ShapeCatalog) -> None:
        self._topic = topic
        self._output = TABLES + topic
        self._catalog = catalog
        self._plans: dict[str, _Plan] = {}  # by entity type
        self._lacking_since_s = math.inf

    @property
    def is_waiting(self) -> bool:
        """Whether a row lacks a shape or an id that may still come in time."""
        return 0 <= now_s() - self._lacking_since_s < PATIENCE_S

    def written(self, entity: Entity) -> Written:
        """Return a visible row as the output has it; raises `LeftOutError`."""
        if in_parts(entity, None):
            raise LeftOutError(
                f"is encrypted, but a table's rows are clear text: take {self._topic} out of "
                "encryption.key_spaces in all regions, and write the row again"
            )
        entity_type, marks = split_type(entity.entity_type)
        plan = self._plans.get(entity_type) or self._new_plan(entity_type)
        if plan.lacking:
            raise LeftOutError(plan.lacking)
        key_text = entity.entity_id[len(self._topic) + 1 :]
        spell = write_key if marks.spelling is None else partial(_spell, marks.spelling)
        key_id, key = _first_fit(Part.KEY, plan.keys, spell, key_text)
        document, headers = document_text(entity, {}), marks.headers
        if marks.has_named_headers:
            document, named = _without_headers(document)
            headers += named
        write = write_value if plan.converted is None else partial(_convert, plan.converted)
        value_id, value = _first_fit(Part.VALUE, plan.values, write, document)
        return key_id + key, value_id + value, (row_header(entity.entity_id, value), *headers)

    def key_headers(self, entity: Entity | None) -> Headers:
        """Return the headers that a tombstone of a row needs."""
        headers = () if entity is None else split_type(entity.entity_type)[1].headers
        return headers and tuple(one for one in headers if one[0] in KEY_HEADERS)

    def replan(self) -> set[str]:
        """Follow a change of the catalog; return the unmarked types that are planned otherwise."""
        former, self._plans = self._plans, {name: self._plan(name) for name in self._plans}
        if not any(plan.lacking for plan in self._plans.values()):
            self._lacking_since_s = math.inf
        return {name for name, plan in former.items() if _differ(name, plan, self._plans[name])}

    def forget(self) -> None:
        """Drop all plans, because changes of the catalog may have been missed."""
        self._plans.clear()

    def entity_id_of(self, key: bytes) -> str:
        """Return whose key a record of the output has; an id that no row has if it is nobody's."""
        shapes = self._catalog.shapes[Part.KEY]
        named = {format_of(one) for one in (shapes.own or shapes.known).values()}
        for format_ in (*sorted(named - {DataFormat.AUTO}), DataFormat.AUTO):
            with contextlib.suppress(EventError):
                return f"{self._topic}/{read_key(key, (), self._catalog.key_schemas, format_)[0]}"
        return _STRAY + key.hex()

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
            if not shapes:
                return _Plan(
                    lacking=f"has a {part} in another format than this region's input: use the "
                    f"same serializer and --{part}-format in all regions"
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


def _differ(entity_type: str, former: _Plan, plan: _Plan) -> bool:
    """Tell whether a type's rows need another look. In their own shapes, only the ids matter."""
    firsts = plan.keys[:1] + plan.values[:1]
    is_own = row_type_of(entity_type) == tuple(choice.shape.name for choice in firsts)
    return former.keys[:1] + former.values[:1] != firsts if is_own else former != plan


def _spell(spelling: bytes, text: str, shape: Shape) -> bytes:
    """A type can be set over HTTP, so its spelling may be that of another row's key."""
    return spelling if is_spelling(spelling, text, shape) else write_key(text, shape)


def _without_headers(document: str) -> tuple[str, Headers]:
    try:
        return without_headers(document)
    except EventError as error:
        raise LeftOutError(f"has broken headers ({error}): write the row again") from None


def _convert(written: Shape, document: str, wanted: Shape) -> bytes:
    data = write_value(document, wanted)
    check_same_records(document, written, wanted)
    return data


def _first_fit(
    part: Part, choices: Sequence[_Choice], write: Callable[[str, Shape], bytes], text: str
) -> tuple[bytes, bytes]:
    """Return a schema's id as it is written, and the data that follows it."""
    errors = []
    for shape, prefix in choices:
        try:
            return prefix, write(text, shape)
        except EventError as error:
            errors.append(error)
    raise LeftOutError(
        f"has a {part} that does not fit the output's schema ({safe_text(errors[0])}): write the "
        "row again with a compatible schema, or delete it"
    )
