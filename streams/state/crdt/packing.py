"""How an entity lies in memory. Pure.

A node holds millions, most of them a document and nothing else. So an entity's numbers are packed
into one object, what follows from its last put is not stored, and it has no `Fields` of its own.
"""

# ruff: noqa: SLF001 - the functions below are the class's other constructor, and its inverse

import struct
from collections import defaultdict
from collections.abc import Iterable, Sequence
from typing import Final, Self, TypeVar

from schemas.ids import Version
from schemas.registry import Record
from streams.state.crdt.bases import Bases
from streams.state.crdt.field_types import shared
from streams.state.crdt.fields import NO_FIELDS, Fields

PLACES_MAX: Final = 5  # last writes that are remembered
# Bucket; the document register's stamp, offset, index and hash. The places follow. Snapshots store
# these bytes in `SnapshotDocuments`, so the layout must stay.
HEAD: Final = struct.Struct("<BqqiQ")
_HASH: Final = struct.Struct("<21xQ")
_PLACE: Final = struct.Struct("<q")
_HEAD_BYTES: Final = HEAD.size
_PLACE_BYTES: Final = _PLACE.size
_FULL_BYTES: Final = _HEAD_BYTES + PLACES_MAX * _PLACE_BYTES
_UNWRITTEN: Final = [HEAD.pack(bucket, -1, -1, -1, 0) for bucket in range(256)]

EntityT = TypeVar("EntityT", bound="PackedEntity")


class PackedEntity:
    """What an entity holds; `Entity` adds the rules.

    Attributes:
        document: JSON text; None when deleted or never put.
        fields: By path and type; to add some, take `own_fields`.
        bases: What chained patches build on; None: nothing yet.
    """

    __slots__ = (
        "_latest",
        "_packed",
        "_region",
        "bases",
        "document",
        "entity_id",
        "entity_type",
        "fields",
    )

    def __init__(self, entity_id: str, bucket: int) -> None:
        self.entity_id = entity_id
        self.entity_type = ""
        self.document: str | None = None
        self.fields = NO_FIELDS
        self.bases: Bases | None = None
        self._region: str | None = None  # of the document register, if that was written
        self._packed = _UNWRITTEN[bucket]
        # `newest` and `type_version`, unless the document register's write was both.
        self._latest: tuple[Version | None, Version | None] | None = None

    @property
    def bucket(self) -> int:
        """Its snapshot bucket."""
        return self._packed[0]

    @property
    def version(self) -> Version | None:
        """Of the document register; None when only patched so far."""
        if self._region is None:
            return None
        _, stamp, offset, index, _ = HEAD.unpack_from(self._packed)
        return tuple.__new__(Version, (stamp, self._region, offset, index))

    @property
    def hash(self) -> int:
        """What the document register adds to the fingerprint."""
        document_hash: int = _HASH.unpack_from(self._packed)[0]
        return document_hash

    @property
    def newest(self) -> Version | None:
        """Version of the newest write seen."""
        return self.version if self._latest is None else self._latest[0]

    @property
    def type_version(self) -> Version | None:
        """Of the newest write that named a type."""
        return (self._latest or self._implied_latest())[1]

    @property
    def places(self) -> tuple[int, ...]:
        """Where the last writes stand in our topics, as `note_place` orders them."""
        count = (len(self._packed) - _HEAD_BYTES) // _PLACE_BYTES
        return struct.unpack_from(f"<{count}q", self._packed, _HEAD_BYTES)

    @places.setter
    def places(self, places: Sequence[int]) -> None:
        self._packed = self._packed[:_HEAD_BYTES] + b"".join(map(_PLACE.pack, places[-PLACES_MAX:]))

    def own_fields(self) -> Fields:
        """Return `fields`, so that they can be added to."""
        if self.fields is NO_FIELDS:
            self.fields = Fields()
        return self.fields

    def take(self, other: Self) -> None:
        """Become another copy of this entity, but keep the places: they are of our own topics."""
        places = self.places
        for name in PackedEntity.__slots__:
            setattr(self, name, getattr(other, name))
        self.places = places

    def note(self, entity_type: str, version: Version) -> bool:
        """Note who wrote last, and who named the type last: a write without one keeps it.

        Returns:
            Whether the write is newer than all before.
        """
        newest, named = self._latest or self._implied_latest()
        if is_newest := newest is None or version > newest:
            newest = version
        if entity_type and (named is None or version > named):
            self.entity_type, named = shared(entity_type), version
        self._latest = newest, named
        return is_newest

    def has_newer_than(self, applied: Version) -> bool:
        """Tell whether a write that has been applied is not the newest. It unpacks nothing."""
        latest = self._latest  # without it, the only write that shows is the newest
        return latest is not None and latest[0] is not None and latest[0] > applied

    def note_place(self, place: int, *, is_newest: bool) -> None:
        """Remember where a write stands; see `locations`. The first of too many goes.

        The newest stays last, so that a backlog of older writes does not push it out.
        """
        packed = self._packed
        start = _HEAD_BYTES + _PLACE_BYTES if len(packed) == _FULL_BYTES else _HEAD_BYTES
        head, kept, new = packed[:_HEAD_BYTES], packed[start:], _PLACE.pack(place)
        if is_newest:
            self._packed = head + kept + new
        else:
            self._packed = head + kept[:-_PLACE_BYTES] + new + kept[-_PLACE_BYTES:]

    def set_register(self, version: Version | None, document: str | None, its_hash: int) -> None:
        """Overwrite the document register, and nothing else."""
        self._latest = self._latest or self._implied_latest()
        self._store(version, document, its_hash)

    def _store(self, version: Version | None, document: str | None, its_hash: int) -> None:
        stamp, self._region, offset, index = version or (-1, None, -1, -1)
        packed = self._packed
        self._packed = HEAD.pack(packed[0], stamp, offset, index, its_hash) + packed[_HEAD_BYTES:]
        self.document = document
        if self._latest is not None and self._latest == (
            version,
            version if self.entity_type else None,
        ):
            self._latest = None

    def _implied_latest(self) -> tuple[Version | None, Version | None]:
        version = self.version
        return version, version if self.entity_type else None


def pack_plain(entities: Iterable[EntityT]) -> tuple[list[Record], list[EntityT]]:
    """Return those that hold only what a put wrote as `SnapshotDocuments`, and the others."""
    groups: dict[tuple[str, str | None], list[EntityT]] = defaultdict(list)
    others = []
    for entity in entities:
        if entity._latest or entity.fields or entity.bases or entity.document is None:
            others.append(entity)
        else:
            groups[entity.entity_type, entity._region].append(entity)
    records = [
        {
            "entity_type": entity_type,
            "region": region,
            "entity_ids": [entity.entity_id for entity in group],
            "documents": [entity.document for entity in group],
            "numbers": [entity._packed for entity in group],
        }
        for (entity_type, region), group in groups.items()
    ]
    return records, others


def unpack_plain(record: Record, kind: type[EntityT]) -> tuple[list[EntityT], int]:
    """Return the entities of `SnapshotDocuments`, and what they add to the fingerprint."""
    entity_type, region = shared(record["entity_type"]), shared(record["region"])
    columns = record["entity_ids"], record["documents"], record["numbers"]
    entities, total = [], 0
    for entity_id, document, packed in zip(*columns, strict=True):
        entity = kind(entity_id, 0)
        entity.entity_type, entity.document = entity_type, document
        entity._region, entity._packed = region, packed
        entities.append(entity)
        total += _HASH.unpack_from(packed)[0]
    return entities, total
