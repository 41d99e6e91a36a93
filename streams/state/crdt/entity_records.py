"""Entities as records of a snapshot, and back. Pure."""

from collections.abc import Iterable, Iterator, Mapping
from itertools import islice
from typing import Any, Final

from schemas.ids import Version
from schemas.registry import Record
from streams.state.crdt import rules1
from streams.state.crdt.bases import Base, Bases
from streams.state.crdt.documents import compact_texts, parse_value
from streams.state.crdt.entity import Entity
from streams.state.crdt.field_types import CausalField, Field, Register, SlotKey, Write, shared
from streams.state.crdt.partition import PartitionState
from streams.state.crdt.rules2 import CONTRIBUTION_TYPES
from streams.state.crdt.rules2_types import Lifetime, Retired, Value

_TYPES: Final[Mapping[str, type[Field]]] = {
    **CONTRIBUTION_TYPES,
    **{kind.name: kind for kind in (rules1.Counter, rules1.AddWinsSet, rules1.Concurrent)},
    **{kind.name: kind for kind in (Value, Retired)},
}
_NEVER: Final = Version(-1, "", -1, -1)
STEP_SLOTS: Final = 2_000  # that are stored or loaded in a turn of the event loop

Steps = Iterator[None]
"""Work that gets on a little with each item, so that its caller can do other things in between."""
_Slots = Mapping[SlotKey, tuple[Any, int, int, int]]


def entity_record(
    entity: Entity, vector: Mapping[str, int], later: list[Steps] | None = None
) -> Record:
    """Return an entity as `SnapshotEntity`; `vector` is that of its partition.

    With `later`, a large set stays empty until the steps that are added there have been taken. It
    then has the members of now, whatever was written since.
    """
    stamp, region, offset, index = entity.version or _NEVER
    named = entity.type_version
    registers, merged = [], []
    for (path, _), field in entity.fields.items():
        if type(field) is Register:
            written = {"path": path, "removed": field.is_removed, "value": field.value}
            registers.append(written | _version_record(field.version))
        else:
            merged.append(_typed_record(path, field, vector, later))
            if type(field) is Lifetime:  # the last renewal may have left no other trace
                merged[-1]["version"] = _version_record(entity.newest or field.version)
    return {
        "entity_id": entity.entity_id,
        "entity_type": entity.entity_type,
        "type_version": None if named is None else _version_record(named),
        "document": entity.document,
        "hybrid_timestamp": stamp,
        "region": region,
        "offset": offset,
        "index": index,
        "fields": registers,
        "merged": merged,
        "bases": list(_base_records(entity)) if entity.bases else [],
        "places": list(entity.places),
    }


def _typed_record(
    path: str, field: Field, vector: Mapping[str, int], later: list[Steps] | None
) -> Record:
    slots: list[Record] = []
    kills = []
    if isinstance(field, CausalField):
        if later is not None and len(field.slots) > STEP_SLOTS:
            later.append(_adding_records(slots, dict(field.slots)))
        else:
            slots = _slot_records(field.slots)
        for (member, region), offset in field.removals_beyond(vector):
            kills.append({"member": member, "region": region, "offset": offset})
    elif not field.is_removed or field.is_void:  # one slot for its value, or none for a removal
        slots = _slot_records({("void" if field.is_removed else "", ""): (field.value, 0, 0, 0)})
    version = _version_record(field.version)
    return {"path": path, "type": field.name, "version": version, "slots": slots, "kills": kills}


def _adding_records(records: list[Record], slots: _Slots) -> Steps:
    items = iter(slots.items())
    while portion := dict(islice(items, STEP_SLOTS)):
        records += _slot_records(portion)
        yield


def _slot_records(slots: _Slots) -> list[Record]:
    """A large set spends its time here, so this makes no call of ours for each member."""
    texts = compact_texts([slot[0] for slot in slots.values()])
    return [
        {"member": member, "region": region, "offset": slot[1], "index": slot[2], "value": text}
        for (member, region), slot, text in zip(slots, slots.values(), texts, strict=True)
    ]


def _base_records(entity: Entity) -> Iterator[Record]:
    for (origin, producer), base in (entity.bases or {}).items():
        is_shared = base.document == entity.document
        yield {
            "origin": origin,
            "producer": producer,
            "hybrid_timestamp": base.stamp,
            "is_shared": is_shared,
            "document": None if is_shared else base.document,
        }


