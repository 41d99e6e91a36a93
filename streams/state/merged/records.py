"""The records of `dwcp.merged`. Pure.

A record's key is an entity's id, and its value a `MergedEntity`, or null if the entity is deleted.
Every record has its version in a header, in ASCII decimal, and a tombstone also its `Absence`.

The records of a partition share one counter. It counts only through numbers that were reserved in
`dwcp.snapshots` before, so none is given twice, not even one of an aborted transaction or of a
topic that was deleted since. Should both topics be lost, the clock takes over: a new owner never
begins below the Unix time in microseconds.
"""

import json
from collections.abc import Callable, Iterable, Mapping
from typing import Final

import xxhash

from connectors.log import LogRecord, NewRecord
from schemas.absence import ABSENCE_HEADER, Absence, absence_in
from schemas.partitioning import partition_of
from schemas.registry import Record, event_encoder
from streams.state.crdt.documents import compact_text
from streams.state.crdt.entity import Entity
from streams.state.crdt.field_types import Merges
from streams.state.merged.encrypted import in_parts
from streams.state.merged.layout import KEYED_VERSION_DIGITS
from streams.state.merged.output import Delete

VERSION_HEADER: Final = "dwcp.version"
RESERVED_VERSIONS: Final = 1_000_000  # at once; the clock passes them in a second
_VERSION_DIGITS_MAX: Final = 16
_HASHES: Final = 1 << 64
_to_json: Final = json.JSONEncoder(separators=(",", ":"), allow_nan=False).encode

Encode = Callable[[Record], bytes]
"""Makes a record's value of a `MergedEntity`; equal records must give equal bytes."""
Rendered = Callable[[Entity], object]
"""Returns what `Entity.materialise` does with the same merges, and decrypts nothing."""

encode_value: Final[Encode] = event_encoder("MergedEntity")
"""Returns a `MergedEntity` in Avro's single-object encoding."""


def document_text(entity: Entity, merges: Merges, rendered: Rendered | None = None) -> str:
    """Return the document of a visible entity as readers without keys see it, or its parts.

    Raises:
        TypeError, ValueError, RecursionError: A merge function returned what JSON cannot hold.
    """
    if entity.document is not None and (not entity.fields or entity.has_only_document):
        return entity.document
    merge = merges.get(entity.entity_type)
    dump = compact_text if merge is None else _to_json
    if parts := in_parts(entity, merge):
        return dump(parts)
    return dump(entity.materialise(merge) if rendered is None else rendered(entity))


def merged_value(entity: Entity, version: int, document: str, encode: Encode) -> bytes:
    """Return the value of a visible entity's record, given its `document_text`."""
    return encode(
        {
            "entity_id": entity.entity_id,
            "entity_type": entity.entity_type,
            "document": document,
            "version": version,
        }
    )


def merged_record(entity_id: str, value: bytes | Absence, version: int) -> NewRecord:
    """Return an entity's record, or its tombstone."""
    key = entity_id.encode("utf-8", "surrogateescape")
    version_header = (VERSION_HEADER, b"%d" % version)
    if isinstance(value, bytes):  # the named tuple's own constructor takes twice the time
        return tuple.__new__(NewRecord, (key, value, (version_header,), None))
    return NewRecord(key, None, (version_header, (ABSENCE_HEADER, value.encode())))


def entity_id_of(key: bytes | None) -> str:
    """Return the id in a key; `merged_record` makes the same key of it, even of a stranger's."""
    return (key or b"").decode(errors="surrogateescape")


def home_of(entity_id: str, partition_count: int) -> int | None:
    """Return the partition in which a key belongs; None if it is no UTF-8, and so no entity's."""
    try:
        return partition_of(entity_id, partition_count)
    except UnicodeEncodeError:
        return None


def version_of(headers: Iterable[tuple[str, bytes]]) -> int | None:
    """Return the version in a record's headers; None if DWCP did not write the record."""
    for name, value in headers:
        digits = value.removeprefix(b"0")  # see `TopicLayout.version_format`
        if name == VERSION_HEADER and value.isdigit() and len(digits) <= _VERSION_DIGITS_MAX:
            return int(value)
    return None


def is_of_keyed_topic(headers: Iterable[tuple[str, bytes]]) -> bool:
    """Tell whether a record of DWCP was written to a keyed topic; see `layout`."""
    return len(dict(headers)[VERSION_HEADER]) == KEYED_VERSION_DIGITS


class TopicContents:
    """What a partition of the topic holds, without the documents.

    A million keys must not outweigh their entities. So each has one integer, and shares its id
    with the entity in `held`.

    Attributes:
        entities: Version and hash of each key's last record, unless that is a tombstone. The
            version is -1 if DWCP did not write it.
        absences: What the last record of a key says, if that is a tombstone with a reason.
        highest_version: Of all records.
        next_offset: After the last record.
        has_foreign_records: Some were not written by DWCP.
        last_delete: The last tombstone whose document is not compacted yet.
    """

    def __init__(self, start_offset: int, held: Mapping[str, Entity]) -> None:
        self._held = held
        self.entities: dict[str, int] = {}
        self.absences: dict[str, Absence] = {}
        self.highest_version = 0
        self.next_offset = start_offset
        self.has_foreign_records = False
        self.last_delete: Delete | None = None

    def add(self, record: LogRecord) -> str:
        """Take the next record, and return its entity's id."""
        entity_id, version = entity_id_of(record.key), version_of(record.headers)
        self.next_offset = record.offset + 1
        self.highest_version = max(self.highest_version, version or 0)
        self.has_foreign_records |= version is None
        self.absences.pop(entity_id, None)
        if record.value is None:
            if absence := absence_in(record.headers):
                self.absences[entity_id] = absence
            if self.entities.pop(entity_id, None) is not None:
                self.last_delete = Delete(record.key or b"", record.record_time_ms / 1_000)
        else:
            entity, value_hash = self._held.get(entity_id), xxhash.xxh3_64_intdigest(record.value)
            published = (-1 if version is None else version) * _HASHES + value_hash
            self.entities[entity_id if entity is None else entity.entity_id] = published
        return entity_id

    def has_absence(self, entity_id: str, absence: Absence) -> bool:
        """Tell whether a key has neither a document nor a tombstone with another reason."""
        return entity_id not in self.entities and self.absences.get(entity_id, absence) is absence

    def has_document(self, entity: Entity, merges: Merges, encode: Encode) -> bool:
        """Tell whether a visible entity's record is the one that we would write."""
        if (published := self.entities.get(entity.entity_id)) is None:
            return False
        version, value_hash = divmod(published, _HASHES)
        if version < 0:
            return False
        try:
            value = merged_value(entity, version, document_text(entity, merges), encode)
        except (TypeError, ValueError, RecursionError):  # reported when it is to be written
            return False
        return xxhash.xxh3_64_intdigest(value) == value_hash
