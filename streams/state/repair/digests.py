"""What one node knows of itself, for whoever shows it. Pure."""

from collections.abc import Callable
from typing import Any, Final, NamedTuple

from schemas.registry import Record
from streams.federation.io.membership import Membership
from streams.federation.standings import Standing
from streams.state.crdt.coverage import Vector
from streams.state.crdt.entity import FINGERPRINT_MASK
from streams.state.crdt.store import Digest, StateStore

REFILLING: Final = FINGERPRINT_MASK  # in place of a fingerprint that is expected to differ


class Contradiction(NamedTuple):
    """A peer that saw the same writes of a partition and holds other state: one of us is wrong."""

    peer: str
    partition: int
    ours: int
    theirs: int


class PeerDigests:
    """What each peer last said that it holds.

    Attributes:
        by_region: What a region's nodes say, put together; changed in place.
    """

    def __init__(self) -> None:
        self.by_region: dict[str, Digest] = {}

    def note(self, peer: str, digest: Digest) -> None:
        """Take the digest of one of a peer's nodes."""
        known = self.by_region.get(peer, Digest({}))
        self.by_region[peer] = Digest({**known.partitions, **digest.partitions})

    def neighbour_vectors(self, membership: Membership, partition: int) -> list[Vector]:
        """Return each peer's version vector of a partition.

        A peer that replicates its state gets all such regions' logs, so a missing offset is 0.
        """
        origins = {membership.region, *membership.with_standing(Standing.ACTIVE, Standing.LEFT)}
        vectors: list[Vector] = []
        for peer in membership.peers.members:
            expected = dict.fromkeys(origins if peer in origins else (), 0)
            digest = self.by_region.get(peer, Digest({})).partitions.get(partition)
            vectors.append(expected if digest is None else {**expected, **digest.vector})
        return vectors


class Gossip:
    """Compares what peers say they hold with what we hold.

    Args:
        store: What we hold.
        heard: Keeps what they say.
        is_refilling: Tells whether a partition still lacks changes that its vector covers.

    Attributes:
        peers: Last digest of each peer region.
        contradictions: How often each peer contradicted us since the start.
    """

    def __init__(
        self, store: StateStore, heard: PeerDigests, is_refilling: Callable[[int], bool]
    ) -> None:
        self.peers = heard.by_region
        self.contradictions: dict[str, int] = {}
        self._store = store
        self._heard = heard
        self._is_refilling = is_refilling

    def digest(self) -> Record:
        """Return what we hold, for a heartbeat."""
        return self._whole().to_record()

    def hear(self, peer: str, record: Record) -> list[Contradiction]:
        """Take the digest of a peer's node; return what an operator must know at once."""
        theirs = Digest.from_record(record)
        self._heard.note(peer, theirs)
        ours = self._whole()
        found = [
            Contradiction(peer, p, ours.partitions[p].fingerprint, theirs.partitions[p].fingerprint)
            for p in ours.contradictions(theirs)
            if theirs.partitions[p].fingerprint != REFILLING and not self._is_refilling(p)
        ]
        if found:
            self.contradictions[peer] = self.contradictions.get(peer, 0) + len(found)
        return found

    def _whole(self) -> Digest:
        """Return what can be compared: not where buckets are ahead of the vector."""
        states = self._store.partitions
        found = self._store.digest().partitions
        return Digest({p: digest for p, digest in found.items() if not states[p].buckets_ahead})

    def lag(self) -> dict[str, int]:
        """Return how many offsets of each origin some peer is known to hold and we lack.

        Of the partitions that we hold.
        """
        held = self._store.digest().partitions
        missing: dict[str, int] = {}
        for partition, ours in held.items():
            for origin, best in self._best(partition).items():
                lacking = max(0, best - ours.vector.get(origin, 0))
                missing[origin] = missing.get(origin, 0) + lacking
        return missing

    def _best(self, partition: int) -> dict[str, int]:
        """Return the furthest that some peer is known to be, by origin."""
        best: dict[str, int] = {}
        for digest in self.peers.values():
            known = digest.partitions.get(partition)
            for origin, offset in (known.vector if known is not None else {}).items():
                best[origin] = max(best.get(origin, 0), offset)
        return best


def with_refills(digest: Digest, is_refilling: Callable[[int], bool]) -> Digest:
    """Return a digest that tells a peer which partitions it cannot compare yet."""
    return Digest(
        {
            number: held._replace(fingerprint=REFILLING) if is_refilling(number) else held
            for number, held in digest.partitions.items()
        }
    )


def digest_json(digest: Digest) -> dict[str, Any]:
    """Return a digest as JSON values; partitions become text, as JSON keys must."""
    return {
        "vector": {
            origin: {str(p): offset for p, offset in sorted(positions.items())}
            for origin, positions in sorted(digest.vector.items())
        },
        "fingerprint": f"{digest.fingerprint:016x}",
        "entities": digest.entity_count,
        "partitions": sorted(digest.partitions),
    }
