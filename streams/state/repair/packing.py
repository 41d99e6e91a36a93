"""Packs the next parcel of a state transfer. Pure."""

from collections.abc import Sequence
from typing import Final, NamedTuple

from schemas.partitioning import key_space_of
from schemas.registry import Record, encode_event
from streams.state.crdt.coverage import Coverage
from streams.state.crdt.entity import Entity
from streams.state.crdt.entity_records import entity_record, positions
from streams.state.crdt.partition import PartitionState
from streams.state.repair.parcels import Label
from streams.state.repair.rulebook import Terms
from streams.state.repair.share import Share
from streams.state.snapshots.format import CHUNK_BYTES, entity_bytes, in_chunks

PARCEL_BYTES: Final = 2 * CHUNK_BYTES  # about; it is joined in one turn of the event loop


class Parcel(NamedTuple):
    """Some buckets as a peer may have them; the chunks are `SnapshotBucket` events."""

    label: Label
    chunks: list[bytes]


def pack(
    state: PartitionState,
    wanted: Sequence[int],
    terms: Terms,
    share: Share,
    *,
    is_refill: bool = False,
) -> Parcel:
    """Return the first of some buckets, and those after it that fit and have the same coverage."""
    held = state.coverage(wanted[0])
    entities: list[Entity] = []
    bucket_count = size_bytes = 0
    for bucket in wanted:
        if bucket_count and (size_bytes >= PARCEL_BYTES or state.coverage(bucket) != held):
            break
        included = [e.unpacked() for e in state.buckets[bucket] if share.includes(e.entity_id)]
        entities += included
        size_bytes += sum(map(entity_bytes, included))
        bucket_count += 1
    postponed = {key_space_of(e.entity_id) for e in entities if share.must_wait(e, held)}
    if postponed:
        entities = [e for e in entities if key_space_of(e.entity_id) not in postponed]
    coverage, floor = share.coverage(held), held.floor
    thinned: set[str] = set()

    def given(entity: Entity) -> Record | None:
        record = entity_record(entity, floor) | {"places": []}  # those are of our own topics
        left = share.filter(record)
        if left is not record and (not is_refill or _has_lost_content(entity, record, left)):
            thinned.add(key_space_of(entity.entity_id))
        return left

    chunks = [list(filter(None, map(given, chunk))) for chunk in in_chunks(entities)]
    common = {
        "vector": positions(coverage.rest),
        "chunk_count": len(chunks),
        "switches": positions(state.switches),
        "plain": [],
    }
    label = Label(
        buckets=tuple(wanted[:bucket_count]),
        terms=terms,
        vectors={
            name: {} if name in postponed else dict(vector)
            for name, vector in coverage.key_spaces.items()
        },
        thinned=tuple(sorted(thinned & share.key_spaces.keys())),
        postponed=tuple(sorted(postponed)),
        has_private_writes=bool(thinned and share.private),
        applied=_applied(held, share) if is_refill else None,
    )
    events = [
        encode_event("SnapshotBucket", {"chunk": number, "entities": records, **common})
        for number, records in enumerate(chunks)
    ]
    return Parcel(label, events)


def _applied(held: Coverage, share: Share) -> dict[str, int]:
    """Return the version vector of the one key-space that a refill asks for."""
    return dict(held.without(share.private).of(next(iter(share.selected), "")))


def _has_lost_content(entity: Entity, record: Record, left: Record | None) -> bool:
    """A refill removes no value for being absent, so only what readers see matters to it."""
    return entity.exists and (left is None or left | {"bases": []} != record | {"bases": []})
