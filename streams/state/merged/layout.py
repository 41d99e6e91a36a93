"""In which partition of a published topic a record stands. Pure.

In `dwcp.merged` it is the entity's own partition, and 0.8.0 did the same in a table's output. Now
an output is *keyed*: a record stands where Java's partitioner puts its key, as a join expects.

The publishers write there directly, so each writes to all partitions. A second stage, which copies
from a topic of the old layout, would have left them alone with their partitions. But it doubles
the disk and the delay, handles each record twice, and is one more copy that ACLs, residency and
erasure must reach. The price here is that each node reads the whole output: its records after a
takeover, and later the headers of its batches. And a partition that takes no writes stops all rows.

The records tell the layout: in a keyed topic their versions have a leading zero. 0.8.0 takes those
for another application's. So even after a rollback, it writes nothing to such a topic.
"""

from collections.abc import Iterable, Sequence
from typing import Final, NamedTuple, Self

from connectors.log import NewRecord
from schemas.partitioning import partition_of_key

KEYED_VERSION_DIGITS: Final = 17


class TopicLayout(NamedTuple):
    """The layout of one topic.

    Attributes:
        key_partitions: Among which the keys are spread; 0 if the topic is not keyed.
        is_provisional: The topic had no records, so another publisher may still choose otherwise.
    """

    topic_id: str
    key_partitions: int = 0
    is_provisional: bool = False

    @classmethod
    def named(cls, name: str) -> Self:
        """Undo `name`."""
        topic_id, _, count = name.partition(" ")
        return cls(topic_id, int(count or 0))

    @property
    def name(self) -> str:
        """What a `MergedNote` has as its topic's id; 0.8.0 recognises no keyed topic by it."""
        return f"{self.topic_id} {self.key_partitions}" if self.key_partitions else self.topic_id

    @property
    def version_format(self) -> bytes:
        """How a record's header spells its version."""
        return b"%%0%dd" % KEYED_VERSION_DIGITS if self.key_partitions else b"%d"

    def partitions_for(self, own: int) -> Sequence[int]:
        """Return those to which the publisher of a state partition writes."""
        return range(self.key_partitions) or (own,)

    def partition_of(self, key: bytes, own: int) -> int:
        """Return where that publisher writes a key."""
        return partition_of_key(key, self.key_partitions) if self.key_partitions else own

    def placed(self, records: Iterable[NewRecord], own: int) -> dict[int, list[NewRecord]]:
        """Divide that publisher's records by partition, in their order."""
        if not self.key_partitions:
            return {own: [*records]}
        placed: dict[int, list[NewRecord]] = {}
        for record in records:
            placed.setdefault(self.partition_of(record.key or b"", own), []).append(record)
        return placed
