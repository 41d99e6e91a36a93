"""Loads a partition's snapshot. That needs no writer, so it can precede the assignment."""

import asyncio
import contextlib
import gc
import time
from collections.abc import Iterator

from connectors.log import Log, LogRecord
from connectors.records import records_until
from streams.state.crdt.partition import PartitionState
from streams.state.snapshots.authors import Authors
from streams.state.snapshots.format import MANIFEST_KEY, REVIEW_KEY, SnapshotReader, origin_key
from streams.state.snapshots.outages import hidden_until_ms
from streams.topics import SNAPSHOTS
from transport.aio.garbage import is_worth_freezing
from transport.aio.time_slices import in_time_slices


class SnapshotLoad:
    """One reading of a partition of `dwcp.snapshots` into an empty state.

    Attributes:
        reader: Has the notes that stand beside the snapshot.
        topic_id: Of `dwcp.snapshots`.
    """

    def __init__(self, state: PartitionState, log_: Log) -> None:
        self.state = state
        self.reader = SnapshotReader(state)
        self.authors = Authors()
        self.topic_id = ""
        self.manifest: LogRecord | None = None
        self.entity_count = 0
        self._log = log_
        self._next_offset = 0

    async def load(self) -> None:
        """Read the topic to its end, and fill the state; raises `LogError`."""
        self.topic_id, offsets = await self._describe()
        await self._read(offsets)
        if self.manifest is not None:  # so that overdue entities are compressed as they come
            now_ms = time.time_ns() // 1_000_000  # the broker's clock may have been set back since
            self.state.expiry.now_ms = min(hidden_until_ms(self.manifest), now_ms)
        for count in self.reader.steps():
            self.entity_count += count
            await asyncio.sleep(0)  # lets the other partitions go on

    async def catch_up(self) -> bool:
        """Read what was written since, and tell whether a new load would give the same state."""
        topic_id, offsets = await self._describe()
        if topic_id != self.topic_id or not offsets.start <= self._next_offset <= offsets.stop:
            return False
        return await self._read(range(self._next_offset, offsets.stop))

    async def _describe(self) -> tuple[str, range]:
        partition = self.state.partition
        topic_ids = await self._log.topic_ids([SNAPSHOTS])
        starts = await self._log.start_offsets(SNAPSHOTS)
        ends = await self._log.end_offsets(SNAPSHOTS)
        return topic_ids[SNAPSHOTS], range(starts[partition], ends[partition])

    async def _read(self, offsets: range) -> bool:
        """Feed records to the reader, and tell whether all of them were notes."""
        start, end = ({self.state.partition: at} for at in (offsets.start, offsets.stop))
        has_only_notes = True
        async for _, record in records_until(self._log, SNAPSHOTS, start, end):
            self.reader.feed(record.key or b"", record.value, record.headers)
            self.authors.note(record)
            has_only_notes = has_only_notes and _is_note(record.key or b"")
            if record.key == MANIFEST_KEY:
                self.manifest = record
        self._next_offset = offsets.stop
        return has_only_notes


def _is_note(key: bytes) -> bool:
    """Tell whether a record leaves the loaded entities as they are."""
    return key == REVIEW_KEY or key.startswith(origin_key(""))


async def load_snapshot(state: PartitionState, log_: Log) -> SnapshotLoad:
    """Fill an empty state from its snapshot, beside the node's other work."""
    snapshot = SnapshotLoad(state, log_)
    with _gc_paused():
        await in_time_slices(snapshot.load())
    return snapshot


@contextlib.contextmanager
def _gc_paused() -> Iterator[None]:
    """Pause the cycle collector: entities form no cycles, and it takes a third of a load's time.

    A large state is then frozen, so that it does not lengthen the collector's pauses.
    Reference counting still frees it.
    """
    if gc.isenabled():  # else another load has just collected
        gc.collect()  # what is garbage now would be kept for ever
    gc.disable()
    try:
        yield
    finally:
        if is_worth_freezing():
            gc.freeze()
        gc.enable()
