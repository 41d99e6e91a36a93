"""A log in memory, for simulations and tests; never for users.

`MemoryCluster` is the pure part: a simulation calls it directly, without an event loop. It can
abort records, which leaves gaps in the offsets as Kafka's transactions do. `MemoryLog` is the
`Log` over it, `MemoryWriter` its fenced writer.
"""

import asyncio
import contextlib
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Callable,
    Collection,
    Iterable,
    Iterator,
    Mapping,
    Sequence,
)
from dataclasses import replace
from itertools import accumulate, groupby
from typing import Final

from connectors.log import (
    Append,
    FetchedBatches,
    GroupOffsets,
    LogRecord,
    NewRecord,
    RecordRange,
    TopicAcl,
    TopicInfo,
    TopicSpec,
    check_topic,
)
from connectors.record_batch import read_header, read_records, rebuilt
from schemas.errors import (
    LogError,
    LogUnavailableError,
    OffsetOutOfRangeError,
    RecordTooLargeError,
    UnknownPartitionError,
    WriterFencedError,
)

RECORD_BYTES_MAX: Final = 1_048_576
_DEFAULTS: Final = {"cleanup.policy": "delete", "message.timestamp.type": "CreateTime"}


class _Partition:
    """Records by offset; `start` is the first still held, `end` the next to be given."""

    def __init__(self) -> None:
        self.records: list[LogRecord] = []
        self.start = 0
        self.end = 0


class MemoryCluster:
    """Topics of one cluster.

    Args:
        wall_ms: Gives the append time, Unix milliseconds.
    """

    def __init__(self, wall_ms: Callable[[], int]) -> None:
        self._wall_ms = wall_ms
        self._specs: dict[str, TopicSpec] = {}
        self._topics: dict[str, list[_Partition]] = {}
        self._epochs: dict[str, int] = {}
        self._ids: dict[str, int] = {}
        self._last_id = 0
        self.appended = asyncio.Event()
        self.group_offsets: dict[str, GroupOffsets] = {}
        self.groups_with_members: set[str] = set()
        self.acls: set[TopicAcl] = set()

    def create(self, spec: TopicSpec) -> list[str]:
        """Create a topic, or check the one that is there and return warnings."""
        old = self._specs.setdefault(spec.name, spec)
        if spec.name not in self._topics:
            self._make(spec.name, old.partition_count)
        settings = _DEFAULTS | dict(old.settings)
        return check_topic(spec, old.partition_count, old.replication_factor, settings)

    def recreate(self, topic: str) -> None:
        """Delete a topic and make it again, as an operator may."""
        self._make(topic, len(self._topics[topic]))

    def delete(self, topic: str) -> None:
        """Delete a topic."""
        del self._topics[topic], self._specs[topic]

    def _make(self, topic: str, partition_count: int) -> None:
        self._topics[topic] = [_Partition() for _ in range(partition_count)]
        self._last_id += 1
        self._ids[topic] = self._last_id

    def cut_end(self, topic: str, partition: int, end_offset: int) -> None:
        """Lose the end of a partition, as a leader without its followers' records does."""
        part = self._partition(topic, partition)
        part.end = min(part.end, end_offset)
        part.records = [r for r in part.records if r.offset < part.end]

    def topic_id(self, topic: str) -> str:
        """Return what tells a topic from others of its name."""
        self.offsets(topic)
        return f"{self._ids[topic]:032x}"

    def topics(self) -> list[str]:
        """Return the names of all topics."""
        return sorted(self._topics)

    def describe(self, topic: str) -> TopicInfo:
        """Say what a topic is."""
        settings = self._specs[topic].settings
        return TopicInfo(topic, self.topic_id(topic), len(self._topics[topic]), settings)

    def set_settings(self, topic: str, settings: Mapping[str, str]) -> None:
        """Let a topic have other settings."""
        self._specs[topic] = replace(self._specs[topic], settings=dict(settings))

    def grow(self, topic: str, partition_count: int) -> None:
        """Give a topic more partitions."""
        parts = self._topics[topic]
        parts += [_Partition() for _ in range(partition_count - len(parts))]

    def fence(self, writer: str) -> int:
        """Let a new writer of this name in, and all older ones out; returns its epoch."""
        self._epochs[writer] = self._epochs.get(writer, 0) + 1
        return self._epochs[writer]

    def check_epoch(self, writer: str, epoch: int) -> None:
        """Raise WriterFencedError when a newer writer of this name was let in."""
        if epoch != self._epochs[writer]:
            raise WriterFencedError(f"append by {writer}: another node took over")

    def size_limit(self, topic: str) -> int:
        """Return a topic's `max.message.bytes`."""
        settings = self._specs[topic].settings if topic in self._specs else {}
        return int(settings.get("max.message.bytes", RECORD_BYTES_MAX))

    def check_size(self, topic: str, record: NewRecord) -> None:
        """Raise RecordTooLargeError when the topic does not take a record of this size."""
        limit = self.size_limit(topic)
        if record.size_bytes > limit:
            raise RecordTooLargeError(
                f"{topic}: a record of {record.size_bytes:,} bytes, {limit:,} are allowed"
            )

    def append(
        self, topic: str, partition: int, record: NewRecord, *, is_aborted: bool = False
    ) -> int:
        """Append one record; an aborted one takes its offset and is never read."""
        self.check_size(topic, record)
        part = self._partition(topic, partition)
        settings = self._specs[topic].settings
        is_stamped = settings.get("message.timestamp.type") == "LogAppendTime"
        time_ms = record.record_time_ms
        if is_stamped or time_ms is None:
            time_ms = self._wall_ms()
        if not is_aborted:
            part.records.append(
                LogRecord(part.end, time_ms, record.key, record.value, record.headers)
            )
        part.end += 1
        return part.end - 1

    def read(self, topic: str, partition: int, from_offset: int, to_offset: int) -> RecordRange:
        """Read what stands in [from_offset, to_offset)."""
        part = self._partition(topic, partition)
        if not part.start <= from_offset <= to_offset <= part.end:
            raise OffsetOutOfRangeError(
                f"{topic}/{partition}: [{from_offset}, {to_offset}) is not within "
                f"[{part.start}, {part.end})"
            )
        records = [r for r in part.records if from_offset <= r.offset < to_offset]
        return RecordRange(partition, from_offset, to_offset, records)

    def truncate(self, topic: str, partition: int, before_offset: int) -> None:
        """Drop what retention would drop."""
        part = self._partition(topic, partition)
        part.start = max(part.start, min(before_offset, part.end))
        part.records = [r for r in part.records if r.offset >= part.start]

    def offsets(self, topic: str) -> list[tuple[int, int]]:
        """Return (start, end) of each partition."""
        if topic not in self._topics:
            raise LogUnavailableError(f"there is no topic {topic}")
        return [(part.start, part.end) for part in self._topics[topic]]

    def has(self, topic: str, partition: int) -> bool:
        """Tell whether a partition is there."""
        return 0 <= partition < len(self._topics.get(topic, ()))

    def _partition(self, topic: str, partition: int) -> _Partition:
        if not self.has(topic, partition):
            raise LogUnavailableError(f"there is no {topic}/{partition}")
        return self._topics[topic][partition]


