"""Tells whether an entity holds clear text. Pure."""

from connectors.ciphertext.clear_text import is_ciphertext, is_clear_document
from streams.state.crdt.entity import Entity
from streams.state.crdt.field_types import Field, Register
from streams.state.crdt.rules2_types import Lifetime


def holds_clear_text(entity: Entity) -> bool:
    """Look at the document and all fields, also those that a deletion only hides."""
    entity = entity.unpacked()
    return is_clear_document(entity.document) or any(map(_is_clear, entity.fields.values()))


def _is_clear(field: Field) -> bool:
    if isinstance(field, Register):
        return not field.is_removed and field.value is not None and not is_ciphertext(field.value)
    return not isinstance(field, Lifetime) and field.read() not in (0, [], [None], {}, None)
