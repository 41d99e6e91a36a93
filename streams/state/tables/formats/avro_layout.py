"""The usual parts of a user's Avro schema, for the compiled kernel.

The kernel gives up at any other part, and at any value that would take a decision, such as a
missing member. `DatumReader` and `avro_writing` then do the whole datum, so they define its JSON.

The kernel trusts its layout. So each field and item in it takes at least one byte, and a recursive
type ends after some levels.
"""

import sys
from collections.abc import Mapping
from typing import Final

from schemas.datum_reader import FLOATS, Type, View, defined
from schemas.kernel.layout import Kind, Node
from streams.state.tables.formats.scalars import scalar_of
from streams.state.tables.formats.unions import CONTAINERS, RECORDS, only_branch

LEVELS_MAX: Final = 8  # of records, arrays and maps in each other
_OTHER: Final = (Kind.OTHER,)
_VALUE_TYPES: Final = 7  # besides None, by which the kernel chooses a branch
_FLOAT: Final = (
    Kind.CONVERTED,
    (Kind.FIXED, FLOATS["float"].size),
    lambda data: FLOATS["float"].unpack(data)[0],
    FLOATS["float"].pack,
)


class LayoutBuilder:
    """Translates the types of one schema.

    Args:
        definitions: The schema's named types, by full name.
        view: Says which types count for more than one value.

    Attributes:
        levels: Of the deepest type so far. A byte stands for at most so many fields and items.
    """

    def __init__(self, definitions: Mapping[str, Type], view: View) -> None:
        self.levels = 0
        self._definitions = definitions
        self._view = view
        self._records: dict[tuple[str, int], Node] = {}  # by name and level

    def node(self, type_: Type, level: int = 1) -> Node:
        """Return the node of a type."""
        if isinstance(type_, list):
            return self._union([defined(branch, self._definitions) for branch in type_], level)
        type_ = defined(type_, self._definitions)
        if self._view.weight(type_):
            return _OTHER
        return self._container(type_, level) if type_["type"] in CONTAINERS else _scalar(type_)

    def _container(self, type_: Type, level: int) -> Node:
        if level > LEVELS_MAX:
            return _OTHER
        self.levels = max(self.levels, level)
        if type_["type"] in RECORDS:
            return self._records.get((type_["name"], level)) or self._record(type_, level)
        if type_["type"] == "array":
            return Kind.ARRAY, self.node(type_["items"], level + 1)
        return Kind.MAP, self.node(type_["values"], level + 1)

    def _record(self, type_: Type, level: int) -> Node:
        nodes = {field["name"]: self.node(field["type"], level + 1) for field in type_["fields"]}
        record = (Kind.WHOLE_RECORD, (*nodes.items(),), dict.fromkeys(nodes)) if nodes else _OTHER
        self._records[type_["name"], level] = record
        return record

    def _union(self, branches: list[Type], level: int) -> Node:
        if (only := only_branch(branches)) is None:
            return _OTHER
        nodes: list[Node] = [(Kind.NULL,)] * len(branches)
        nodes[only] = self.node(branches[only], level)
        null = 1 - only if len(branches) > 1 else -1
        return Kind.UNION, tuple(nodes), (null, *[only] * _VALUE_TYPES)


def _scalar(type_: Type) -> Node:
    scalar = scalar_of(type_)
    stored = _stored(type_)
    return (Kind.CONVERTED, stored, scalar.to_json, scalar.from_json) if scalar.to_json else stored


def _stored(type_: Type) -> Node:
    match type_:
        case {"type": "null"} | {"type": "fixed", "size": 0}:
            return _OTHER
        case {"type": "fixed", "size": size}:
            return (Kind.FIXED, size) if size <= sys.maxsize else _OTHER
        case {"type": "enum", "symbols": symbols}:
            return Kind.ENUM, tuple(symbols), {name: index for index, name in enumerate(symbols)}
        case {"type": "float"}:
            return _FLOAT
    return (Kind[type_["type"].upper()],)