class MemoryLog:
    """The `Log` over a `MemoryCluster`."""

    def __init__(self, cluster: MemoryCluster) -> None:
        self._cluster = cluster

    async def create_topics(self, specs: Sequence[TopicSpec]) -> list[str]:
        """See `Log`."""
        return [warning for spec in specs for warning in self._cluster.create(spec)]

    async def append(self, topic: str, partition: int, records: Sequence[NewRecord]) -> list[int]:
        """See `Log`."""
        for record in records:
            self._cluster.check_size(topic, record)
        offsets = [self._cluster.append(topic, partition, record) for record in records]
        self._cluster.appended.set()
        return offsets

    async def open_writer(self, name: str, *_spare_names: str) -> "MemoryWriter":
        """See `Log`; no name is ever blocked."""
        return MemoryWriter(self, self._cluster, name)

    async def open_batches(self) -> "MemoryBatchReader":
        """See `Log`."""
        return MemoryBatchReader(self._cluster)

    async def read(
        self, topic: str, partition: int, from_offset: int, to_offset: int
    ) -> RecordRange:
        """See `Log`."""
        return self._cluster.read(topic, partition, from_offset, to_offset)

    async def tail(
        self, topic: str, positions: Mapping[int, int], *, bytes_max: int = 524_288
    ) -> AsyncGenerator[list[RecordRange], None]:
        """See `Log`."""
        at = dict(positions)
        while True:
            self._cluster.appended.clear()
            ends = dict(enumerate(end for _, end in self._cluster.offsets(topic)))
            ranges = []
            for partition, offset in at.items():
                at[partition] = ends.get(partition, offset)
                ranges.append(self._cluster.read(topic, partition, offset, at[partition]))
            groups = list(group_ranges(ranges, bytes_max))
            for group in groups:
                yield group
            if not groups:
                await self._cluster.appended.wait()

    async def start_offsets(
        self, topic: str, partitions: Collection[int] | None = None
    ) -> dict[int, int]:
        """See `Log`."""
        return {p: start for p, (start, _) in self._offsets(topic, partitions).items()}

    async def end_offsets(
        self, topic: str, partitions: Collection[int] | None = None
    ) -> dict[int, int]:
        """See `Log`."""
        return {p: end for p, (_, end) in self._offsets(topic, partitions).items()}

    async def offsets_at(self, topic: str, times_ms: Mapping[int, int]) -> dict[int, int]:
        """See `Log`."""
        found = {}
        for partition, time_ms in times_ms.items():
            start, end = self._offsets(topic, [partition])[partition]
            records = self._cluster.read(topic, partition, start, end).records
            found[partition] = next((r.offset for r in records if r.record_time_ms >= time_ms), end)
        return found

    def _offsets(
        self, topic: str, partitions: Collection[int] | None
    ) -> dict[int, tuple[int, int]]:
        known = dict(enumerate(self._cluster.offsets(topic)))
        if unknown := {*(partitions or ())} - known.keys():
            raise LogUnavailableError(f"there is no {topic}/{min(unknown)}")
        return {partition: known[partition] for partition in partitions or known}

    async def topic_ids(self, topics: Sequence[str]) -> dict[str, str]:
        """See `Log`."""
        return {topic: self._cluster.topic_id(topic) for topic in topics}

    async def list_topics(self) -> list[str]:
        """See `Log`."""
        return self._cluster.topics()

    async def describe_topics(self, topics: Sequence[str]) -> list[TopicInfo]:
        """See `Log`."""
        return [
            self._cluster.describe(topic) for topic in topics if topic in self._cluster.topics()
        ]

    async def set_topic_settings(self, topic: str, settings: Mapping[str, str]) -> None:
        """See `Log`."""
        self._cluster.set_settings(topic, settings)

    async def topic_acls(self) -> list[TopicAcl]:
        """See `Log`."""
        return [*self._cluster.acls]

    async def change_topic_acls(
        self, added: Sequence[TopicAcl], removed: Sequence[TopicAcl]
    ) -> None:
        """See `Log`."""
        self._cluster.acls |= {*added}
        self._cluster.acls -= {*removed}

    async def grow_topic(self, topic: str, partition_count: int) -> None:
        """See `Log`."""
        self._cluster.grow(topic, partition_count)

    @contextlib.asynccontextmanager
    async def consumer_groups(self) -> AsyncIterator["MemoryGroups"]:
        """See `Log`."""
        yield MemoryGroups(self._cluster)

    async def close(self) -> None:
        """See `Log`."""


