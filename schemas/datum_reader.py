"""Decodes Avro binary by a schema that anybody may have registered.

fastavro's compiled reader trusts its schema. A recursive type overflows its stack, which ends the
process, and types that take no bytes let a short record stand for billions of values.
"""

import functools
import struct
from collections.abc import Callable, Iterator, Mapping, Sequence
from typing import Any, Final

Type = Any
"""An Avro type as JSON: a name, the branches of a union, or a definition."""

Conversion = Callable[[Any], Any]

NAMED: Final = frozenset({"record", "error", "enum", "fixed"})
FLOATS: Final = {"float": struct.Struct("<f"), "double": struct.Struct("<d")}
_VALUES_PER_BYTE: Final = 4
_SPARE_VALUES: Final = 50_000
_LONG_BITS: Final = 64
_MORE: Final = 0x80  # in each byte of a number but its last


class View:
    """What a reader makes of the values that it decodes. None stands for no conversion."""

    def weight(self, _type: Type, /) -> int:
        """Return for how many more values each one of a definition counts against the limit."""
        return 0

    def of_scalar(self, _type: Type, /) -> Conversion | None:
        """Keep the underlying value of a logical type."""
        return None

    def of_branches(self, branches: Sequence[Type], /) -> Sequence[Conversion | None]:
        """Make (full name, value) of each named type in a union."""
        return [
            functools.partial(_pair, branch["name"])
            if isinstance(branch, dict) and branch["type"] in NAMED
            else None
            for branch in branches
        ]


class _Cursor:
    __slots__ = ("payload", "position", "values_left")

    def __init__(self, payload: bytes) -> None:
        self.payload = payload
        self.position = 0
        self.values_left = values_max(len(payload))

    def count(self, values: int) -> None:
        self.values_left -= values
        if self.values_left < 0:
            raise ValueError("they stand for too many values")


_Read = Callable[[_Cursor], Any]


class DatumReader:
    """Reads the payloads of one schema, which it turns into functions once.

    Args:
        root: The schema.
        definitions: Its named types, by full name.
        view: What becomes of scalars and of the branches of unions.
    """

    def __init__(self, root: Type, definitions: Mapping[str, Type], view: View) -> None:
        self._definitions = definitions
        self._view = view
        self._records: dict[str, _Read] = {}
        self._read = self._compiled(root)

    def read(self, payload: bytes) -> tuple[Any, int]:
        """Return a datum and its size; raises one of `schemas.registry.DECODE_ERRORS`."""
        cursor = _Cursor(payload)
        return self._read(cursor), cursor.position

    def _compiled(self, type_: Type) -> _Read:
        if isinstance(type_, list):
            return self._union([defined(branch, self._definitions) for branch in type_])
        type_ = defined(type_, self._definitions)
        return _weighted(self._definition(type_), self._view.weight(type_))

    def _definition(self, type_: Type) -> _Read:
        match type_["type"]:
            case "record" | "error":
                return self._records.get(type_["name"]) or self._record(type_)
            case "array":
                item = self._compiled(type_["items"])
                return lambda cursor: [item(cursor) for _ in _items(cursor)]
            case "map":
                value = self._compiled(type_["values"])
                return lambda cursor: {_string(cursor): value(cursor) for _ in _items(cursor)}
        return _converted(_scalar(type_), self._view.of_scalar(type_))

    def _record(self, type_: Type) -> _Read:
        fields: list[tuple[str, _Read]] = []

        def read(cursor: _Cursor) -> dict[str, Any]:
            cursor.count(len(fields))
            return {name: field(cursor) for name, field in fields}

        self._records[type_["name"]] = read  # before its fields, which may refer to it
        fields += [(field["name"], self._compiled(field["type"])) for field in type_["fields"]]
        return read

    def _union(self, branches: list[Type]) -> _Read:
        reads = [*map(_converted, map(self._compiled, branches), self._view.of_branches(branches))]
        by_byte = {index << 1: branch for index, branch in enumerate(reads[: _MORE >> 1])}

        def read(cursor: _Cursor) -> Any:
            branch = by_byte.get(cursor.payload[cursor.position])
            if branch is None:
                return _one_of(reads, cursor)(cursor)
            cursor.position += 1
            return branch(cursor)

        return read


def values_max(size_bytes: int) -> int:
    """Return for how many fields and items a payload may stand."""
    return _SPARE_VALUES + _VALUES_PER_BYTE * size_bytes


def defined(type_: Type, definitions: Mapping[str, Type]) -> Type:
    """Return the definition that a name stands for, also a primitive's; any other type as it is."""
    if not isinstance(type_, str):
        return type_
    return {"type": type_} if type_ in _PRIMITIVES else definitions[type_]


def _pair(name: str, datum: Any) -> tuple[str, Any]:
    return name, datum


def _converted(read: _Read, convert: Conversion | None) -> _Read:
    return read if convert is None else lambda cursor: convert(read(cursor))


def _weighted(read: _Read, weight: int) -> _Read:
    def counting(cursor: _Cursor) -> Any:
        cursor.count(weight)
        return read(cursor)

    return counting if weight else read


def _scalar(type_: Type) -> _Read:
    match type_["type"]:
        case "enum":
            return functools.partial(_one_of, type_["symbols"])
        case "fixed":
            return lambda cursor: _take(cursor, type_["size"])
    return _PRIMITIVES[type_["type"]]


def _items(cursor: _Cursor) -> Iterator[int]:
    while count := _long(cursor):
        if count < 0:
            _long(cursor)  # the block's size in bytes
        cursor.count(abs(count))
        yield from range(abs(count))


def _one_of(choices: Sequence[Any], cursor: _Cursor) -> Any:
    index = _long(cursor)
    if not 0 <= index < len(choices):
        raise IndexError(f"no branch or symbol {index}")
    return choices[index]


def _long(cursor: _Cursor) -> int:
    payload, position = cursor.payload, cursor.position
    zigzag = byte = payload[position]
    if byte >= _MORE:
        zigzag, shift = byte - _MORE, 7
        while (byte := payload[position := position + 1]) >= _MORE and shift < _LONG_BITS:
            zigzag |= (byte - _MORE) << shift
            shift += 7
        zigzag |= byte << shift
        if shift >= _LONG_BITS or zigzag >> _LONG_BITS:
            raise OverflowError(f"a number has over {_LONG_BITS} bits")
    cursor.position = position + 1
    return (zigzag >> 1) ^ -(zigzag & 1)


def _take(cursor: _Cursor, size_bytes: int) -> bytes:
    start = cursor.position
    cursor.position = end = start + size_bytes
    taken = cursor.payload[start:end]
    if len(taken) != size_bytes:
        raise EOFError(f"{size_bytes:,} bytes are announced")
    return taken


def _string(cursor: _Cursor) -> str:
    payload, start = cursor.payload, cursor.position + 1
    zigzag = payload[start - 1]
    end = start + (zigzag >> 1)
    if zigzag & (_MORE | 1) or end > len(payload):  # most strings are short, and need no calls
        return _take(cursor, _long(cursor)).decode()
    cursor.position = end
    return payload[start:end].decode()


def _floating(layout: struct.Struct) -> _Read:
    return lambda cursor: layout.unpack(_take(cursor, layout.size))[0]


_PRIMITIVES: Final[dict[str, _Read]] = {
    "null": lambda _cursor: None,
    "boolean": lambda cursor: _take(cursor, 1) != b"\0",
    "int": _long,
    "long": _long,
    "float": _floating(FLOATS["float"]),
    "double": _floating(FLOATS["double"]),
    "bytes": lambda cursor: _take(cursor, _long(cursor)),
    "string": _string,
}
