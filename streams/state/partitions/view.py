"""What readers get of a node's partitions: entities, documents, and news of changes."""

from collections.abc import Callable, Mapping
from typing import Any
from weakref import WeakValueDictionary

from connectors.log import Log, LogRecord
from streams.state.crdt.coverage import Vector
from streams.state.crdt.entity import Entity
from streams.state.crdt.field_types import Merges, Opened
from streams.state.crdt.partition import PartitionState
from streams.state.crdt.store import StateStore
from streams.state.partitions.progress import Progress
from streams.state.partitions.renderings import Renderings
from streams.state.partitions.staleness import Staleness
from streams.state.records.last_writes import LastWrite, last_writes
from streams.state.snapshots.loading import SnapshotLoad


class StateView:
    """The read side of a node's state.

    Attributes:
        readable: The partitions of `store`, and the last state of those that await a new writer.
        preloaded: By partition, until it is recovered or given up; only for building indexes.
        merges: The services' own merge functions.
        opened: Decrypts values; None if this node has no keys.
        regions: The active regions, ours too. A fresh read has to show their writes.
        members: These and the regions that may come back. Expiry waits for them.
        possible_origins: These and tentative peers, which may hold old writes too. Tombstones are
            kept for them, because dropping one cannot be undone.
        neighbour_vectors: Returns what each region that we link with has applied of a partition.
        watchers: Called with the entities that changed.
        record_watchers: Called with the origin of each new record, and the record.
        erasures: Each tells whether an erasure has removed a write, which Kafka may still hold.
        tombstone_keepers: Each tells whether a partition needs a key-space's beyond a horizon.
    """

    def __init__(
        self,
        store: StateStore,
        log_: Log,
        merges: Merges,
        opened: Opened | None,
        neighbour_vectors: Callable[[int], list[Vector]],
    ) -> None:
        self.store = store
        self.readable: Mapping[int, PartitionState] = store.partitions
        self.preloaded: WeakValueDictionary[int, SnapshotLoad] = WeakValueDictionary()
        self.region = store.region
        self.merges = merges
        self.opened = opened
        self.regions = self.members = self.possible_origins = frozenset({store.region})
        self.neighbour_vectors = neighbour_vectors
        self.progress = Progress()
        self.staleness = Staleness(log_)
        self.watchers: set[Callable[[list[Entity]], None]] = set()
        self.record_watchers: set[Callable[[str, LogRecord], None]] = set()
        self.renderings = Renderings(self._readable_of, decrypts=opened is not None)
        self.erasures: list[Callable[[LastWrite], bool]] = []
        self.tombstone_keepers: list[Callable[[PartitionState, int, str], bool]] = []
        self._log = log_

    def shown(self, entity: Entity) -> Entity:
        """Return one that watchers were told of as `PartitionState.shown` does.

        Raises:
            PartitionNotHeldError: Its partition has moved or is being recovered.
        """
        return self.store.get(entity.entity_id) or entity

    def document(self, entity: Entity) -> dict[str, Any] | None:
        """Return an entity's document as readers of this node see it. They may share it."""
        return self.renderings.shared(entity, self._materialise)

    def _materialise(self, entity: Entity) -> dict[str, Any] | None:
        return entity.materialise(self.merges.get(entity.entity_type), self.opened)

    def _readable_of(self, entity_id: str) -> PartitionState | None:
        return self.readable.get(self.store.partition_of(entity_id))

    async def last_writes(self, entity: Entity, count: int) -> list[LastWrite]:
        """Return an entity's last writes that are not erased, the newest first."""
        partition = self.store.partition_of(entity.entity_id)
        # Those that came last need not be the newest, so all are read.
        writes = await last_writes(self._log, self.region, partition, entity.places)
        kept = [write for write in writes if not any(erases(write) for erases in self.erasures)]
        return kept[:count]

    def set_regions(
        self, active: set[str], away: set[str], tentative: frozenset[str] = frozenset()
    ) -> None:
        """Follow the other regions of the federation."""
        self.regions = frozenset({self.region, *active})
        self.members = self.regions | away
        self.possible_origins = self.members | tentative

    def notify(self, changed: list[Entity]) -> None:
        """Call the watchers, if any entity changed."""
        for watcher in self.watchers if changed else ():
            watcher(changed)
