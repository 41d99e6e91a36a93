"""How a key or a value was written, so that any region can write it that way again."""

import dataclasses
import enum
import functools
import hashlib
import json
from typing import Any, Final, Self

from schemas.errors import EventError
from schemas.protobuf_schemas import files_in
from schemas.writer_schemas import Format, WriterSchema
from streams.state.tables.formats.avro import avro_codec
from streams.state.tables.formats.codecs import SCHEMA_ERRORS, Codec
from streams.state.tables.formats.connect import NO_SCHEMA, connect_codec
from streams.state.tables.formats.errors import unreadable

_NAME_DIGITS: Final = 12
_SHAPES_KEPT: Final = 1_024


class Encoding(enum.StrEnum):
    """The formats of keys and values. The values are stored."""

    TEXT = "text"
    JSON = "json"
    AVRO = "avro"
    CONNECT = "connect"
    # 0.8.0 cannot read a shape with one of these, and so leaves its rows out.
    PROTOBUF = "protobuf"
    BYTES = "bytes"
    STRING = "string"
    INT = "int"
    LONG = "long"


_FORMATS: Final = {Encoding.AVRO: Format.AVRO, Encoding.PROTOBUF: Format.PROTOBUF}


class Trait(enum.StrEnum):
    """What a shape remembers beside a schema. The values are stored."""

    WRAPPED = "wrapped"  # a value without a schema is the member "value" of its row
    STRING = "string"  # a key, or the member that its text stands for, is a JSON string
    SPACES = "spaces"  # follow the colons and commas of a key
    ESCAPES = "escapes"  # stand for a key's characters beyond ASCII
    NUMERIC_DECIMALS = "numeric_decimals"  # Connect wrote them as numbers, not as base64


@dataclasses.dataclass(frozen=True)
class Shape:
    """How a key or a value was written. Python keeps the hash of its text, so hashing is cheap.

    Attributes:
        definition: The text of its schema, which is a JSON Schema for text and JSON.
        members: The names in a key that is a JSON object without a schema, in their order.
        indexes: Protobuf's message indexes as they were written, in hex.
    """

    encoding: Encoding
    definition: str = ""
    members: tuple[str, ...] | None = None
    traits: frozenset[Trait] = frozenset()
    indexes: str = ""

    @classmethod
    def from_json(cls, described: Any) -> Self:
        """Read what `to_json` wrote, here or in another region; raises `EventError`."""
        try:
            members = described.get("members")
            shape = cls(
                Encoding(described["format"]),
                described.get("schema", ""),
                None if members is None else tuple(map(str, members)),
                frozenset(map(Trait, described.get("traits", ()))),
                bytes.fromhex(described.get("indexes", "")).hex(),
            )
            shape._check(described)
        except (*SCHEMA_ERRORS, EventError) as error:
            raise unreadable(
                "the description of a row's format is not valid in this release: upgrade this node",
                error,
            ) from error
        return shape

    def to_json(self) -> dict[str, Any]:
        """Describe it. What has its default is left out, so that later additions change no name."""
        described: dict[str, Any] = {"format": self.encoding.value}
        if self.definition:
            described["schema"] = self.definition
        if self.members is not None:
            described["members"] = [*self.members]
        if self.traits:
            described["traits"] = sorted(trait.value for trait in self.traits)
        if self.indexes:
            described["indexes"] = self.indexes
        return described

    @functools.cached_property
    def name(self) -> str:
        """A short name that is equal in all regions and releases for equal shapes."""
        described = self.to_json()
        if len(described) == 1:
            return self.encoding.value
        digest = hashlib.sha256(json.dumps(described, sort_keys=True).encode())
        label = f"{self.encoding}-" if self.encoding is Encoding.PROTOBUF else ""  # see `naming`
        return label + digest.hexdigest()[:_NAME_DIGITS]

    @functools.cached_property
    def schema(self) -> WriterSchema | None:
        """The schema whose id must precede the data."""
        if not self.definition or self.encoding is Encoding.CONNECT:
            return None
        return WriterSchema(self.definition, _FORMATS.get(self.encoding, Format.JSON))

    @functools.cached_property
    def codec(self) -> Codec | None:
        """What reads and writes by its schema, if it has one."""
        if self.encoding is Encoding.AVRO:
            return avro_codec(self.definition)
        if self.encoding is not Encoding.CONNECT or self.definition == NO_SCHEMA:
            return None
        is_numeric = Trait.NUMERIC_DECIMALS in self.traits
        return connect_codec(self.definition, has_numeric_decimals=is_numeric)

    def _check(self, described: Any) -> None:
        needs_schema = self.encoding in (Encoding.AVRO, Encoding.CONNECT)
        if self.to_json() != described or type(self.definition) is not str:
            raise ValueError("it has unknown members, or members of other types")
        json.dumps(described, ensure_ascii=False).encode()  # it may have half a surrogate pair
        if (needs_schema and not self.definition) or (self.codec and self.members is not None):
            raise ValueError("its members do not go together")
        if self.encoding is Encoding.PROTOBUF:
            files_in(self.definition)


@functools.lru_cache(maxsize=_SHAPES_KEPT)
def shape_of(
    encoding: Encoding, definition: str = "", members: tuple[str, ...] | None = None, *traits: Trait
) -> Shape:
    """Return a shape whose name and codec are seldom computed again."""
    return Shape(encoding, definition, members, frozenset(traits))


TEXT: Final = Shape(Encoding.TEXT)
JSON: Final = Shape(Encoding.JSON)
