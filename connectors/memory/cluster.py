"""The topics behind `MemoryLog`, and the faults that a test can give them."""

import itertools
from bisect import bisect_left, bisect_right
from collections.abc import (
    Callable,
    Iterable,
    Mapping,
)
from dataclasses import replace
from operator import attrgetter
from typing import Final

from connectors.acls import Acl
from connectors.errors import (
    LogDivergedError,
    RecordRefusedError,
    TopicIdChangedError,
    for_partition,
)
from connectors.log import (
    KEPT_AS_SHIPPED,
    EpochOffset,
    GroupOffsets,
    LogRecord,
    NewRecord,
    PartitionOffsets,
    RecordRange,
    SettingSource,
    TopicAcl,
    TopicDescription,
    TopicInfo,
    TopicPartition,
    TopicSpec,
    check_topic,
)
from connectors.memory.changes import ChangeEvent
from schemas.errors import (
    LogError,
    LogUnavailableError,
    NoLeaderError,
    OffsetOutOfRangeError,
    RecordTooLargeError,
    UnknownPartitionError,
    WriterFencedError,
)

RECORD_BYTES_MAX: Final = 1_048_576
_CLUSTER_NUMBERS: Final = itertools.count()
_OFFSET: Final = attrgetter("offset")
_DEFAULTS: Final = {"cleanup.policy": "delete", "message.timestamp.type": "CreateTime"}


class _Partition:
    """Records by offset; `start` is the first still held, `end` the next to be given."""

    def __init__(self) -> None:
        self.records: list[LogRecord] = []
        self.aborted: list[LogRecord] = []
        self.unreadable: list[int] = []  # offsets of markers, and of records written as aborted
        self.start = 0
        self.end = 0
        self.epoch_starts = [0]  # the first offset of each leader epoch
        self.corrupt: set[int] = set()


