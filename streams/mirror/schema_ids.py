"""Ids of schemas in the records of a batch: found, and replaced where they stand. Pure.

In Confluent's wire format a key or value begins with a zero byte and the id that a Schema Registry
gave its schema. Another region's registry has other ids, as long as these: nothing else in the
batch changes but its checksum.
"""

import struct
from collections.abc import Mapping
from typing import Final, NamedTuple

from connectors.record_batch import compressed, expanded, payloads, sealed

_ID: Final = struct.Struct(">xi")  # behind the zero byte


class SchemaId(NamedTuple):
    """An id that a key or a value names."""

    is_key: bool
    number: int


class OpenedBatch:
    """A batch whose records can be looked at.

    Attributes:
        ids: All that look like ids; a number at the beginning of a record may, too.
    """

    def __init__(self, batch: bytes) -> None:
        self._batch = batch
        self._plain = bytearray(expanded(batch))
        self.size_bytes = len(self._plain)
        self._found = [
            (at, SchemaId(is_key, number))
            for at, size, is_key in payloads(self._plain)
            if size >= _ID.size
            and not self._plain[at]
            and (number := _ID.unpack_from(self._plain, at)[0]) > 0
        ]
        self.ids = {one for _, one in self._found}

    def closed(self, ids: Mapping[SchemaId, int]) -> bytes:
        """Return the batch with other ids, compressed as it was; what `ids` lacks stays."""
        changed = {one: ids[one] for one in self.ids if ids.get(one, one.number) != one.number}
        if not changed:
            return self._batch
        for at, one in self._found:
            if one in changed:
                _ID.pack_into(self._plain, at, changed[one])
        return sealed(compressed(bytes(self._plain)))


def without_id(payload: bytes) -> bytes:
    """Return a key or value without the id that it may begin with."""
    has_id = len(payload) >= _ID.size and not payload[0]
    return payload[_ID.size :] if has_id else payload


def subject(topic: str, schema: SchemaId) -> str:
    """Return the subject of a topic's schemas, as Confluent's serializers name it by default."""
    return f"{topic}-{'key' if schema.is_key else 'value'}"