def _version_record(version: Version) -> Record:
    stamp, region, offset, index = version
    return {"hybrid_timestamp": stamp, "region": region, "offset": offset, "index": index}


def _version(record: Record, known: list[Version]) -> Version:
    """Read a version, and add it to those that its entity has; the last ones are shared."""
    parts = record["hybrid_timestamp"], shared(record["region"]), record["offset"], record["index"]
    version = tuple.__new__(Version, parts)
    for other in known[-3:]:
        if other == version:
            return other
    known.append(version)
    return version


def positions(vector: Mapping[str, int]) -> list[Record]:
    """Return a vector as records."""
    return [{"region": region, "offset": offset} for region, offset in sorted(vector.items())]


def vector_of(records: Iterable[Record]) -> dict[str, int]:
    """Undo `positions`."""
    return {one["region"]: one["offset"] for one in records}


def load_entity(state: PartitionState, record: Record) -> None:
    """Load an entity; if two old chunks contain it, the greater versions win."""
    for _ in loading_entity(state, record):
        pass


def loading_entity(state: PartitionState, record: Record) -> Steps:
    """As `load_entity`. Nobody may use the state before the last step; a small entity has none."""
    if record["hybrid_timestamp"] < 0 and not record["fields"] and not record["merged"]:
        return  # others have forgotten it
    entity = state.entity(record["entity_id"])
    was_visible, before = (False, 0) if entity.is_empty else (entity.is_visible, entity.fingerprint)
    versions: list[Version] = []
    version = _version(record, versions) if record["hybrid_timestamp"] >= 0 else None
    typed = [(merged, _version(merged["version"], versions)) for merged in record["merged"]]
    registers = [(field, _version(field, versions)) for field in record["fields"]]
    newest, entity_type = max(versions), record["entity_type"]
    named = _version(record["type_version"], versions) if record["type_version"] else newest
    if version is not None:
        entity.put(record["document"], version, entity_type if named is version else "")
    if not newest is named is version:
        entity.note("", newest)
        entity.note(entity_type, named)
    for count, (field, written) in enumerate(registers, 1):
        operation = "remove" if field["removed"] else "set"
        delta: Any = {"path": field["path"], "operation": operation, "value": field["value"]}
        write = Write(entity.entity_id, written, {}, {})
        rules1.apply_delta(entity.own_fields(), delta, write, entity.version)
        if count % STEP_SLOTS == 0:
            yield
    for count, (merged, written) in enumerate(typed, 1):
        yield from _loading_typed(entity, merged, written)
        if count % STEP_SLOTS == 0:
            yield
    entity.bases = (_bases(record) or None) if record["bases"] else None
    if record["places"]:
        entity.places = record["places"]
    state.account(entity, entity.fingerprint - before, was_visible=was_visible)


def _loading_typed(entity: Entity, record: Record, version: Version) -> Steps:
    path, slots, kind = record["path"], record["slots"], _TYPES[record["type"]]
    fields = entity.own_fields()
    fields.pop((path, kind.name), None)
    field = fields.ensure(path, kind)
    field.version = version
    fields.may_have_garbage |= field.merge_rules > 1
    if not isinstance(field, CausalField):
        field.is_removed = not slots or slots[0]["member"] == "void"
        field.value = parse_value(slots[0]["value"]) if slots else None
        field.hash = field.rehashed(entity.entity_id, path)
        return
    for count, slot in enumerate(slots, 1):
        key, value = (slot["member"], shared(slot["region"])), parse_value(slot["value"])
        write = Write(entity.entity_id, Version(0, key[1], slot["offset"], slot["index"]), {}, {})
        field.fill(key, tuple(value) if isinstance(value, list) else value, write, path)
        if count % STEP_SLOTS == 0:
            yield
    if kills := record["kills"]:
        field.set_removals(((one["member"], one["region"]), one["offset"]) for one in kills)


def _bases(record: Record) -> Bases:
    found = Bases()
    for one in record["bases"]:
        document = record["document"] if one["is_shared"] else one["document"]
        if document is not None:  # old snapshots kept places without a document
            found[one["origin"], one["producer"]] = Base(one["hybrid_timestamp"], document)
    return found
