"""Whether two shapes are versions of one schema, by Avro's rules of schema resolution."""

import functools
from collections.abc import Mapping
from typing import Final, NamedTuple

from schemas.datum_reader import NAMED, Type, defined
from schemas.writer_schemas import parse
from streams.state.tables.formats import connect_types, exact_json
from streams.state.tables.formats.codecs import CODECS_MAX
from streams.state.tables.formats.scalars import scalar_of
from streams.state.tables.formats.shapes import Shape, Trait

_PROMOTIONS: Final = {
    "int": ("long", "float", "double"),
    "long": ("float", "double"),
    "float": ("double",),
    "string": ("bytes",),
    "bytes": ("string",),
}


class _Schema(NamedTuple):
    root: Type
    definitions: Mapping[str, Type]

    def branches(self, type_: Type) -> list[Type]:
        branches = type_ if isinstance(type_, list) else [type_]
        return [defined(branch, self.definitions) for branch in branches]


@functools.lru_cache(maxsize=CODECS_MAX)
def is_compatible(one: Shape, other: Shape) -> bool:
    """Tell whether two shapes of values have one format, and either can read the other's data."""
    if one.encoding is not other.encoding or bool(one.codec) != bool(other.codec):
        return False
    if bool(one.schema) != bool(other.schema):  # only one of them has an id before its data
        return False
    if not one.codec:  # that includes Protobuf, whose readers skip what they do not know
        return (Trait.WRAPPED in one.traits) == (Trait.WRAPPED in other.traits)
    if one.definition == other.definition:
        return True
    try:
        first, second = _schema_of(one), _schema_of(other)
        return _Resolution(first, second).holds() or _Resolution(second, first).holds()
    except RecursionError:
        return False


def _schema_of(shape: Shape) -> _Schema:
    if shape.schema is None:
        return _Schema(connect_types.as_avro(exact_json.load(shape.definition.encode())), {})
    parsed = parse(shape.schema)
    return _Schema(parsed.root, parsed.definitions)


class _Resolution:
    """Finds out whether a reader can read all that a writer can write."""

    def __init__(self, reader: _Schema, writer: _Schema) -> None:
        self._reader, self._writer = reader, writer
        self._records: dict[tuple[int, int], bool] = {}

    def holds(self) -> bool:
        return self._reads(self._reader.root, self._writer.root)

    def _reads(self, reader: Type, writer: Type) -> bool:
        readers = self._reader.branches(reader)
        return all(
            any(self._reads_branch(one, written) for one in readers)
            for written in self._writer.branches(writer)
        )

    def _reads_branch(self, reader: Type, writer: Type) -> bool:
        kind = writer["type"]
        if reader["type"] not in (kind, *_PROMOTIONS.get(kind, ())):
            return False
        if kind in NAMED and _short(writer["name"]) not in map(_short, _names(reader)):
            return False
        match kind:
            case "record" | "error":
                return self._reads_record(reader, writer)
            case "array" | "map":
                inner = "items" if kind == "array" else "values"
                return self._reads(reader[inner], writer[inner])
            case "enum":
                return "default" in reader or {*writer["symbols"]} <= {*reader["symbols"]}
        has_size = kind != "fixed" or reader["size"] == writer["size"]
        return has_size and _keeps_meaning(reader, writer)

    def _reads_record(self, reader: Type, writer: Type) -> bool:
        pair = id(reader), id(writer)
        if pair not in self._records:
            self._records[pair] = True  # for a record within itself
            written = {field["name"]: field["type"] for field in writer["fields"]}
            self._records[pair] = all(self._reads_field(one, written) for one in reader["fields"])
        return self._records[pair]

    def _reads_field(self, field: Type, written: Mapping[str, Type]) -> bool:
        name = next((name for name in _names(field) if name in written), None)
        return "default" in field if name is None else self._reads(field["type"], written[name])


def _keeps_meaning(reader: Type, writer: Type) -> bool:
    """A reader with another scale or unit of time would take a number for a different one."""
    meanings = {scalar_of(reader).meaning, scalar_of(writer).meaning}
    return len(meanings) == 1 or ("" in meanings and reader["type"] == writer["type"])


def _names(named: Type) -> list[str]:
    aliases = named.get("aliases")
    return [named["name"], *map(str, aliases if isinstance(aliases, list) else ())]


def _short(name: str) -> str:
    return name.rpartition(".")[2]
