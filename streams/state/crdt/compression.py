"""Keeps overdue entities compressed, for the two weeks in which a write can restore them. Pure.

Such an entity changes its class in place, and changes back as soon as anything touches its content.
So no other code has to know, and entities that are in use pay nothing. Code that goes through all
entities should ask only what `CompressedEntity` overrides, or take `unpacked`; otherwise they take
their full size for some seconds.

The compressed bytes never leave the process. Snapshots and peers get ordinary entities.
"""

import math
import pickle
import struct
import zlib
from collections.abc import Mapping
from dataclasses import dataclass
from typing import Any, Final

from streams.state.crdt.entity import Entity
from streams.state.crdt.packing import PackedEntity

_DICTIONARY_BYTES: Final = 32 << 10  # zlib looks no further back
_DICTIONARY_USES: Final = 256  # so that it follows the documents, and is freed with them
_TYPES_MAX: Final = 64
_RAW: Final = -zlib.MAX_WBITS  # without a header or checksum
_SUMMARY: Final = struct.Struct("<qdQ")  # deadline, lifetime, fingerprint
_CONTENT: Final = ("document", "fields", "bases", "_latest")
_SLOTS: Final = {name: vars(PackedEntity)[name] for name in _CONTENT}


@dataclass(slots=True)
class _Dictionary:
    """One entity's content, against which others of its type are compressed."""

    content: bytes
    waiting: set[str]  # the `Compressor`'s, to which an entity returns when it is expanded
    use_count: int = 0


def _expanding(name: str) -> Any:
    """Return a property that makes an entity an ordinary one before a slot is used."""

    def read(entity: "CompressedEntity") -> Any:
        entity.expand()
        return getattr(entity, name)

    def write(entity: "CompressedEntity", value: Any) -> None:
        entity.expand()
        setattr(entity, name, value)

    return property(read, write)


class CompressedEntity(Entity):
    """An overdue entity. A class can change only within one layout, so it reuses two slots."""

    __slots__ = ()
    is_compressed = True
    is_overdue = True
    exists = True
    is_visible = False
    is_empty = False
    document = _expanding("document")
    fields = _expanding("fields")
    bases = _expanding("bases")
    _latest = _expanding("_latest")
    _data: bytes = _SLOTS["document"]
    _dictionary: _Dictionary = _SLOTS["bases"]

    @property
    def deadline_ms(self) -> float:
        """See `Entity`."""
        return int(_SUMMARY.unpack_from(self._data)[0])

    @property
    def ttl_s(self) -> float:
        """See `Entity`."""
        return float(_SUMMARY.unpack_from(self._data)[1])

    @property
    def fingerprint(self) -> int:
        """See `Entity`."""
        return int(_SUMMARY.unpack_from(self._data)[2])

    def rehashed(self) -> int:
        """See `Entity`."""
        return self.unpacked().rehashed()

    def unpacked(self) -> Entity:
        """Return an ordinary copy, and stay compressed."""
        twin = Entity(self.entity_id, self.bucket)
        content = self._content()
        for name in PackedEntity.__slots__:
            setattr(twin, name, content[name] if name in content else getattr(self, name))
        return twin

    def expand(self) -> None:
        """Become an ordinary entity, until the compressor finds it still overdue."""
        self._dictionary.waiting.add(self.entity_id)
        _become(self, Entity, self._content())

    def _content(self) -> dict[str, Any]:
        inflater = zlib.decompressobj(_RAW, self._dictionary.content)
        pickled = inflater.decompress(self._data[_SUMMARY.size :])
        values = pickle.loads(pickled)  # noqa: S301 - this process made it of its own objects
        return dict(zip(_CONTENT, values, strict=True))


class Compressor:
    """Compresses the overdue entities of one partition.

    Attributes:
        waiting: Ids of those that may need it.
    """

    def __init__(self, entities: Mapping[str, Entity]) -> None:
        self.waiting: set[str] = set()
        self._entities = entities
        self._dictionaries: dict[str, _Dictionary] = {}  # by entity type

    def compress(self, bytes_max: float) -> None:
        """Compress waiting entities, until they had about so many bytes."""
        while self.waiting and bytes_max > 0:
            entity = self._entities.get(self.waiting.pop())
            if entity is not None and _needs_compression(entity):
                bytes_max -= self._compress(entity)
        if not self.waiting:
            self.waiting.clear()  # frees its table

    def _compress(self, entity: Entity) -> int:
        content = pickle.dumps([getattr(entity, name) for name in _CONTENT])
        dictionary = self._dictionary_for(entity.entity_type, content)
        deflater = zlib.compressobj(wbits=_RAW, zdict=dictionary.content)
        summary = _SUMMARY.pack(entity.deadline_ms, entity.ttl_s, entity.fingerprint)
        data = summary + deflater.compress(content) + deflater.flush()
        _become(entity, CompressedEntity, {"document": data, "bases": dictionary})
        return len(content)

    def _dictionary_for(self, entity_type: str, content: bytes) -> _Dictionary:
        if entity_type not in self._dictionaries and len(self._dictionaries) >= _TYPES_MAX:
            entity_type = ""
        dictionary = self._dictionaries.get(entity_type)
        if dictionary is None or dictionary.use_count >= _DICTIONARY_USES:
            dictionary = _Dictionary(content[:_DICTIONARY_BYTES], self.waiting)
            self._dictionaries[entity_type] = dictionary
        dictionary.use_count += 1
        return dictionary


def _needs_compression(entity: Entity) -> bool:
    if entity.is_compressed or not entity.is_overdue:
        return False
    return entity.exists and entity.deadline_ms < math.inf


def _become(entity: Entity, kind: type[Entity], content: Mapping[str, Any]) -> None:
    for name, slot in _SLOTS.items():
        slot.__set__(entity, content.get(name))
    entity.__class__ = kind
