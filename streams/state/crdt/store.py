"""The partitions that a node holds, and their digest."""

from collections.abc import Iterable, Iterator, Mapping
from typing import NamedTuple

from schemas.absence import Absence
from schemas.errors import PartitionNotHeldError
from schemas.partitioning import partition_of
from schemas.registry import Record
from streams.state.crdt.entity import FINGERPRINT_MASK, Entity
from streams.state.crdt.partition import PartitionState


class PartitionDigest(NamedTuple):
    """What a node holds of one partition, small enough to compare first.

    Attributes:
        vector: Next offset by origin region.
        fingerprint: Sum of its registers' hashes modulo 2^64.
        entity_count: Entities that readers see.
    """

    vector: Mapping[str, int]
    fingerprint: int
    entity_count: int


class Digest(NamedTuple):
    """What a node holds, by partition: nodes of two regions seldom hold the same ones."""

    partitions: Mapping[int, PartitionDigest]

    @property
    def vector(self) -> dict[str, dict[int, int]]:
        """Next offset by origin region and partition; partitions at 0 are left out."""
        found: dict[str, dict[int, int]] = {}
        for partition, digest in self.partitions.items():
            for origin, offset in digest.vector.items():
                found.setdefault(origin, {})[partition] = offset
        return found

    @property
    def fingerprint(self) -> int:
        """Sum of the partitions' fingerprints modulo 2^64."""
        return sum(d.fingerprint for d in self.partitions.values()) & FINGERPRINT_MASK

    @property
    def entity_count(self) -> int:
        """Entities that readers see."""
        return sum(d.entity_count for d in self.partitions.values())

    def contradictions(self, other: "Digest") -> list[int]:
        """Return partitions of which both saw the same writes and hold different state."""
        return [
            partition
            for partition, ours in self.partitions.items()
            if (theirs := other.partitions.get(partition)) is not None
            and ours.vector == theirs.vector
            and ours.fingerprint != theirs.fingerprint
        ]

    def to_record(self) -> Record:
        """Return the Avro record."""
        return {
            "partitions": [
                {
                    "partition": partition,
                    "vector": [
                        {"region": region, "offset": offset}
                        for region, offset in sorted(digest.vector.items())
                    ],
                    "fingerprint": digest.fingerprint.to_bytes(8, "little"),
                    "entity_count": digest.entity_count,
                }
                for partition, digest in sorted(self.partitions.items())
            ]
        }

    @classmethod
    def from_record(cls, record: Record) -> "Digest":
        """Read the Avro record."""
        return cls(
            {
                part["partition"]: PartitionDigest(
                    {origin["region"]: origin["offset"] for origin in part["vector"]},
                    int.from_bytes(part["fingerprint"], "little") & FINGERPRINT_MASK,
                    part["entity_count"],
                )
                for part in record["partitions"]
            }
        )


class StateStore:
    """The entities of one node.

    Attributes:
        partitions: The readable partitions by number, as the caller's mapping has them now.
        resident: Key-spaces that some region must not have.
    """

    def __init__(
        self, region: str, partition_count: int, partitions: Mapping[int, PartitionState]
    ) -> None:
        self.region = region
        self.partition_count = partition_count
        self.partitions = partitions
        self.resident: frozenset[str] = frozenset()

    def set_resident(self, key_spaces: frozenset[str]) -> None:
        """Change `resident`, also of the partitions that are held."""
        self.resident = key_spaces
        for state in self.partitions.values():
            state.set_resident(key_spaces)

    def partition_of(self, entity_id: str) -> int:
        """Return the partition an entity belongs to, held or not."""
        return partition_of(entity_id, self.partition_count)

    def get(self, entity_id: str) -> Entity | None:
        """Return the entity as readers see it, also a deleted one; None if nobody wrote it.

        Raises:
            PartitionNotHeldError: Its partition is not here.
        """
        return self._state_of(entity_id).read(entity_id)

    def absence(self, entity: Entity) -> Absence:
        """Tell why readers do not see an entity; raises what `get` does."""
        return self._state_of(entity.entity_id).expiry.absence(entity)

    def get_stored(self, entity_id: str) -> Entity | None:
        """As `get`, without the amendments that are not applied yet."""
        return self._state_of(entity_id).entities.get(entity_id)

    def entities(self, partitions: Iterable[int] | None = None) -> Iterator[Entity]:
        """Yield every entity, deleted ones too, in no order; take a list before you await.

        Args:
            partitions: Only of these; all that are held if None.
        """
        for partition in self.partitions if partitions is None else partitions:
            yield from self.partitions[partition].entities.values()

    @property
    def tombstone_count(self) -> int:
        """The deleted and expired entities that are still in memory."""
        return sum(len(state.entities) - state.visible_count for state in self.partitions.values())

    def digest(self) -> Digest:
        """Return what we hold, to compare with a peer's."""
        return Digest(
            {
                p: PartitionDigest(dict(state.vector), state.fingerprint, state.visible_count)
                for p, state in sorted(self.partitions.items())
            }
        )

    def _state_of(self, entity_id: str) -> PartitionState:
        partition = self.partition_of(entity_id)
        state = self.partitions.get(partition)
        if state is None:
            raise PartitionNotHeldError(f"partition {partition} is not held here")
        return state
