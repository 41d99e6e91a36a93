"""One partition that this node holds: its entities, its writer, and its snapshot.

Snapshots go through a writer that shuts out the last owner's, so a node that wakes up late writes
none over newer ones.
"""

import asyncio
import json
from collections import defaultdict, deque
from collections.abc import Callable, Mapping
from typing import Final

from connectors.log import FencedWriter, Log, NewRecord
from connectors.records import records_until
from schemas.errors import LogUnavailableError
from schemas.log_trouble import (
    LogRewrittenError,
    LogStoppedError,
    LogTroubleError,
    LogTruncatedError,
    TopicRecreatedError,
)
from streams import topics
from streams.state.io.applied_records import (
    AppliedRecords,
    find_divergence,
    from_headers,
    to_headers,
)
from streams.state.merged import MergedNote
from streams.state.partition import PartitionState
from streams.state.pauses import Pause
from streams.state.snapshot import (
    LOGS_KEY,
    MANIFEST_KEY,
    MERGED_KEY,
    TROUBLE_KEY,
    SnapshotReader,
    bucket_key,
    chunk_numbers,
    encode_bucket,
    encode_manifest,
    origin_key,
    take_dirty,
)
from streams.state.snapshot_pacing import SnapshotPacing
from streams.topics import FOLDED

TRANSACTION_BYTES: Final = 64 << 10  # small buckets are written together, up to this size


