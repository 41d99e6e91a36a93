"""Requests that are sent in the newest of their versions that a broker has.

A request and its response have the same fields in all versions. A field that a version lacks is
not sent, and reads as its default.
"""

import functools
import struct
from collections.abc import Callable, Sequence
from dataclasses import dataclass
from io import BytesIO
from typing import Any, ClassVar, Final, NamedTuple, Self

from aiokafka import errors
from aiokafka.protocol.api import RequestStruct
from aiokafka.protocol.struct import Struct
from aiokafka.protocol.types import Schema, String

from connectors.kafka.protocol.capabilities import Api, Versions, lack_text
from connectors.kafka.protocol.fields import CompactText, NullableArray, PackedStruct, TaggedFields

NEVER: Final = 1 << 15  # as a version
TAGS: Final = TaggedFields()
_SIZE_BYTES: Final = 4
_HEAD: Final = struct.Struct(">ihhi")  # size, API, version, correlation id
_encoded_text: Final[Callable[[str | None], bytes]] = functools.lru_cache(String("utf-8").encode)


def schema(**fields: Any) -> Schema:
    """Return a struct of these fields."""
    return PackedStruct(*fields.items())


class _Absent(NamedTuple):
    """The type of a field that a version lacks."""

    default: Any

    def encode(self, _value: Any) -> bytes:
        return b""

    def decode(self, _data: BytesIO) -> Any:
        return self.default

    def repr(self, value: Any) -> str:
        return repr(value)


class Version(NamedTuple):
    """The field types of one version of a message; a flexible one is encoded compactly."""

    number: int
    is_flexible: bool

    @property
    def text(self) -> Any:
        """A string, which may be null."""
        return CompactText() if self.is_flexible else String("utf-8")

    @property
    def tags(self) -> Any:
        """The tagged fields at the end of a struct."""
        return TAGS if self.is_flexible else _Absent({})

    def array(self, item: Any = None, /, **fields: Any) -> Any:
        """Return an array of one type, or of structs with these fields."""
        return NullableArray(
            schema(**fields) if item is None else item, is_flexible=self.is_flexible
        )

    def since(self, first: int, kind: Any, default: Any = None, *, last: int = NEVER) -> Any:
        """Return the type of a field that only some versions have."""
        return kind if first <= self.number <= last else _Absent(default)


@dataclass(slots=True)
class ResponseHeader:
    """What aiokafka's connection looks at."""

    correlation_id: int


class Prepared(RequestStruct):  # type: ignore[misc] # aiokafka is untyped
    """A request in one version, as aiokafka's connection sends it.

    Attributes:
        parts: Its bytes.
    """

    API_KEY = API_VERSION = -1
    SCHEMA = Schema()
    RESPONSE_TYPE: Any = None

    def __init__(
        self, api: Api, version: Version, parts: Sequence[bytes | memoryview], decoder: Any
    ) -> None:
        self.API_KEY = api
        self.API_VERSION, self._is_flexible = version
        self.RESPONSE_TYPE = decoder
        self.parts = parts

    def encode(self) -> bytes:
        """Return its bytes."""
        return b"".join(self.parts)

    def head(self, correlation_id: int, client_id: str | None) -> bytes:
        """Return its size and header. aiokafka's classes for that cost more than most requests."""
        tags = b"\0" if self._is_flexible else b""
        rest = _encoded_text(client_id) + tags
        size = _HEAD.size - _SIZE_BYTES + len(rest) + sum(map(len, self.parts))
        return _HEAD.pack(size, self.API_KEY, self.API_VERSION, correlation_id) + rest

    def parse_response_header(self, data: BytesIO) -> ResponseHeader:
        """Read the header of its response."""
        correlation_id = int.from_bytes(data.read(4), signed=True)
        if self._is_flexible:
            TAGS.decode(data)
        return ResponseHeader(correlation_id)


class Decoder(NamedTuple):
    """Reads a response that is not just a schema."""

    decode: Callable[[BytesIO], Any]


class _Response(Struct):  # type: ignore[misc] # aiokafka is untyped
    """The fields of its `SCHEMA` are attributes."""

    @classmethod
    def decode(cls, data: BytesIO) -> Self:
        response = object.__new__(cls)
        response.__dict__.update(zip(cls.SCHEMA.names, cls.SCHEMA.decode(data), strict=True))
        return response


class VersionedRequest:
    """Takes the values of its fields by position or by name; they become attributes."""

    API: ClassVar[Api]
    VERSIONS: ClassVar[Sequence[int]]
    FLEXIBLE_FROM: ClassVar[int] = NEVER

    def __init__(self, *values: Any, **named: Any) -> None:
        names = self._request_schema(self.VERSIONS[-1]).names
        vars(self).update(zip(names, values, strict=not named), **named)

    @staticmethod
    def request(v: Version) -> Schema:
        """Return its fields."""
        raise NotImplementedError

    @staticmethod
    def response(v: Version) -> Schema:
        """Return the fields of its response."""
        raise NotImplementedError

    def usable_versions(self) -> Sequence[int]:
        """Return those that can carry this request's values."""
        return self.VERSIONS

    def prepare(self, versions: Versions) -> Prepared:
        """Return what is sent to a broker; raises `UnsupportedVersionError`."""
        oldest, newest = versions.get(self.API, (0, -1))
        usable = self.usable_versions()
        for number in reversed(usable):
            if oldest <= number <= newest:
                version = self._version(number)
                return Prepared(self.API, version, self.encode(version), self.decoder(version))
        raise errors.UnsupportedVersionError(lack_text(self.API, versions, usable))

    def encode(self, version: Version) -> Sequence[bytes | memoryview]:
        """Return its bytes in a version."""
        fields = self._request_schema(version.number)
        return [fields.encode([*map(vars(self).__getitem__, fields.names)])]

    def decoder(self, version: Version) -> Any:
        """Return what decodes its response."""
        return self._response_type(version.number)

    @classmethod
    @functools.cache
    def _version(cls, number: int) -> Version:
        return Version(number, number >= cls.FLEXIBLE_FROM)

    @classmethod
    @functools.cache
    def _request_schema(cls, number: int) -> Schema:
        return cls.request(cls._version(number))

    @classmethod
    @functools.cache  # also keeps what its `Remembered` fields have learnt
    def _response_type(cls, number: int) -> type:
        fields = cls.response(cls._version(number))
        return type(f"{cls.__name__}Response", (_Response,), {"SCHEMA": fields})
