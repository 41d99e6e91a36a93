"""How a key or value names its schema in a registry, and where its data begins.

Confluent's wire format is a zero byte, a big-endian schema id of four bytes, then Avro binary.
`framings` also knows GUIDs, headers, and the ways of Apicurio's and Glue's serializers.
An id means something only to the Schema Registry of one region.
"""

import enum
import functools
import re
from collections.abc import Iterable
from typing import Final, NamedTuple
from uuid import UUID

from schemas.errors import WrongEventTypeError
from schemas.registry import HEADER_BYTES, Record, decode_event, event_header

Headers = Iterable[tuple[str, bytes]]

PREFIX_BYTES: Final = 5
_LONG_ID_BYTES: Final = 8
_GUID_PREFIX_BYTES: Final = 17
_GLUE_PREFIX_BYTES: Final = 18
_GLUE_STARTS: Final = (b"\3\0", b"\3\5")  # without and with compression
_PLACE_HEADER: Final = re.compile(  # Apicurio's and Cloudera's, which `framings` does not read
    r"apicurio\.(key|value)\.(groupId|artifactId|version)|(key|value)\.schema\.version\.id"
)


class IdKind(enum.StrEnum):
    """The ways in which registries number schemas. The values are stored."""

    ID = "id"
    GUID = "guid"
    GLOBAL_ID = "globalId"  # Apicurio's, of a version
    CONTENT_ID = "contentId"  # Apicurio's, of a text
    GLUE = "glueVersion"


class SchemaName(NamedTuple):
    """What to ask a registry for.

    Attributes:
        subject: By which a registry finds an id's context. Each context counts its own ids.
    """

    kind: IdKind
    identifier: str
    subject: str = ""

    def under(self, subject: str) -> "SchemaName":
        """Return the name as the keys or values of a subject use it."""
        return SchemaName(self.kind, self.identifier, subject) if self.kind is IdKind.ID else self

    def __str__(self) -> str:
        """Return it as messages show it."""
        return f"schema {self.kind} {self.identifier}"


class Framing(NamedTuple):
    """A schema's name, and the data that was written with it."""

    schema: SchemaName
    payload: bytes


def _id_headers(part: str) -> dict[str, IdKind]:
    return {
        f"__{part}_schema_id": IdKind.ID,
        f"apicurio.{part}.globalId": IdKind.GLOBAL_ID,
        f"apicurio.{part}.contentId": IdKind.CONTENT_ID,
    }


KEY_ID_HEADERS: Final = _id_headers("key")
VALUE_ID_HEADERS: Final = _id_headers("value")


def framings(data: bytes, headers: Headers = (), *, is_key: bool = False) -> list[Framing]:
    """Return the ways in which a key or value may name its schema; none if it names none.

    There may be several. A header may be left over from the record that a producer read. An id of
    eight bytes begins like the id 0, and does not say which of Apicurio's two numbers it is.
    """
    if headers and (schema := name_in_headers(headers, is_key=is_key)):
        has_small_id = data.startswith(b"\0\0")
        return [Framing(schema, data), *(framings(data) if has_small_id else ())]
    if data.startswith(_GLUE_STARTS) and len(data) >= _GLUE_PREFIX_BYTES:
        version = SchemaName(IdKind.GLUE, str(UUID(bytes=data[2:_GLUE_PREFIX_BYTES])))
        return [Framing(version, data[_GLUE_PREFIX_BYTES:])]
    framing = _confluent_framing(data)
    if framing is None:
        return []
    if not data.startswith(bytes(PREFIX_BYTES)) or len(data) <= _LONG_ID_BYTES:
        return [framing]
    number, payload = _number(data[1 : 1 + _LONG_ID_BYTES]), data[1 + _LONG_ID_BYTES :]
    kinds = (IdKind.GLOBAL_ID, IdKind.CONTENT_ID)
    return [*(Framing(SchemaName(kind, number), payload) for kind in kinds), framing]


def name_in_headers(headers: Headers, *, is_key: bool = False) -> SchemaName | None:
    """Return the schema that a record's headers name for its key or value."""
    kinds = KEY_ID_HEADERS if is_key else VALUE_ID_HEADERS
    found = None
    for name, value in headers:  # the last one counts: a forwarded record may have an older one
        if name not in kinds or not value:
            continue
        if kinds[name] is IdKind.ID:
            framing = _confluent_framing(value)
            found = framing.schema if framing else found
        elif len(value) <= _LONG_ID_BYTES:
            found = SchemaName(kinds[name], _number(value))
    return found


def is_id_header(name: str) -> bool:
    """Tell whether a header of this name tells where a schema is in one region's registry."""
    return name in KEY_ID_HEADERS or name in VALUE_ID_HEADERS or bool(_PLACE_HEADER.fullmatch(name))


def indexes_in_headers(headers: Headers, *, is_key: bool = False) -> bytes:
    """Return what follows an id in Confluent's header: Protobuf's message indexes."""
    kinds = KEY_ID_HEADERS if is_key else VALUE_ID_HEADERS
    found = [_confluent_framing(value) for name, value in headers if kinds.get(name) is IdKind.ID]
    return next((one.payload for one in reversed(found) if one), b"")


def _confluent_framing(data: bytes) -> Framing | None:
    if is_framed(data):
        return Framing(_name_in(data[:PREFIX_BYTES]), data[PREFIX_BYTES:])
    if len(data) >= _GUID_PREFIX_BYTES and data[0] == 1:
        guid = str(UUID(bytes=data[1:_GUID_PREFIX_BYTES]))
        return Framing(SchemaName(IdKind.GUID, guid), data[_GUID_PREFIX_BYTES:])
    return None


@functools.lru_cache(maxsize=1_024)
def _name_in(prefix: bytes) -> SchemaName:
    return SchemaName(IdKind.ID, str(schema_id_of(prefix)))


def _number(big_endian: bytes) -> str:
    return str(int.from_bytes(big_endian, "big"))


def is_framed(value: bytes) -> bool:
    """Tell whether a value begins with a schema id."""
    return len(value) >= PREFIX_BYTES and value[0] == 0


def schema_id_of(framed: bytes) -> int:
    """Return the id that a framed value names."""
    return int.from_bytes(framed[1:PREFIX_BYTES], "big")


def frame(event: bytes, schema_id: int) -> bytes:
    """Replace an event's single-object header with the id of its schema."""
    return b"\0" + schema_id.to_bytes(4, "big") + event[HEADER_BYTES:]


def unframe(framed: bytes, header: bytes) -> bytes:
    """Replace a value's id with the single-object header of its schema."""
    return header + framed[PREFIX_BYTES:]


def merged_entity(value: bytes) -> Record:
    """Return the `MergedEntity` in a value of `dwcp.merged`, in either format; raises EventError.

    `MergedEntity` has one version, so its id need not be looked up.
    """
    event = unframe(value, event_header("MergedEntity")) if is_framed(value) else value
    name, record = decode_event(event)
    if name != "MergedEntity":
        raise WrongEventTypeError(f"a {name} stands where a MergedEntity belongs")
    return record
