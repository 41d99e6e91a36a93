"""Names an entity where its id must not be shown, as in health and logs. Pure."""

from streams.state.crdt.entity import Entity
from streams.topics import STATE


def name_by_last_write(entity: Entity | None, partition: int) -> str:
    """Return the place of an entity's newest write, by which an operator can find it."""
    if entity is None or (newest := entity.newest) is None:
        return "a key"
    place = f"{STATE}/{partition} in {newest.region}"
    return f"the entity written at offset {newest.offset} of {place}"
