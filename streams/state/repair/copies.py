"""An entity as two regions hold it, and what both hold from then on. Pure.

An intact copy wins over one that fails its checksum, and a newer write over an older one. What only
one region has is kept, so a discarded member can come back. Of two values for the same write, an
arbitrary one stays, and `dwcp state verify` names its field.
"""

from collections.abc import Iterator
from typing import NamedTuple

from schemas.errors import MalformedMessageError
from schemas.registry import Record, encode_bare
from streams.state.crdt.entity import Entity
from streams.state.crdt.entity_records import entity_record, load_entity
from streams.state.crdt.field_types import CausalField, Register
from streams.state.crdt.partition import PartitionState
from streams.state.repair.inventory import key_of


class Joined(NamedTuple):
    """What two regions make of an entity.

    Attributes:
        entity: What both hold now.
        cause: Why they differed.
        undecided: Paths with two values of one write: nothing says which is right. Empty text
            stands for the document.
    """

    entity: Entity
    cause: str
    undecided: tuple[str, ...]


def copy_record(entity: Entity | None) -> Record:
    """Return an entity as `VerifyCopy`."""
    if entity is None or entity.is_empty:
        return {"is_damaged": False, "entity": None}
    # Places are of our own topics; what we need not remember of removals, the peer may have to.
    record = entity_record(entity, {}) | {"places": []}
    return {"is_damaged": entity.rehashed() != entity.fingerprint, "entity": record}


def copy_bytes(copy: Record) -> int:
    """Return the size of a copy in a message."""
    return len(encode_bare("VerifyCopy", copy))


def join_copies(key: int, ours: Record, theirs: Record) -> Joined:
    """Return what two regions make of their copies; the other one comes to the same.

    Raises:
        MalformedMessageError: The peer's copy is not of the entity that has this key.
    """
    here, there = _entity(ours), _entity(theirs)
    found = here or there
    if found is None or any(key_of(one.entity_id) != key for one in (here, there) if one):
        raise MalformedMessageError(f"a copy of another entity than that of key {key:016x}")
    if here is None or there is None:
        return Joined(found, "missing here" if here is None else "missing there", ())
    if ours["is_damaged"] != theirs["is_damaged"]:
        if ours["is_damaged"]:
            return Joined(there, "damaged here", ())
        return Joined(here, "damaged there", ())
    undecided = tuple(sorted(set(_undecided(here, there))))
    here.reconcile(there)
    return Joined(here, "different", undecided)


def _entity(copy: Record) -> Entity | None:
    if copy["entity"] is None:
        return None
    scratch = PartitionState(0, 1)
    load_entity(scratch, copy["entity"])
    (entity,) = scratch.entities.values()
    return entity


def _undecided(one: Entity, other: Entity) -> Iterator[str]:
    if one.version == other.version and one.hash != other.hash:
        yield ""
    for key in one.fields.keys() & other.fields.keys():
        mine, theirs = one.fields[key], other.fields[key]
        if isinstance(mine, Register) and isinstance(theirs, Register):
            if mine.version == theirs.version and mine.hash != theirs.hash:
                yield key[0]
        elif isinstance(mine, CausalField) and isinstance(theirs, CausalField):
            for place in mine.slots.keys() & theirs.slots.keys():
                slots = mine.slots[place], theirs.slots[place]
                if slots[0][1:3] == slots[1][1:3] and slots[0].hash != slots[1].hash:
                    yield key[0]
