"""How much work it is to read an entity. Pure."""

from typing import Final

from streams.state.crdt.entity import Entity
from streams.state.crdt.field_types import CausalField

PART_BYTES: Final = 200  # what handling an entity, a field or a member costs, in bytes of text
_COUNTED_FIELDS_MAX: Final = 1_000  # so many are costly whatever they hold


def cost_bytes(entity: Entity) -> int:
    """Return about that, as the length of a plain document that takes as long."""
    if entity.is_compressed:  # hidden, so nobody reads its content
        return PART_BYTES
    fields = entity.fields
    part_count = 1 + len(fields)
    if 0 < len(fields) <= _COUNTED_FIELDS_MAX:
        part_count += sum(
            [len(one.slots) for one in fields.values() if isinstance(one, CausalField)]
        )
    return len(entity.document or "") + PART_BYTES * part_count
