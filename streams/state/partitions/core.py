"""What all parts of one owned partition work with."""

from collections.abc import Sequence
from typing import NamedTuple

from connectors.log import Append, AtomicWriter, NewRecord
from streams.state.crdt.partition import PartitionState
from streams.state.partitions.context import PartitionContext
from streams.state.partitions.lifecycle import Lifecycle
from streams.state.snapshots.store import SnapshotStore
from streams.topics import STATE


class PartitionCore(NamedTuple):
    """The core of an `OwnedPartition`.

    The parts get this, and never the partition itself. A large state is hidden from the cycle
    collector, so a reference back would keep it in memory for ever.

    Attributes:
        context: What all partitions of the node share.
        state: The entities.
        lifecycle: The partition's phase.
        snapshots: Its partition of `dwcp.snapshots`.
        writer: Its transactional writer, which the next owner fences.
    """

    context: PartitionContext
    state: PartitionState
    lifecycle: Lifecycle
    snapshots: SnapshotStore
    writer: AtomicWriter

    async def high_watermark(self, topic: str) -> int:
        """Ask Kafka where the partition ends in a topic, open transactions included."""
        number = self.state.partition
        return (await self.context.log.high_watermarks(topic, [number]))[number]

    def to_own_log(self, records: Sequence[NewRecord]) -> Append:
        """Return an append to our log that fails if somebody has recreated the topic."""
        topic_id = self.snapshots.topic_ids[STATE]
        return Append(STATE, self.state.partition, records, topic_id=topic_id)
