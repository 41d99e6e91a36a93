"""Takes some origins' writes, and clear text, out of a `SnapshotEntity`. Pure.

Every part of an entity names the write that made it, so nothing of a dropped write remains: no
value, path, member, type or time. An entity without another write is dropped with its id.
"""

import json
from collections.abc import Callable, Collection, Iterator
from typing import Final, NamedTuple

from connectors.ciphertext.clear_text import is_ciphertext, is_clear_document
from schemas.registry import Record
from streams.state.crdt.rules2 import CONTRIBUTION_TYPES
from streams.state.crdt.rules2_types import Base, Lifetime, Retired, Value

_REGISTERS: Final = (Value.name, Retired.name)  # their only slot names no write
_NO_DOCUMENT: Final[Record] = {
    "document": None,
    "hybrid_timestamp": -1,
    "region": "",
    "offset": -1,
    "index": -1,
}


class WriteId(NamedTuple):
    """Where a change stands in its origin's log."""

    region: str
    offset: int
    change_index: int

    @classmethod
    def of(cls, part: Record) -> "WriteId":
        """Return the write that made a document, register, slot or version."""
        return cls(part["region"], part["offset"], part["index"])


def clear_writes(record: Record) -> set[WriteId]:
    """Return the writes that have left a readable value."""
    return set(map(WriteId.of, _clear_parts(record)))


def filtered(
    record: Record, origins: Collection[str], encrypted: Collection[str], *, is_private: bool
) -> Record | None:
    """Return an entity with the writes of `origins`: the same object if it has no others.

    Args:
        record: The entity.
        origins: Whose writes are kept.
        encrypted: Whose clear text is dropped, with the rest of the same change.
        is_private: Pending removals of members are dropped, since they do not name their writer.
    """
    readable = clear_writes(record) if encrypted else ()
    clear = {write for write in readable if write.region in encrypted}

    def keeps(part: Record) -> bool:
        return part["region"] in origins and WriteId.of(part) not in clear

    left = record | ({} if keeps(record) else _NO_DOCUMENT)
    left["fields"] = [field for field in record["fields"] if keeps(field)]
    stamp = max(0, *(part["hybrid_timestamp"] for part in (left, *left["fields"])))
    merged = (_field(field, keeps, stamp, is_private=is_private) for field in record["merged"])
    left["merged"] = [field for field in merged if field is not None]
    # A lifetime outlasts the clear document that came with it.
    content = [field for field in left["merged"] if not clear or field["type"] != Lifetime.name]
    if not (keeps(record) or left["fields"] or content):
        return None
    if record["type_version"] is not None and not keeps(record["type_version"]):
        left |= {"entity_type": "", "type_version": None}
    left["bases"] = []
    for base in record["bases"] if keeps(record) else ():
        document = record["document"] if base["is_shared"] else base["document"]
        is_clear = base["origin"] in encrypted and is_clear_document(document)
        if base["origin"] in origins and not is_clear:
            left["bases"].append(base)
    return record if left == record else left


def _field(
    field: Record, keeps: Callable[[Record], bool], entity_stamp: int, *, is_private: bool
) -> Record | None:
    version = field["version"]
    if field["type"] in _REGISTERS:
        return field if keeps(version) else None
    slots = [slot for slot in field["slots"] if keeps(slot)]
    kills = [kill for kill in field["kills"] if not (is_private and kill["member"])]
    if not keeps(version):
        if not slots:
            return None
        is_stamped = field["type"] in CONTRIBUTION_TYPES
        stamp, (region, offset, index) = max(
            (json.loads(slot["value"])[0] if is_stamped else entity_stamp, WriteId.of(slot))
            for slot in slots
        )
        version = {"hybrid_timestamp": stamp, "region": region, "offset": offset, "index": index}
    return field | {"version": version, "slots": slots, "kills": kills}


def _clear_parts(record: Record) -> Iterator[Record]:
    if is_clear_document(record["document"]):
        yield record
    yield from (field for field in record["fields"] if _is_clear(field["value"]))
    for field in record["merged"]:
        slots = field["slots"]
        if field["type"] in _REGISTERS:
            if slots and not slots[0]["member"] and _is_clear(json.loads(slots[0]["value"])):
                yield field["version"]
        elif field["type"] == Base.name:
            for slot in slots:
                value = json.loads(json.loads(slot["value"])[1])
                if value != {} and _is_clear(value):
                    yield slot
        elif field["type"] != Lifetime.name:  # counters and sets cannot be encrypted
            yield from slots
            if not slots:
                yield field["version"]


def _is_clear(value: object) -> bool:
    return value is not None and not is_ciphertext(value)
