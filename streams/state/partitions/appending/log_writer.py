"""Appends to one partition of our log as its owner."""

from collections.abc import Mapping, Sequence

from connectors.log import NewRecord
from streams.state.partitions.appending.amender import Amender
from streams.state.partitions.appending.marker import Marker
from streams.state.partitions.core import PartitionCore
from streams.state.records.previews import reviewed_header
from streams.topics import STATE


class OwnLogWriter:
    """The log writer appends the changes that an owner has decided, and its time marks.

    Any producer may append to our log. But a change that rests on the owner's state, such as a
    conditional write, must fail once another node has taken over. So it is *fenced*: it goes in a
    transaction that Kafka refuses from then on.

    Args:
        core: Of the partition.
        amender: Likewise.
        positions: A live view of the next offset to apply, by topic.
    """

    def __init__(self, core: PartitionCore, amender: Amender, positions: Mapping[str, int]) -> None:
        self._core = core
        self._amender = amender
        self._positions = positions
        self._marker = Marker(core.context.view.staleness.clock(core.state.partition))
        self._marked_end = 0  # how far the last mark has called our log reviewed

    async def append_fenced(self, records: Sequence[NewRecord]) -> list[int]:
        """Append unless another node has taken over, and return the offsets.

        Raises:
            LogError: Kafka has failed. The partition is lost, unless a record was only too large.
            PartitionNotHeldError: The partition is no longer active.
        """
        core = self._core
        core.lifecycle.require_active()
        with core.lifecycle.writing(), self._marker.writing():
            offsets = await core.context.transactions.append(core.writer, core.to_own_log(records))
        self._amender.note_written(offsets)
        for record in records:
            core.snapshots.receipts.expect(record)
        return offsets

    async def record_limit_bytes(self, wanted_bytes: int) -> int:
        """Return the size of the largest batch that our log takes; see `check_partition`."""
        number = self._core.state.partition
        return await self._core.writer.check_partition(STATE, number, wanted_bytes)

    @property
    def has_unmarked_reviews(self) -> bool:
        """Whether a reader of our log cannot tell yet that some changes have their verdicts."""
        return self._amender.changes_end > self._marked_end

    async def mark(self) -> int:
        """Append an empty batch that says how far our log is reviewed; return its append time."""
        reviewed_end = self._amender.reviewed.end
        marked_ms = await self._marker.append(reviewed_header(reviewed_end), self._positions[STATE])
        self._marked_end = reviewed_end
        return marked_ms
