"""Kafka's basic field types. aiokafka's take three calls for a number, and five for a struct.

At low rates, a node spends more time on the requests of a round than on its changes.
"""

import struct
from collections.abc import Callable, Sequence
from io import SEEK_CUR, BytesIO
from itertools import groupby, repeat
from typing import Any, Final

from aiokafka.protocol import types

_NUMBERS: Final = {
    types.Boolean: "?",
    types.Int8: "b",
    types.Int16: "h",
    types.Int32: "i",
    types.Int64: "q",
}
_MORE: Final = 0x80  # in each byte of a varint but its last
_NO_TAGS: Final = b"\0"


class PackedStruct(types.Schema):  # type: ignore[misc] # aiokafka is untyped
    """A struct without tagged fields. Numbers that follow each other take one step."""

    def __init__(self, *fields: tuple[str, Any]) -> None:
        super().__init__(*fields)
        self._steps: list[tuple[Any, int]] = []  # a type and 0, or a layout and its numbers
        for is_number, run in groupby(self.fields, _is_number):
            if is_number:
                codes = "".join(_NUMBERS[kind] for kind in run)
                self._steps.append((struct.Struct(f">{codes}"), len(codes)))
            else:
                self._steps += [(kind, 0) for kind in run]

    def encode(self, item: Sequence[Any]) -> bytes:
        """Return a struct's bytes."""
        assert len(item) == len(self.fields), "a value for each field"
        parts, at = [], 0
        try:
            for kind, count in self._steps:
                parts.append(kind.pack(*item[at : at + count]) if count else kind.encode(item[at]))
                at += count or 1
        except struct.error as error:
            raise ValueError(f"{item[at : at + count]} is out of range: {error}") from error
        return b"".join(parts)

    def decode(self, data: BytesIO) -> tuple[Any, ...]:
        """Read a struct."""
        values: list[Any] = []
        for kind, count in self._steps:
            if count:
                values += kind.unpack(data.read(kind.size))
            else:
                values.append(kind.decode(data))
        return tuple(values)


class TaggedFields(types.Schema):  # type: ignore[misc] # aiokafka is untyped
    """The end of a flexible struct: it writes no fields, and reads those that it is given."""

    def __init__(self, *fields: tuple[int, str, Any]) -> None:
        super().__init__(tagged_fields=fields)
        self._absent = (None,) * len(fields)

    def encode(self, _item: object) -> bytes:
        """Return the bytes that stand for no fields."""
        return _NO_TAGS

    def decode(self, data: BytesIO) -> tuple[Any, ...]:
        """Read the fields; one that is absent is None."""
        if (first := data.read(1)) == _NO_TAGS:
            return self._absent
        data.seek(-len(first), SEEK_CUR)
        return super().decode(data)  # type: ignore[no-any-return]


class CompactText(types.CompactString):  # type: ignore[misc] # aiokafka is untyped
    """A string of a flexible version, which may be null."""

    def encode(self, value: str | None) -> bytes:
        """Return a string's bytes."""
        if value is None:
            return compact_length(-1)
        encoded = value.encode()
        return compact_length(len(encoded)) + encoded

    def decode(self, data: BytesIO) -> str | None:
        """Read a string."""
        if (size := read_compact_length(data)) < 0:
            return None
        if len(encoded := data.read(size)) != size:
            raise ValueError("the response ends within a string")
        return encoded.decode()


class NullableArray(types.Array):  # type: ignore[misc] # aiokafka is untyped
    """An array, which may be null."""

    def __init__(self, kind: Any, *, is_flexible: bool) -> None:
        super().__init__(kind)
        self._length: Callable[[int], bytes] = compact_length if is_flexible else types.Int32.encode
        self._read_length = read_compact_length if is_flexible else types.Int32.decode

    def encode(self, items: Sequence[Any] | None) -> bytes:
        """Return an array's bytes."""
        if items is None:
            return self._length(-1)
        return self._length(len(items)) + b"".join(map(self.array_of.encode, items))

    def decode(self, data: BytesIO) -> list[Any] | None:
        """Read an array."""
        count = self._read_length(data)
        return None if count < 0 else [*map(self.array_of.decode, repeat(data, count))]


def compact_length(length: int) -> bytes:
    """Return the length of a string or an array as a flexible version has it; -1 is null."""
    if length + 1 < _MORE:
        return (length + 1).to_bytes()
    return types.UnsignedVarInt32.encode(length + 1)  # type: ignore[no-any-return]


def read_compact_length(data: BytesIO) -> int:
    """Reverse `compact_length`."""
    (first,) = data.read(1)
    if first < _MORE:
        return first - 1
    data.seek(-1, SEEK_CUR)
    return int(types.UnsignedVarInt32.decode(data)) - 1


def _is_number(kind: object) -> bool:
    return isinstance(kind, type) and kind in _NUMBERS
