"""The small records that a partition's owner leaves in `dwcp.snapshots` for its successors."""

from collections.abc import Collection, Sequence

from connectors.log import NewRecord
from streams.state.partitions.appending.amender import Amender
from streams.state.partitions.core import PartitionCore
from streams.state.snapshots.format import MergedNote


class OwnerNotes:
    """The notes keep other features' progress with a partition, whichever node owns it.

    For example, a table stores how far it has read its input in the transaction that appends the
    rows. So the next owner neither loses a row nor repeats one.

    A method that stores raises `LogError` if Kafka fails, and the partition is then lost.
    """

    def __init__(self, core: PartitionCore, amender: Amender) -> None:
        self._core = core
        self._lifecycle = core.lifecycle
        self._snapshots = core.snapshots
        self._amender = amender

    @property
    def names(self) -> Collection[str]:
        """The names for which `get` has an answer."""
        return self._snapshots.origins.keys()

    def get(self, name: str) -> str | None:
        """Return what this owner or an earlier one has stored under a name."""
        return self._snapshots.note(name)

    async def store(self, name: str, note: bytes, records: Sequence[NewRecord] = ()) -> None:
        """Store a note, in one transaction with records of our log."""
        self._lifecycle.require_active()
        appends = [self._core.to_own_log(records)] if records else []
        with self._lifecycle.writing():
            offsets = await self._snapshots.store_note(name, note, appends)
        if records:
            self._amender.note_written(offsets[0])

    async def store_log_id(self, origin: str, log_id: str) -> None:
        """Store the topic id of another region's log, unless one is stored."""
        with self._lifecycle.writing():
            await self._snapshots.note_origin(origin, log_id)

    @property
    def merged(self) -> MergedNote:
        """The last note about `dwcp.merged`."""
        return self._snapshots.merged_note

    async def store_merged(self, note: MergedNote) -> None:
        """Store a note about `dwcp.merged`, which also proves that our writer is not fenced."""
        with self._lifecycle.writing():
            await self._snapshots.note_merged(note)
