"""An Avro schema as nested tuples, which compiled.c walks."""

import enum
import sys
from typing import Any, Final, NamedTuple

from fastavro.schema import parse_schema

Node = tuple[Any, ...]


class Kind(enum.IntEnum):
    """The first item of a node; compiled.c has the same numbers."""

    OTHER = 0  # left to fastavro
    NULL = 1
    BOOLEAN = 2
    INT = 3
    LONG = 4
    DOUBLE = 5
    STRING = 6
    BYTES = 7
    ENUM = 8  # symbols; their numbers by symbol
    ARRAY = 9  # the items' node
    MAP = 10  # the values' node
    UNION = 11  # the branches' nodes; the branch of each Python type, or -1
    RECORD = 12  # (name, node) of each field, then its default if it has one
    # Only for users' schemas: see `streams.state.tables.formats.avro_layout`.
    WHOLE_RECORD = 13  # likewise, but it is written only from a dict with exactly its fields
    FIXED = 14  # its size
    CONVERTED = 15  # the stored value's node; a function of what is read; one of what is written


_PRIMITIVES: Final = ("null", "boolean", "int", "long", "double", "string", "bytes")
# The branches that fastavro might choose for None, bool, int, float, str, bytes, list and dict.
_CANDIDATES: Final = (
    {Kind.NULL},
    {Kind.BOOLEAN},
    {Kind.INT, Kind.LONG, Kind.DOUBLE},
    {Kind.DOUBLE},
    {Kind.STRING, Kind.ENUM},
    {Kind.BYTES, Kind.ARRAY},
    {Kind.ARRAY},
)
_MAPPINGS: Final = {Kind.MAP, Kind.RECORD}


class Layout(NamedTuple):
    """A parsed schema, for both kernels."""

    root: Node
    schema: Any


def layout_of(schema: Any) -> Layout:
    """Translate a parsed schema."""
    named: dict[str, Any] = {}
    parse_schema(schema, named)
    return Layout(_node(schema, named, frozenset()), schema)


def _node(schema: Any, named: dict[str, Any], enclosing: frozenset[str]) -> Node:
    if isinstance(schema, list):
        branches = tuple(_node(branch, named, enclosing) for branch in schema)
        return Kind.UNION, branches, _choices([branch[0] for branch in branches])
    if isinstance(schema, str):
        schema = named.get(schema, {"type": schema})
    kind = None if "logicalType" in schema or schema.get("name") in enclosing else schema["type"]
    if kind in _PRIMITIVES:
        return (Kind[kind.upper()],)
    if kind in ("array", "map"):
        items = schema["items" if kind == "array" else "values"]
        return Kind[kind.upper()], _node(items, named, enclosing)
    if kind == "enum":
        symbols = tuple(map(sys.intern, schema["symbols"]))
        return Kind.ENUM, symbols, {symbol: index for index, symbol in enumerate(symbols)}
    if kind != "record":
        return (Kind.OTHER,)
    return Kind.RECORD, tuple(
        (
            sys.intern(field["name"]),
            _node(field["type"], named, enclosing | {schema["name"]}),
            *([field["default"]] if "default" in field else []),
        )
        for field in schema["fields"]
    )


def _choices(kinds: list[Kind]) -> tuple[int, ...]:
    """The first fitting branch wins, but among several mappings the one with most fields."""
    if Kind.OTHER in kinds:
        return (-1,) * (len(_CANDIDATES) + 1)
    firsts = [
        next((index for index, kind in enumerate(kinds) if kind in candidates), -1)
        for candidates in _CANDIDATES
    ]
    mappings = [index for index, kind in enumerate(kinds) if kind in _MAPPINGS]
    return (*firsts, mappings[0] if len(mappings) == 1 else -1)
