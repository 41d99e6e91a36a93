"""Which regions with `state.replicated: false` have left writes here from before. Pure.

Most such regions never wrote, or only marks of time. Nothing has to be held back for them.
"""

from collections.abc import Iterator
from weakref import WeakKeyDictionary

from streams.state.crdt.entity import Entity
from streams.state.crdt.field_types import CausalField
from streams.state.crdt.partition import PartitionState
from streams.state.crdt.store import Digest, PartitionDigest
from streams.state.repair.rulebook import Rulebook


class PrivateWrites:
    """Searches a partition once for each such origin, whose log no longer grows."""

    def __init__(self) -> None:
        self._found = WeakKeyDictionary[PartitionState, dict[str, tuple[int, bool]]]()

    def origins(self, book: Rulebook, state: PartitionState) -> tuple[str, ...]:
        """Return the other regions that keep their state, and of which a partition has some."""
        private = filter(book.is_private, sorted(state.origins() - {book.region}))
        return tuple(origin for origin in private if self._has_writes(state, origin))

    def _has_writes(self, state: PartitionState, origin: str) -> bool:
        if state.buckets_ahead:  # a transfer may bring some at any time
            return True
        found, offset = self._found.setdefault(state, {}), state.vector.get(origin, 0)
        if origin not in found or found[origin][0] != offset:
            entities = state.entities.values()
            found[origin] = offset, any(origin in writers(one) for one in entities)
        return found[origin][1]


def without_state(digest: Digest, region: str) -> Digest:
    """Return a private region's digest, without fingerprints and counts.

    Its own offsets are raised by one, which no peer has reached. So none compares the fingerprints.
    """
    vectors = {number: held.vector for number, held in digest.partitions.items()}
    return Digest(
        {
            number: PartitionDigest({**vector, region: vector.get(region, 0) + 1}, 0, 0)
            for number, vector in vectors.items()
        }
    )


def writers(stored: Entity) -> Iterator[str]:
    """Yield the regions that wrote an entity's parts. A delete counts, because it has the id."""
    entity = stored.unpacked()
    yield from (version.region for version in (entity.version, entity.type_version) if version)
    yield from (origin for origin, _ in entity.bases or ())
    for field in entity.fields.values():
        yield field.version.region
        if isinstance(field, CausalField):
            yield from (region for _, region in field.slots)