class MemoryCluster:
    """Topics of one cluster.

    Args:
        wall_ms: Gives the append time, Unix milliseconds.

    Attributes:
        leaderless: Partitions that can be neither read nor written for now.
        denied_topics: Topics that may not be created, described or altered.
        undeletable_topics: Topics whose records may not be deleted.
        refused_settings: Names of topic settings that the cluster does not accept.
        default_settings: The broker's defaults for topics.
        open_transactions: The first offset of an open transaction, by partition.
        batches_per_transaction: How many batches of a partition `append_some` has time for.
        has_transactions: Whether it opens fenced writers.
        opening_offsets: How many offsets a transaction takes before its records; Redpanda's take 1.
    """

    def __init__(self, wall_ms: Callable[[], int]) -> None:
        self.cluster_id = f"{next(_CLUSTER_NUMBERS):022}"
        self._wall_ms = wall_ms
        self.last_time_ms = -1  # of the record that was appended last
        self._specs: dict[str, TopicSpec] = {}
        self._topics: dict[str, list[_Partition]] = {}
        self._epochs: dict[str, int] = {}
        self._generations: dict[str, bytes] = {}
        self._ids: dict[str, int] = {}
        self._last_id = 0
        self.appended = ChangeEvent()
        self.group_offsets: dict[str, GroupOffsets] = {}
        self.group_metadata: dict[tuple[str, TopicPartition], str] = {}
        self.groups_with_members: set[str] = set()
        self.groups_with_pending_commit: set[str] = set()
        self.hidden_groups: set[str] = set()  # may not be described
        self.group_protocols: dict[str, str] = {}
        self.share_topics: dict[str, tuple[str, ...]] = {}  # by share group
        self.acls: set[TopicAcl] = set()
        self.other_acls: set[Acl] = set()  # of groups and transactional ids
        self.has_authorizer = False  # it is reported, but enforces nothing
        self.is_open: bool | None = False
        self.leaderless: set[TopicPartition] = set()
        self.denied_topics: set[str] = set()
        self.undeletable_topics: set[str] = set()
        self.refused_settings: set[str] = set()
        self.default_settings = {**_DEFAULTS, **KEPT_AS_SHIPPED}
        self.open_transactions: dict[TopicPartition, int] = {}
        self.batches_per_transaction: int | None = None
        self.has_transactions = True
        self.opening_offsets = 0

    def create(self, spec: TopicSpec) -> list[str]:
        """Create a topic, or check the one that is there and return warnings."""
        old = self._specs.setdefault(spec.name, spec)
        if spec.name not in self._topics:
            self._make(spec.name, old.partition_count)
        settings = _DEFAULTS | dict(old.settings)
        return check_topic(spec, len(self._topics[spec.name]), old.replication_factor, settings)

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
        part.aborted = [r for r in part.aborted if r.offset < part.end]
        del part.unreadable[bisect_left(part.unreadable, part.end) :]
        part.epoch_starts = [*(min(start, part.end) for start in part.epoch_starts), part.end]
        self.appended.set()  # as on Kafka, a waiting fetch learns of it

    def corrupt(self, topic: str, partition: int, offset: int) -> None:
        """Damage one record, as a failing disk does."""
        self._partition(topic, partition).corrupt.add(offset)

    def first_corrupt(self, tp: TopicPartition, offsets: range) -> int | None:
        """Return the first of these offsets whose record is damaged."""
        return min((at for at in self._partition(*tp).corrupt if at in offsets), default=None)

    def epoch_at(self, tp: TopicPartition, offset: int) -> int:
        """Return the leader epoch in which an offset was written."""
        return bisect_right(self._partition(*tp).epoch_starts, offset) - 1

    def bounds(self, tp: TopicPartition) -> PartitionOffsets:
        """Return a partition's offsets; raises `UnknownPartitionError` and `NoLeaderError`."""
        part = self._partition(*tp)
        if tp in self.leaderless:
            raise for_partition(NoLeaderError(f"no broker leads {tp[0]}/{tp[1]}"), tp)
        stable = self.open_transactions.get(tp, part.end)
        return PartitionOffsets(part.start, stable, part.end, len(part.epoch_starts) - 1)

    def check_position(self, tp: TopicPartition, position: EpochOffset) -> None:
        """Raise `LogDivergedError` if records before a position were lost."""
        later_starts = self._partition(*tp).epoch_starts[position.leader_epoch + 1 :]
        epoch_end = min([*later_starts, self.bounds(tp).high_watermark])
        if epoch_end < position.offset:
            raise LogDivergedError(*tp, position.offset, epoch_end)

    def check_topic_id(self, topic: str, expected_id: str) -> None:
        """Raise `TopicIdChangedError` if an id is expected and the topic has another."""
        if expected_id not in ("", self.topic_id(topic)):
            raise TopicIdChangedError(topic, expected_id, self.topic_id(topic))

    def check_unchanged(
        self, tp: TopicPartition, topic_id: str, position: EpochOffset | None
    ) -> None:
        """Raise if a partition was recreated, or has lost records before a position."""
        try:
            self.check_topic_id(tp[0], topic_id)
        except LogError as error:
            raise for_partition(error, tp) from None
        if position is not None:
            self.check_position(tp, position)

    def inspect(self, topic: str) -> TopicDescription:
        """Describe a topic with the defaults that apply to it."""
        spec = self._specs[topic]
        limit = {"max.message.bytes": str(self.size_limit(topic))}
        settings = {**self.default_settings, **limit, **spec.settings}
        sources = dict.fromkeys(spec.settings, SettingSource.TOPIC)
        leaderless = tuple(sorted(number for name, number in self.leaderless if name == topic))
        return TopicDescription(
            self.describe(topic), settings, spec.replication_factor, (), sources, leaderless
        )

    def refusal(self, tp: TopicPartition, record: LogRecord) -> RecordRefusedError | None:
        """Return why a partition does not accept a record."""
        if record.size_bytes > (limit := self.size_limit(tp[0])):
            cause = f"it has {record.size_bytes:,} bytes, and max.message.bytes allows {limit:,}"
            return RecordRefusedError(*tp, record.offset, cause, is_too_large=True)
        if (
            record.key is None
            and "compact" in self.inspect(tp[0]).effective_settings["cleanup.policy"]
        ):
            return RecordRefusedError(
                *tp, record.offset, "INVALID_RECORD: a compacted topic needs a key"
            )
        return None

    def topic_id(self, topic: str) -> str:
        """Return what tells a topic from others of its name."""
        self._partitions(topic)
        return f"{self._ids[topic]:032x}"

    def topics(self) -> list[str]:
        """Return the names of all topics."""
        return sorted(self._topics)

    def describe(self, topic: str) -> TopicInfo:
        """Say what a topic is."""
        unusual = {k: v for k, v in self.default_settings.items() if v != KEPT_AS_SHIPPED.get(k, v)}
        settings = {**unusual, **self._specs[topic].settings}
        return TopicInfo(topic, self.topic_id(topic), len(self._topics[topic]), settings)

    def set_settings(self, topic: str, settings: Mapping[str, str]) -> None:
        """Let a topic have other settings."""
        self._specs[topic] = replace(self._specs[topic], settings=dict(settings))

    def grow(self, topic: str, partition_count: int) -> None:
        """Give a topic more partitions."""
        parts = self._topics[topic]
        parts += [_Partition() for _ in range(partition_count - len(parts))]

    def fence(self, writer: str, generation: bytes = b"") -> int:
        """Let a new writer of this name in, and all older ones out; returns its epoch.

        Consecutive writers of one generation share an epoch.
        """
        if generation and generation == self._generations.get(writer):
            return self._epochs[writer]
        self._generations[writer] = generation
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
        self.last_time_ms = time_ms
        if not is_aborted:
            part.records.append(
                LogRecord(part.end, time_ms, record.key, record.value, record.headers)
            )
        else:
            part.unreadable.append(part.end)
        part.end += 1
        return part.end - 1

    def begin_transaction(self, tp: TopicPartition) -> None:
        """Take the offsets that stand before a transaction's first record in a partition."""
        for _ in range(self.opening_offsets):
            self.append(*tp, NewRecord(None, None), is_aborted=True)

    def abort(self, tp: TopicPartition, from_offset: int, to_offset: int | None = None) -> None:
        """Hide the records that a transaction has appended; without `to_offset`, up to the end."""
        part = self._partition(*tp)
        first = bisect_left(part.records, from_offset, key=_OFFSET)
        last = bisect_left(part.records, part.end if to_offset is None else to_offset, key=_OFFSET)
        part.aborted += part.records[first:last]
        del part.records[first:last]

    def compact(self, tp: TopicPartition) -> None:
        """Keep only each key's last committed record, up to the last stable offset."""
        part = self._partition(*tp)
        stable = self.open_transactions.get(tp, part.end)
        newest = {r.key: r.offset for r in part.records if r.offset < stable}
        part.records = [r for r in part.records if r.offset >= newest.get(r.key, 0)]
        part.aborted = [r for r in part.aborted if r.offset >= stable]

    def stored_until(self, tp: TopicPartition, offset: int) -> int:
        """See `Log.stored_until`."""
        stored = {record.offset for record in self.read_uncommitted(tp)}
        stored.update(self._partition(*tp).unreadable)
        return next(each for each in itertools.count(offset) if each not in stored)

    def read_uncommitted(self, tp: TopicPartition) -> list[LogRecord]:
        """Return a partition's records, with those that `abort` has hidden."""
        part = self._partition(*tp)
        aborted = (record for record in part.aborted if record.offset >= part.start)
        return sorted([*part.records, *aborted], key=_OFFSET)

    def keys_from(self, tp: TopicPartition, offset: int) -> set[bytes]:
        """Return the keys of the records from an offset on."""
        records = self._partition(*tp).records
        later = records[bisect_left(records, offset, key=_OFFSET) :]
        return {record.key for record in later if record.key is not None}

    def read(self, topic: str, partition: int, from_offset: int, to_offset: int) -> RecordRange:
        """Read what stands in [from_offset, to_offset)."""
        part = self._partition(topic, partition)
        if not part.start <= from_offset <= to_offset <= part.end:
            raise OffsetOutOfRangeError(
                f"{topic}/{partition}: [{from_offset}, {to_offset}) is not within "
                f"[{part.start}, {part.end})"
            )
        first = bisect_left(part.records, from_offset, key=_OFFSET)
        last = bisect_left(part.records, to_offset, first, key=_OFFSET)
        return RecordRange(partition, from_offset, to_offset, part.records[first:last])

    def truncate(self, topic: str, partition: int, before_offset: int) -> None:
        """Drop what retention would drop."""
        part = self._partition(topic, partition)
        part.start = max(part.start, min(before_offset, part.end))
        part.records = [r for r in part.records if r.offset >= part.start]

    def offsets(self, topic: str) -> list[tuple[int, int]]:
        """Return (start, end) of each partition."""
        return [(part.start, part.end) for part in self._partitions(topic)]

    def versions(self, partitions: Iterable[TopicPartition]) -> list[object]:
        """Return what differs whenever a reader at the end of these partitions has news."""
        versions: list[object] = [*self.leaderless]
        for tp in partitions:
            parts = self._topics.get(tp[0], ())
            if tp[1] < len(parts):
                part = parts[tp[1]]
                versions += (part, part.end, part.epoch_starts, self.open_transactions.get(tp))
        return versions

    def has(self, topic: str, partition: int) -> bool:
        """Tell whether a partition is there."""
        return 0 <= partition < len(self._topics.get(topic, ()))

    def _partitions(self, topic: str) -> list[_Partition]:
        if topic not in self._topics:
            raise LogUnavailableError(f"there is no topic {topic}")
        return self._topics[topic]

    def _partition(self, topic: str, partition: int) -> _Partition:
        if not self.has(topic, partition):
            raise UnknownPartitionError(f"there is no {topic}/{partition}")
        return self._topics[topic][partition]