class MemoryGroups:
    """See `ConsumerGroups`."""

    def __init__(self, cluster: MemoryCluster) -> None:
        self._cluster = cluster

    async def active(self) -> dict[str, bool]:
        """See `ConsumerGroups`."""
        known, busy = self._cluster.group_offsets, self._cluster.groups_with_members
        return {group: group in busy for group in known.keys() | busy}

    async def offsets(self, group: str) -> GroupOffsets:
        """See `ConsumerGroups`."""
        return dict(self._cluster.group_offsets.get(group, {}))

    async def commit(self, group: str, offsets: GroupOffsets) -> bool:
        """See `ConsumerGroups`."""
        if group in self._cluster.groups_with_members:
            return False
        self._cluster.group_offsets.setdefault(group, {}).update(offsets)
        return True


class MemoryWriter:
    """See `FencedWriter`; as with Kafka, a marker takes the offset behind each append.

    Args:
        log: Where it writes; a log that waits or fails makes its writers wait or fail.
        cluster: The log's cluster.
        name: What at most one writer is called.
    """

    def __init__(self, log: MemoryLog, cluster: MemoryCluster, name: str) -> None:
        self._log = log
        self._cluster = cluster
        self._name = name
        self._epochs = {name: cluster.fence(name)}  # and of what it claims
        self._failure: LogError | None = None

    async def append(self, topic: str, partition: int, records: Sequence[NewRecord]) -> list[int]:
        """See `FencedWriter`."""
        if not records:
            return []
        self._raise_failure()
        try:
            offsets = await self._append(topic, partition, records)
        except RecordTooLargeError:
            raise
        except LogError as error:
            self._failure = error
            raise
        self._cluster.append(topic, partition, NewRecord(None, None), is_aborted=True)
        return offsets

    async def append_all(self, appends: Sequence[Append]) -> list[list[int]]:
        """See `FencedWriter`."""
        self._raise_failure()
        self._check()
        contents = [
            [*one.records, *(_new(r) for batch in one.batches for r in read_records(batch))]
            for one in appends
        ]
        for one, records in zip(appends, contents, strict=True):
            await self.check_partition(one.topic, one.partition)
            for record in records:
                self._cluster.check_size(one.topic, record)
        found = []
        for one, records in zip(appends, contents, strict=True):
            offsets = [self._cluster.append(one.topic, one.partition, r) for r in records]
            self._cluster.append(one.topic, one.partition, NewRecord(None, None), is_aborted=True)
            starts = accumulate((read_header(b).record_count for b in one.batches), initial=0)
            found.append(offsets if one.records else [offsets[at] for at in [*starts][:-1]])
        self._cluster.appended.set()
        return found

    async def check_partition(self, topic: str, partition: int, wanted_bytes: int = 0) -> int:
        """See `AtomicWriter`."""
        del wanted_bytes  # the limit is always the present one
        if not self._cluster.has(topic, partition):
            raise UnknownPartitionError(f"there is no {topic}/{partition}")
        return self._cluster.size_limit(topic)

    async def claim(self, topic: str, partition: int, key: bytes) -> int:
        """See `AtomicWriter`."""
        name = f"the writer of {key!r} in {topic}/{partition}"
        self._epochs[name] = self._cluster.fence(name)
        ((offset,),) = await self.append_all([Append(topic, partition, [NewRecord(key, b"")])])
        return offset

    async def close(self) -> None:
        """See `FencedWriter`."""
        self._failure = self._failure or LogUnavailableError(f"{self._name} is closed")

    async def _append(self, topic: str, partition: int, records: Sequence[NewRecord]) -> list[int]:
        self._check()
        return await self._log.append(topic, partition, records)

    def _check(self) -> None:
        for name, epoch in self._epochs.items():
            self._cluster.check_epoch(name, epoch)

    def _raise_failure(self) -> None:
        if self._failure is not None:
            raise type(self._failure)(f"{self._name} failed before: {self._failure}")


