"""Reviews another region's records against a copy of our state, while its owner is away. Pure.

Only the origin can amend. But a record that needs no amendment here yields a document that its
writer expects, so it need not wait for its origin.
"""

from collections.abc import Iterable

from connectors.log import LogRecord
from schemas.errors import EventError
from streams.state.crdt.bases import Bases
from streams.state.crdt.entity import Entity
from streams.state.crdt.outcomes import Position, changes_of
from streams.state.crdt.partition import PartitionState
from streams.state.rules.amending import Amending
from streams.state.rules.excerpts import Cipher


def plain_end(
    state: PartitionState, origin: str, records: Iterable[LogRecord], cipher: Cipher | None
) -> int:
    """Return the offset after those of an origin's next records that need no verdict, or 0."""
    scratch = PartitionState(state.partition, state.partition_count)
    scratch.vector = dict(state.vector)
    scratch.switches = dict(state.switches)
    amending = Amending(origin, scratch, cipher)
    end = 0
    for record in records:
        for entity_id in _entity_ids(record, origin) - scratch.entities.keys():
            if stored := state.entities.get(entity_id):
                scratch.entities[entity_id] = _copy(state.shown(stored), stored.bases)
        position = Position(origin, record.offset, record.record_time_ms)
        try:
            scratch.apply(record.value, position, amending)
        except EventError:  # of a newer release
            break
        if amending.take() or amending.take_refusals():
            break
        end = record.offset + 1
    return end


def _entity_ids(record: LogRecord, origin: str) -> set[str]:
    try:
        return {change["entity_id"] for change in changes_of(record.value, origin)[1]}
    except EventError:
        return set()


def _copy(entity: Entity, bases: Bases | None) -> Entity:
    twin = entity.with_fields(entity.fields.fork())
    twin.fields.unshare(entity.fields, entity.fields)
    twin.bases = Bases(bases) if bases else None
    return twin
