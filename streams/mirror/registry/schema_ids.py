"""Ids of schemas in the records of a batch: found, and replaced where they stand. Pure.

In Confluent's wire format a key or value begins with a zero byte and the id that a Schema Registry
gave its schema. Another region's registry has other ids, as long as these: nothing else in the
batch changes but its checksum. Newer serializers can name the schema in a header instead, by a byte
1 and a GUID. That is a hash of the schema, and changes with the subjects that it refers to.
"""

import struct
from collections.abc import Iterator, Mapping
from typing import Final, NamedTuple
from uuid import UUID

from connectors.batches.record_batch import compressed, expanded, header_values, payloads, sealed

NO_NUMBER: Final = -1  # beside a GUID

_ID: Final = struct.Struct(">xi")  # behind the zero byte
_GUID: Final = struct.Struct(">B16s")
_IS_KEY: Final = {b"__key_schema_id": True, b"__value_schema_id": False}


class SchemaId(NamedTuple):
    """An id or a GUID that names the schema of a key or a value."""

    is_key: bool
    number: int
    guid: str = ""


class OpenedBatch:
    """A batch whose records can be looked at.

    Attributes:
        ids: All that look like ids; a number at the beginning of a record may, too.
    """

    def __init__(self, batch: bytes) -> None:
        self._batch = batch
        self._plain = plain = bytearray(expanded(batch))
        self.size_bytes = len(plain)
        self._found: list[tuple[int, SchemaId]] = []
        bare: set[int] = set()
        if b"_schema_id" in plain:  # most batches are spared the walk through their headers
            bare.update(self._find_in_headers())
        self._found += [
            (at, SchemaId(is_key, number))
            for at, size, is_key in payloads(plain)
            if size >= _ID.size
            and not plain[at]
            and at not in bare
            and (number := _ID.unpack_from(plain, at)[0]) > 0
        ]
        self.ids = {one for _, one in self._found}

    def closed(self, ids: Mapping[SchemaId, int | str]) -> bytes:
        """Return the batch with other ids and GUIDs, compressed as it was; those it lacks stay."""
        changed = {one: ids[one] for one in self.ids & ids.keys() if ids[one] != name_of(one)}
        if not changed:
            return self._batch
        for at, one in self._found:
            if isinstance(name := changed.get(one), str):
                _GUID.pack_into(self._plain, at, 1, UUID(name).bytes)
            elif name is not None:
                _ID.pack_into(self._plain, at, name)
        return sealed(compressed(bytes(self._plain)))

    def _find_in_headers(self) -> Iterator[int]:
        """Note what headers name, and yield where their payloads begin: those carry no id."""
        plain = self._plain
        for name, at, size, (key_at, value_at) in header_values(plain):
            if (is_key := _IS_KEY.get(name)) is None:
                continue
            yield key_at if is_key else value_at
            if size >= _GUID.size and plain[at] == 1:
                guid = UUID(bytes=_GUID.unpack_from(plain, at)[1])
                self._found.append((at, SchemaId(is_key, NO_NUMBER, str(guid))))
            elif size >= _ID.size and not plain[at] and (id_ := _ID.unpack_from(plain, at)[0]) > 0:
                self._found.append((at, SchemaId(is_key, id_)))


def name_of(schema: SchemaId) -> int | str:
    """Return what stands for a schema in a record: its GUID, or else its id."""
    return schema.guid or schema.number


def header_without_id(name: str, value: bytes) -> bytes:
    """Return a header's value without the id or GUID that it may begin with."""
    if name.encode() not in _IS_KEY:
        return value
    return value[_GUID.size :] if value[:1] == b"\1" else without_id(value)


def leading_id(payload: bytes) -> int | None:
    """Return the id that a key or value may begin with."""
    has_id = len(payload) >= _ID.size and not payload[0]
    return _ID.unpack_from(payload)[0] if has_id else None


def without_id(payload: bytes) -> bytes:
    """Return a key or value without the id that it may begin with."""
    has_id = len(payload) >= _ID.size and not payload[0]
    return payload[_ID.size :] if has_id else payload


def subject(topic: str, schema: SchemaId) -> str:
    """Return the subject of a topic's schemas, as Confluent's serializers name it by default."""
    return f"{topic}-{'key' if schema.is_key else 'value'}"