class MemoryBatchReader:
    """See `BatchReader`; a result holds all that is new in a partition."""

    def __init__(self, cluster: MemoryCluster) -> None:
        self._cluster = cluster
        self._positions: dict[tuple[str, int], int] = {}
        self._paused: set[tuple[str, int]] = set()
        self._changed = asyncio.Event()

    def follow(self, topic: str, partition: int, offset: int) -> None:
        """See `BatchReader`."""
        self._paused.discard((topic, partition))
        self._positions[topic, partition] = offset
        self._changed.set()

    def unfollow(self, topic: str, partition: int) -> None:
        """See `BatchReader`."""
        self._positions.pop((topic, partition), None)

    def pause(self, topic: str, partition: int) -> None:
        """See `BatchReader`."""
        self._paused.add((topic, partition))

    def resume(self, topic: str, partition: int) -> None:
        """See `BatchReader`."""
        self._paused.discard((topic, partition))
        self._changed.set()

    async def read(self) -> list[FetchedBatches]:
        """See `BatchReader`."""
        while True:
            self._cluster.appended.clear()
            self._changed.clear()
            found = [one for one in map(self._read, list(self._positions)) if one is not None]
            if found:
                return found
            events = (self._cluster.appended, self._changed)
            waiting = [asyncio.ensure_future(event.wait()) for event in events]
            try:
                await asyncio.wait(waiting, return_when=asyncio.FIRST_COMPLETED)
            finally:
                for one in waiting:
                    one.cancel()

    def _read(self, place: tuple[str, int]) -> FetchedBatches | None:
        at = self._positions[place]
        if place in self._paused:
            return None
        try:
            end = self._cluster.offsets(place[0])[place[1]][1]
            records = self._cluster.read(*place, at, max(at, end)).records
        except LogError as error:
            del self._positions[place]
            return FetchedBatches(*place, at, at, at, [], error)
        self._positions[place] = end
        runs = groupby(enumerate(records), lambda item: item[1].offset - item[0])  # no gaps within
        batches = [
            rebuilt(found, found[-1].offset + 1)
            for found in ([record for _, record in run] for _, run in runs)
        ]
        return FetchedBatches(*place, at, end, end, batches) if at < end else None

    async def close(self) -> None:
        """See `BatchReader`."""


def _new(record: LogRecord) -> NewRecord:
    return NewRecord(record.key, record.value, record.headers, record.record_time_ms)


def cut_range(full: RecordRange, bytes_max: int) -> RecordRange:
    """Return the first part of a range: about `bytes_max` bytes, at least one record."""
    size_bytes = 0
    for index, record in enumerate(full.records):
        size_bytes += record.size_bytes
        if size_bytes > bytes_max and index > 0:
            return RecordRange(
                full.partition, full.from_offset, record.offset, full.records[:index]
            )
    return full


def group_ranges(ranges: Iterable[RecordRange], bytes_max: int) -> Iterator[list[RecordRange]]:
    """Group ranges into lists of about `bytes_max` bytes, cutting large ones, dropping empty ones.

    At most one record of a list reaches over the edge.
    """
    group: list[RecordRange] = []
    room = bytes_max
    for rest in ranges:
        while rest.from_offset < rest.to_offset:
            part = cut_range(rest, room)
            group.append(part)
            room -= sum(record.size_bytes for record in part.records)
            left = rest.records[len(part.records) :]
            rest = RecordRange(rest.partition, part.to_offset, rest.to_offset, left)  # noqa: PLW2901 - what is left of it
            if room <= 0 or left:
                yield group
                group, room = [], bytes_max
    if group:
        yield group