class OwnedPartition:
    """A partition in the hands of this node.

    Args:
        region: Our region.
        state: Its entities, empty until `load`.
        log_: The region's log.
        writer: Its writer.

    Attributes:
        positions: Next offset to fold, by topic.
        applied: The records folded lately, by topic.
        pacing: Says when a snapshot is worth its bytes.
        replica_start: Where the snapshot that was loaded, or an operator, left the replica topic.
        cursors: Next offset wanted of every origin's log, where it is beyond what is folded.
        gaps: By origin, the offsets without a record that end at its cursor.
        appending: By origin, held while its records are appended; several routes may bring them.
        logs: Ids of our topics, by name.
        origins: Ids of the logs that our offsets of other regions mean, by region.
        merged_note: What was last written down about `dwcp.merged`.
        pauses: Topics of which nothing is applied now, and why.
        is_restored: It holds all that stood in the log when it was taken.
        is_lost: Its writer failed: nothing is written any more.
        unchecked: Topics whose next record has to be compared with our position.
        on_reached: Told when state that came from a peer is durable, and logs go on behind it.
    """

    def __init__(self, region: str, state: PartitionState, log_: Log, writer: FencedWriter) -> None:
        self.state = state
        self.writer = writer
        self.positions = dict.fromkeys(FOLDED, 0)
        self.applied = {topic: AppliedRecords() for topic in FOLDED}
        self.pacing = SnapshotPacing()
        self.replica_start = 0
        self.cursors: dict[str, int] = {}
        self.gaps: dict[str, range] = {}
        self.appending: defaultdict[str, asyncio.Lock] = defaultdict(asyncio.Lock)
        self.logs: dict[str, str] = {}
        self.origins: dict[str, str] = {}
        self.merged_note = MergedNote()
        self.pauses: dict[str, Pause] = {}
        self.is_restored = False
        self.is_lost = False
        self.unchecked: set[str] = set()
        self.on_reached: Callable[[], None] = lambda: None
        self._region = region
        self._log = log_
        self._standing: dict[int, set[int]] = {}
        self._snapshots_id = ""
        self._snapshotting = asyncio.Lock()
        self._manifest: tuple[int, dict[str, int]] = (0, {})
        self._saved_merges: int | None = None  # None until this node's first snapshot

    @property
    def partition(self) -> int:
        """Its number."""
        return self.state.partition

    @property
    def has_unsaved_merges(self) -> bool:
        """Whether it holds state from a peer that neither the snapshot nor the logs have."""
        return self.state.merges != (self._saved_merges or 0)

    def cursor(self, origin: str) -> int:
        """Return from where an origin's log is wanted: what stands before it is durable here."""
        return max(self.cursors.get(origin, 0), self.state.vector.get(origin, 0))

    def resume(self, topic: str) -> bool:
        """Go on with a paused topic if that is possible now; returns whether it goes on.

        An operator decided so, or state came from a region that could read the record.
        """
        pause = self.pauses.get(topic)
        if pause is None:
            return False
        region, _, offset = pause.origin
        if pause.is_decided:
            self.state.skipped.add((region, offset))
        elif self.state.vector.get(region, 0) <= offset:
            return False
        del self.pauses[topic]
        return True

    async def load(self) -> int:
        """Load the snapshot and return how many entities it held.

        Raises:
            LogTroubleError: It was taken of other topics, or an operator has to decide first.
        """
        self._snapshots_id = (await self._log.topic_ids([topics.SNAPSHOTS]))[topics.SNAPSHOTS]
        starts = await self._log.start_offsets(topics.SNAPSHOTS)
        ends = await self._log.end_offsets(topics.SNAPSHOTS)
        reader = SnapshotReader(self.state)
        at = {self.partition: starts[self.partition]}
        async for _, record in records_until(self._log, topics.SNAPSHOTS, at, ends):
            reader.feed(record.key or b"", record.value)
            if record.key == MANIFEST_KEY:
                self.applied = {topic: AppliedRecords() for topic in FOLDED} | from_headers(
                    record.headers
                )
        count = 0
        for joined in reader.steps():
            count += joined
            await asyncio.sleep(0)  # other partitions live on meanwhile
        await self._check_logs(reader)
        await self.check_applied()
        self._standing = reader.standing
        self.origins = reader.origins
        self.merged_note = MergedNote.decode(reader.merged_note)
        self.positions[topics.REPLICA] = self.replica_start = reader.replica_offset
        self.positions[topics.STATE] = self.state.vector.get(self._region, 0)
        return count

    async def snapshot(self, has_pending: Callable[[], bool], max_delay_s: float = 0.0) -> int:
        """Write what changed since the last snapshot; returns the number of records written.

        A snapshot that is not yet worth its bytes is put off for up to `max_delay_s`.

        One at a time: the manifest of a second one would cover buckets that the first has taken
        and, should it be cancelled, never writes.

        A bucket that is written while a dead letter is under way could say after a crash that the
        refused change was folded: then the snapshot ends early, and the next one goes on.
        """
        async with self._snapshotting:
            try:
                headers = to_headers(self.applied)
                is_deferred = await self._can_defer(max_delay_s)
            except LogUnavailableError:  # a leader election: no reason to lose the partition
                return 0
            if not is_deferred:
                return await self._snapshot(has_pending)
            # The old offsets with new checksums, so that a restore still notices a truncated log.
            replica_offset, floor = self._manifest
            manifest = encode_manifest(floor, self._region, replica_offset)
            await self._append([NewRecord(MANIFEST_KEY, manifest, headers)])
            return 1

    async def _can_defer(self, max_delay_s: float) -> bool:
        """Tell whether no snapshot is due, and the logs hold all that the last one lacks."""
        now_s = asyncio.get_running_loop().time()
        is_replayable = self._saved_merges == self.state.merges
        if not is_replayable or self.pacing.is_due(self.state.dirty, now_s, max_delay_s):
            return False
        replica_offset, floor = self._manifest
        replay_offsets = {topics.STATE: floor.get(self._region, 0), topics.REPLICA: replica_offset}
        for topic, offset in replay_offsets.items():
            if (await self._log.start_offsets(topic, [self.partition]))[self.partition] > offset:
                return False
        await self.check_applied()
        return True

    async def _snapshot(self, has_pending: Callable[[], bool]) -> int:
        state, floor = self.state, self.state.floor(self._region)
        place = (self.positions[topics.REPLICA], floor)
        if not state.dirty and self._manifest == place:
            return 0
        manifest = encode_manifest(floor, self._region, self.positions[topics.REPLICA])
        taken, merges = take_dirty(state), state.merges
        headers, written = to_headers(self.applied), 0
        try:
            try:
                await self.check_applied()  # else the manifest could vouch for a rewritten log
            except (
                LogUnavailableError
            ):  # a leader is being elected: no reason to lose the partition
                state.dirty.update(taken)
                return 0
            unwritten = deque(taken)
            while unwritten:
                if has_pending():
                    state.dirty.update(taken)
                    return written
                written += await self._write_buckets(self._encode_next(unwritten))
            await self._append([NewRecord(MANIFEST_KEY, manifest, headers)])
        except BaseException:
            state.dirty.update(taken)  # they are not safe yet: once more next time
            raise
        self._manifest, self._saved_merges = place, merges
        self.pacing.note_snapshot(asyncio.get_running_loop().time())
        if state.reach(floor):
            self.on_reached()
        return written + 1

    def trouble(
        self, ids: Mapping[str, str], ends: Mapping[str, Mapping[int, int]], at: Mapping[str, int]
    ) -> LogTroubleError | None:
        """Compare the topics as they are with what we know of them.

        Args:
            ids: Their ids.
            ends: Their ends, by topic and partition.
            at: Our positions from before somebody asked for the ends.
        """
        for topic, known in self.logs.items():
            if ids[topic] != known:
                return TopicRecreatedError(topic, self.partition, known, ids[topic])
        for topic, offset in at.items():
            end = ends[topic].get(self.partition, 0)
            if end < offset:
                return LogTruncatedError(topic, self.partition, offset, end)
        return None

    async def check_applied(self) -> None:
        """Check that no leader election has replaced records that were folded.

        Raises:
            LogTroubleError: One has.
            LogError: Kafka does not say.
        """
        for topic, offset in (
            await find_divergence(self._log, self.partition, self.applied)
        ).items():
            raise LogRewrittenError(topic, self.partition, offset)

    async def note_trouble(self, error: LogTroubleError) -> None:
        """Write down, for all who hold this partition later, that a human has to decide."""
        text = json.dumps({"reason": error.reason, "topic": error.topic, "text": str(error)})
        await self._append([NewRecord(TROUBLE_KEY, text.encode())])

    async def note_origin(self, origin: str, log_id: str) -> None:
        """Write down which log of another region we take, unless that is known."""
        if log_id and not self.origins.get(origin):
            await self._append([NewRecord(origin_key(origin), log_id.encode())])
            self.origins[origin] = log_id

    async def note_merged(self, note: MergedNote) -> None:
        """Write down what our successors must know about `dwcp.merged`."""
        await self._append([NewRecord(MERGED_KEY, note.encode())])
        self.merged_note = note

    async def _check_logs(self, reader: SnapshotReader) -> None:
        if reader.trouble:
            raise LogStoppedError(self.partition, reader.trouble)
        self.logs = await self._log.topic_ids(FOLDED)
        for topic, known in reader.logs.items():
            if self.logs[topic] != known:
                raise TopicRecreatedError(topic, self.partition, known, self.logs[topic])
        if not reader.logs:
            await self._append([NewRecord(LOGS_KEY, json.dumps(self.logs).encode())])

    def _encode_next(self, buckets: deque[int]) -> dict[int, list[bytes]]:
        """Take the buckets for one transaction, and return the chunks of each."""
        chunks, size_bytes = {}, 0
        while buckets and size_bytes < TRANSACTION_BYTES:
            bucket = buckets.popleft()
            chunks[bucket] = encode_bucket(self.state, bucket)
            size_bytes += sum(map(len, chunks[bucket]))
        return chunks

    async def _write_buckets(self, chunks: Mapping[int, list[bytes]]) -> int:
        """Write the buckets' chunks, and delete the old ones in the same transaction."""
        records: list[NewRecord] = []
        stale: list[tuple[int, int]] = []
        for bucket, values in chunks.items():
            standing = self._standing.setdefault(bucket, set())
            numbers = chunk_numbers(standing, len(values))
            stale += [(bucket, number) for number in sorted(standing.difference(numbers))]
            standing.update(numbers)
            keys = (bucket_key(bucket, number) for number in numbers)
            records += [NewRecord(key, value) for key, value in zip(keys, values, strict=True)]
        records += [NewRecord(bucket_key(*chunk), None) for chunk in stale]
        await self._append(records)
        self.pacing.bucket_bytes |= {b: sum(map(len, values)) for b, values in chunks.items()}
        for bucket, number in stale:
            self._standing[bucket].discard(number)
        return len(records)

    async def _append(self, records: list[NewRecord]) -> None:
        # A manifest in a topic that has lost its buckets would load as an empty partition.
        await self.writer.append(
            topics.SNAPSHOTS, self.partition, records, topic_id=self._snapshots_id
        )
