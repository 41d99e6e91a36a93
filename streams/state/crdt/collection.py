"""Collects what can no longer affect any read. Pure.

Regions collect at different times, so nothing that is dropped here counts in the fingerprint, and
every write that may still arrive has the same effect with it and without it. Anything else that is
to go has to be removed by a record first: `streams.state.rules.amending`.
"""

from connectors.ciphertext.encrypted_parts import token_of
from schemas.patching import Missing, value_at
from streams.state.crdt.documents import parse_document
from streams.state.crdt.entity import Entity
from streams.state.crdt.field_types import Field, FieldKey
from streams.state.crdt.reading import lay_fields
from streams.state.crdt.rules2_types import Contributions, Retired, Sum, Value


def collect(entity: Entity, horizon: int, vector: dict[str, int], *, is_switched: bool) -> bool:
    """Drop an entity's garbage, and tell whether there was any.

    Args:
        entity: The entity.
        horizon: All writes that may still arrive are stamped over a week later than this.
        vector: Next offset of every origin's log.
        is_switched: No record of merge rules 1 can arrive any more.
    """
    fields = entity.fields
    count = len(fields)
    if fields.may_have_garbage:
        _collect_fields(entity, horizon, vector, is_switched=is_switched)
    if entity.is_deleted_before(horizon) and not entity.leftovers(partly=True):
        entity.set_register(None, None, 0)
        entity.bases = None
        return True
    return len(fields) < count or entity.is_empty


def _collect_fields(
    entity: Entity, horizon: int, vector: dict[str, int], *, is_switched: bool
) -> None:
    fields = entity.fields
    garbage: list[FieldKey] = []
    removals: list[FieldKey] = []
    is_waiting = False
    for key, field in fields.items():
        if isinstance(field, Contributions):
            field.set_removals(field.removals_beyond(vector))
            is_waiting |= bool(field.pending_removals) or (
                isinstance(field, Sum) and len(field.slots) > len([*field.live()])
            )
            if not field.slots and not field.pending_removals:
                garbage.append(key)
        elif isinstance(field, Value) and field.is_removed:
            if field.version.stamp >= horizon or (type(field) is Retired and not is_switched):
                is_waiting = True
            elif type(field) is Retired:
                garbage += [key, *(k for k in fields.at([key[0]]) if fields.is_retired(k))]
            else:
                removals.append(key)
    for key in garbage + _hiding_nothing(entity, removals):
        fields.remove(key)
    fields.may_have_garbage = is_waiting


def _hiding_nothing(entity: Entity, removals: list[FieldKey]) -> list[FieldKey]:
    """Return the removals without which readers would see the same. A put drops the others."""
    if not removals:
        return []
    document = parse_document(entity.document)
    if token_of(document):  # it may hold what they remove
        return []
    lay_fields(document, [item for item in entity.shown() if _is_beneath_removals(item[1])])
    return [key for key in removals if value_at(document, key[0]) is Missing.ABSENT]


def _is_beneath_removals(field: Field) -> bool:
    return field.merge_rules == 1 or (isinstance(field, Value) and not field.is_removed)
