"""Decodes Avro binary by a schema that anybody may have registered.

fastavro's compiled reader trusts its schema. A recursive type overflows its stack, which ends the
process, and types that take no bytes let a short record stand for billions of values.
"""

import struct
from collections.abc import Iterator, Mapping, Sequence
from typing import Any, Final

Type = Any
"""An Avro type as JSON: a name, the branches of a union, or a definition."""

NAMED: Final = frozenset({"record", "error", "enum", "fixed"})
_VALUES_PER_BYTE: Final = 4
_SPARE_VALUES: Final = 50_000
_LONG_BITS: Final = 64
_FLOATS: Final = {"float": struct.Struct("<f"), "double": struct.Struct("<d")}


class DatumReader:
    """Reads one payload; raises one of `schemas.registry.DECODE_ERRORS`.

    Args:
        payload: The data.
        definitions: The schema's named types, by full name.

    Attributes:
        position: How many bytes have been read.
    """

    def __init__(self, payload: bytes, definitions: Mapping[str, Type]) -> None:
        self.position = 0
        self._payload = payload
        self._definitions = definitions
        self._values_left = _SPARE_VALUES + _VALUES_PER_BYTE * len(payload)

    def read(self, type_: Type) -> Any:
        """Return the next datum. A named type in a union is (full name, value)."""
        self._values_left -= 1
        if self._values_left < 0:
            raise ValueError("they stand for too many values")
        if isinstance(type_, list):
            branch = self._defined(self._one_of(type_))
            is_named = isinstance(branch, dict) and branch["type"] in NAMED
            return (branch["name"], self.read(branch)) if is_named else self.read(branch)
        type_ = self._defined(type_)
        return self._primitive(type_) if isinstance(type_, str) else self._complex(type_)

    def _defined(self, type_: Type) -> Type:
        return self._definitions.get(type_, type_) if isinstance(type_, str) else type_

    def _complex(self, type_: Type) -> Any:
        match type_["type"]:
            case "record" | "error":
                return {field["name"]: self.read(field["type"]) for field in type_["fields"]}
            case "enum":
                return self._one_of(type_["symbols"])
            case "array":
                return [self.read(type_["items"]) for _ in self._items()]
            case "map":
                return {self.read("string"): self.read(type_["values"]) for _ in self._items()}
            case "fixed":
                return self._take(type_["size"])
        return self._primitive(type_["type"])

    def _primitive(self, kind: str) -> Any:
        match kind:
            case "string":
                return self._take(self._long()).decode()
            case "null":
                return None
            case "int" | "long":
                return self._long()
            case "boolean":
                return self._take(1) != b"\0"
            case "bytes":
                return self._take(self._long())
        return _FLOATS[kind].unpack(self._take(_FLOATS[kind].size))[0]

    def _items(self) -> Iterator[int]:
        while count := self._long():
            if count < 0:
                self._long()  # the block's size in bytes
            yield from range(abs(count))

    def _one_of(self, choices: Sequence[Any]) -> Any:
        index = self._long()
        if not 0 <= index < len(choices):
            raise IndexError(f"no branch or symbol {index}")
        return choices[index]

    def _long(self) -> int:
        zigzag = 0
        for shift in range(0, _LONG_BITS, 7):
            byte = self._payload[self.position]
            self.position += 1
            zigzag |= (byte & 0x7F) << shift
            if not byte & 0x80 and not zigzag >> _LONG_BITS:
                return (zigzag >> 1) ^ -(zigzag & 1)
        raise OverflowError(f"a number has over {_LONG_BITS} bits")

    def _take(self, size_bytes: int) -> bytes:
        start, self.position = self.position, self.position + size_bytes
        if not start <= self.position <= len(self._payload):
            raise EOFError(f"{size_bytes:,} bytes are announced")
        return self._payload[start : self.position]
