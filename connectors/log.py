"""The promise of a partitioned, durable log: what DWCP asks of Kafka, and no more.

Two implementations keep it, under one contract suite (`tests/system/contracts/test_log.py` and
`test_writer.py`): `connectors.kafka.log.KafkaLog` and, for simulations only,
`connectors.memory.MemoryLog`.
"""

from collections.abc import AsyncGenerator, Callable, Collection, Iterable, Mapping, Sequence
from contextlib import AbstractAsyncContextManager
from dataclasses import dataclass, field
from enum import StrEnum, auto
from typing import Final, NamedTuple, Protocol

from connectors.acls import Acl, Authorizer
from connectors.errors import RecordRefusedError, UndecidedTransactionError
from schemas.errors import DwcpError, LogError, TopicMismatchError

_MUST_MATCH: Final = ("cleanup.policy", "message.timestamp.type")

Headers = tuple[tuple[str, bytes], ...]
TopicPartition = tuple[str, int]


class NewRecord(NamedTuple):
    """A record to append; `record_time_ms` is kept unless the topic stamps its own."""

    key: bytes | None
    value: bytes | None
    headers: Headers = ()
    record_time_ms: int | None = None

    @property
    def size_bytes(self) -> int:
        """Size of key, value and headers, without Kafka's framing."""
        return _size_bytes(self.key, self.value, self.headers)


class LogRecord(NamedTuple):
    """A record as it stands in one partition."""

    offset: int
    record_time_ms: int
    key: bytes | None
    value: bytes | None
    headers: Headers

    @property
    def size_bytes(self) -> int:
        """Size of key, value and headers, without Kafka's framing."""
        return _size_bytes(self.key, self.value, self.headers)


class Appended(list[int]):
    """The offset of each appended record.

    Attributes:
        time_ms: When the last one was appended; with `LogAppendTime` by the broker's clock.
    """

    def __init__(self, offsets: Iterable[int] = (), time_ms: int = -1) -> None:
        super().__init__(offsets)
        self.time_ms = time_ms


def claim_record(key: bytes, generation: bytes) -> NewRecord:
    """Return what `AtomicWriter.claim` writes."""
    # With a value: compaction would remove a tombstone before an idle writer has seen it.
    return NewRecord(key, b"", (("dwcp.generation", generation),) if generation else ())


def plain_headers(headers: Iterable[tuple[str, bytes | None]] | None) -> Headers:
    """Return headers as a client gave them; null values, which others may write, read as empty."""
    return tuple([(name, value or b"") for name, value in headers]) if headers else ()


def _size_bytes(key: bytes | None, value: bytes | None, headers: Headers) -> int:
    size = len(key or b"") + len(value or b"")
    for name, content in headers:
        size += len(name) + len(content)
    return size


class RecordRange(NamedTuple):
    """Committed records of one partition: all that stands in [from_offset, to_offset).

    Offsets inside the range may have no record (transaction markers, aborted transactions,
    compaction), so the range is claimed, never counted.
    """

    partition: int
    from_offset: int
    to_offset: int
    records: list[LogRecord]


class FetchedBatches(NamedTuple):
    """Whole record batches of one partition: all that is committed in [from_offset, to_offset).

    Attributes:
        end_offset: The last stable offset when they were read.
        batches: As `connectors.batches.record_batch` reads them; ready to be appended elsewhere.
        error: Why the partition is not followed any more, if so.
        high_watermark: Beyond `end_offset` while a transaction is open.
        leader_epoch: Of the entry before `to_offset`; `BatchReader.follow` takes the two together.
    """

    topic: str
    partition: int
    from_offset: int
    to_offset: int
    end_offset: int
    batches: list[bytes]
    error: LogError | None = None
    high_watermark: int | None = None
    leader_epoch: int | None = None


class ReadStatus(NamedTuple):
    """What the leader last said about a followed partition; None where it has not answered yet.

    Attributes:
        answered_s: When it said so, by the event loop's clock.
        error: Why the partition cannot be read now; the reader keeps trying.
    """

    high_watermark: int | None = None
    last_stable_offset: int | None = None
    answered_s: float | None = None
    error: LogError | None = None


class EpochOffset(NamedTuple):
    """An offset, and the leader epoch of the entry before it.

    After an unclean leader election the same offset may follow other records. The epoch tells.
    """

    offset: int
    leader_epoch: int


class PartitionOffsets(NamedTuple):
    """The bounds of a partition, and the epoch of the leader that reported them."""

    start_offset: int
    last_stable_offset: int
    high_watermark: int
    leader_epoch: int


def is_held_back(bounds: PartitionOffsets | LogError) -> bool:
    """Tell whether a result of `Log.partition_offsets` shows an open transaction."""
    return not isinstance(bounds, LogError) and bounds.last_stable_offset < bounds.high_watermark


class TransactionalProducer(NamedTuple):
    """Who wrote a transaction. Kafka names only the transactional ids that we may describe."""

    producer_id: int
    transactional_id: str | None = None
    timeout_ms: int | None = None


class Outcome(StrEnum):
    """How a transaction ended."""

    COMMIT = auto()
    ABORT = auto()
    UNKNOWN = auto()


class OpenTransaction(NamedTuple):
    """A producer's records in one partition that no marker follows."""

    tp: TopicPartition
    producer_id: int
    epoch: int
    first_offset: int


class Undecided(NamedTuple):
    """A transaction whose marker Kafka has lost, and whose outcome nothing proves."""

    transactional_id: str
    transaction: OpenTransaction

    def error(self) -> UndecidedTransactionError:
        """Return the error that stops its partition."""
        tp, _, _, first_offset = self.transaction
        return UndecidedTransactionError(*tp, first_offset, self.transactional_id)


class StoredTransaction(NamedTuple):
    """A producer's records from some batch up to its next marker; without one, `UNKNOWN`."""

    producer_id: int
    records: Sequence[LogRecord]
    outcome: Outcome


class Append(NamedTuple):
    """One part of an atomic append: records, or whole batches.

    Attributes:
        topic_id: If given, the append fails rather than write to another topic of this name.
        is_transactional: See `AtomicWriter.append_some`; the other methods do not look at it.
        expected_end: Likewise, the offset from which the partition should have no record yet.
    """

    topic: str
    partition: int
    records: Sequence[NewRecord] = ()
    batches: Sequence[bytes] = ()
    topic_id: str = ""
    is_transactional: bool = True
    expected_end: int | None = None


class Written(NamedTuple):
    """How far `AtomicWriter.append_some` got with one append.

    Attributes:
        batches: Those that were written, with their source offsets; some may have been split.
        offsets: Where the first record of each stands in the target.
        rest: Those that were not written.
        end: The target's offset after the last record written, if there is one.
        refused: Set if the target refuses the first record of `rest`.
        is_overtaken: Another record, committed or not, stands between `Append.expected_end` and
            the last batch. Offsets alone do not tell, because a transaction may take any number.
    """

    batches: list[bytes]
    offsets: list[int]
    rest: list[bytes]
    end: EpochOffset | None = None
    refused: RecordRefusedError | None = None
    is_overtaken: bool = False

    @property
    def resume_offset(self) -> int | None:
        """The source offset of the first record that was not written, if there is one."""
        return int.from_bytes(self.rest[0][:8]) if self.rest else None  # a batch begins with it


Checkpoint = Callable[[list[Written]], Sequence[Sequence[NewRecord]]]
"""Returns the records that say how far a transaction got; they are committed with it."""


@dataclass(frozen=True, slots=True)
class TopicSpec:
    """A topic as DWCP needs it.

    Attributes:
        name: Topic name.
        partition_count: Number of partitions, above 0; checked on an existing topic.
        replication_factor: Copies wanted; an existing topic may have more, fewer is a warning.
        settings: Kafka topic settings; on an existing topic a difference is a warning, except
            for `cleanup.policy` and `message.timestamp.type`, which must match.
        dispensable: Settings of retention that it is created without if a cluster refuses them,
            each with what that costs.
    """

    name: str
    partition_count: int
    replication_factor: int = 1
    settings: Mapping[str, str] = field(default_factory=dict)
    dispensable: Mapping[str, str] = field(default_factory=dict)


MANAGED_BYTES_MAX: Final = 8 << 20  # the bound of `max.message.bytes` in several managed clusters
KEPT_AS_SHIPPED: Final[Mapping[str, str]] = {
    "cleanup.policy": "delete",
    "retention.ms": "604800000",
    "retention.bytes": "-1",
}


class TopicInfo(NamedTuple):
    """A topic as it is.

    Attributes:
        topic_id: What tells it from others of its name, before and after it.
        settings: Those that were set for it, and what it keeps for how long if that is not
            `KEPT_AS_SHIPPED`, whoever decided it.
    """

    name: str
    topic_id: str
    partition_count: int
    settings: Mapping[str, str]


class SettingSource(StrEnum):
    """Where the value of a topic's setting comes from."""

    TOPIC = "topic"
    DYNAMIC_BROKER = "dynamic-broker"
    STATIC_BROKER = "static-broker"
    DEFAULT = "default"


class TopicDescription(NamedTuple):
    """A topic with all settings that apply to it, including the broker's defaults.

    Attributes:
        setting_sources: Of each setting that does not have Kafka's default.
    """

    info: TopicInfo
    effective_settings: Mapping[str, str]
    replication_factor: int
    under_replicated: tuple[int, ...] = ()  # partitions
    setting_sources: Mapping[str, SettingSource] = {}
    leaderless: tuple[int, ...] = ()  # partitions; Kafka says so, whichever brokers we can reach

    @property
    def own_settings(self) -> dict[str, str]:
        """Those that were set on the topic itself."""
        return {
            name: self.effective_settings[name]
            for name, source in self.setting_sources.items()
            if source is SettingSource.TOPIC
        }


BrokerDefaults = Mapping[str, tuple[str, SettingSource]]
"""The value that a topic gets for each setting unless it has its own, and where that was set."""


def broker_defaults(descriptions: Iterable[TopicDescription | LogError]) -> BrokerDefaults:
    """Learn a cluster's defaults from its topics; asking a broker needs a right on the cluster."""
    defaults: dict[str, tuple[str, SettingSource]] = {}
    for description in descriptions:
        if isinstance(description, TopicDescription):
            for name in description.effective_settings.keys() - defaults.keys():
                source = description.setting_sources.get(name, SettingSource.DEFAULT)
                if source is not SettingSource.TOPIC:
                    defaults[name] = (description.effective_settings[name], source)
    return dict(sorted(defaults.items()))


RefusedSettings = dict[str, str]
"""Kafka's reason for each topic setting that it did not accept, by the setting's name."""


class TopicAcl(NamedTuple):
    """Who may do something with topics, or may not.

    Attributes:
        topic: A topic's name, or `*` for all.
        is_prefix: Whether it is only what names begin with.
        principal: `User:` and a name, or `User:*`.
        host: Where from; `*`: from anywhere.
        operation: As in Kafka, such as ALL, READ or DESCRIBE_CONFIGS.
        is_allowed: Whether it is allowed, not denied.
    """

    topic: str
    is_prefix: bool
    principal: str
    host: str
    operation: str
    is_allowed: bool = True


def check_topic(
    spec: TopicSpec, partition_count: int, copies: int, settings: Mapping[str, str]
) -> list[str]:
    """Compare a topic as it is with what is asked for, and return warnings.

    Raises:
        TopicMismatchError: It has other partitions, clean-up or timestamp type.
    """
    if partition_count != spec.partition_count:
        raise TopicMismatchError(
            f"{spec.name} has {partition_count} partitions, {spec.partition_count} are "
            "configured: set state.partition_count (consensus.groups for dwcp.log) to what is there"
        )
    warnings = []
    if copies < spec.replication_factor:
        warnings.append(
            f"{spec.name} has {copies} copies, {spec.replication_factor} are configured"
        )
    for name, wanted in spec.settings.items():
        found = settings.get(name)
        if found == wanted or (found is None and name not in _MUST_MATCH):  # older Kafkas know less
            continue
        if name in _MUST_MATCH:
            raise TopicMismatchError(
                f"{spec.name} has {name} = {found}, DWCP needs {wanted}: alter the topic"
            )
        warnings.append(f"{spec.name} has {name} = {found}, configured is {wanted}")
    return warnings


class FencedWriter(Protocol):
    """One owner at a time, whole appends, each exactly once: what `Log.open_writer` returns.

    When it is open, every append of its predecessors is decided: a committed reader sees all of
    it or nothing of it, and never more. So who opens a writer and then reads a partition's
    committed end knows what stands there, until a successor fences it.
    """

    async def append(
        self, topic: str, partition: int, records: Sequence[NewRecord], *, topic_id: str = ""
    ) -> list[int]:
        """Append in order; committed readers see all records of one call, or none.

        Calls that come while others are being committed are committed together. A writer that
        failed with anything but `RecordTooLargeError` stays failed: close it and open another.

        With a `topic_id` it fails rather than commit to another topic of this name, or to a
        partition that has lost its earlier appends.

        Returns:
            The offset of each record; offsets between two appends may be left out.

        Raises:
            RecordTooLargeError: One is over the topic's limit; nothing of this call was written,
                and the writer goes on.
            WriterFencedError: Another one of this name was opened, or the broker gave us up;
                what was under way is decided when the next writer of this name is open.
            OutcomeUnknownError: The answer never came; likewise.
            LogUnavailableError: Nothing of it was or will be written.
        """
        ...

    async def close(self) -> None:
        """Finish what is under way, for a moment, and release all connections; idempotent."""
        ...


class AtomicWriter(FencedWriter, Protocol):
    """A fenced writer that can append to several partitions at once."""

    async def append_all(self, appends: Sequence[Append]) -> list[list[int]]:
        """Append to several partitions; committed readers see all of it, or none.

        Returns:
            The offset of each record, by append; of batches, that of each one's first record.

        Raises:
            UnknownPartitionError: Nothing of this call was written, and the writer goes on.
            LogError: As `append`.
        """
        ...

    async def append_some(
        self,
        appends: Sequence[Append],
        checkpoint_tps: Sequence[TopicPartition],
        checkpoint: Checkpoint,
    ) -> list[Written]:
        """Commit as many batches as one transaction has time for, together with a checkpoint.

        Each partition advances by at least one record, or stops before a record that it refuses.
        Only when a quota first strikes may some get nothing, until the next call. Neither a
        refusal nor running out of time aborts the transaction.

        Appends that are not `is_transactional` are written first, outside the transaction. No
        marker follows them, and they stay if it fails. The checkpoint is sent only after they are
        acknowledged. A claim that has fenced the writer by then keeps them from being written.

        Args:
            appends: Batches only, and at most one append for each partition.
            checkpoint_tps: Where the checkpoint's records go.
            checkpoint: Called once, after the batches are written and before the commit. Returns
                the records for each of `checkpoint_tps`.

        Raises:
            TopicIdChangedError: A topic is not the one that its append names.
            LogDivergedError: A partition has lost what this writer wrote to it before.
            LogUnavailableError: Also for the refusal of a retried request, whose first attempt
                may have been written. The next writer gets it as a result.
            LogError: As `append_all`.
        """
        ...

    async def check_partition(self, topic: str, partition: int, wanted_bytes: int = 0) -> int:
        """Check that a partition takes writes: else a transaction with it cannot even be aborted.

        Returns:
            The size of the largest batch that it takes; asked anew if below `wanted_bytes`.

        Raises:
            UnknownPartitionError, NoLeaderError, NotEnoughReplicasError: The writer goes on.
        """
        ...

    def slow_bytes_per_s(self) -> int | None:
        """Return the rate of its requests, if one has lately been under way for long."""
        ...

    def is_writable(self, topic: str, partition: int) -> bool:
        """Tell whether `check_partition` would pass without asking Kafka."""
        ...

    def can_share(self, topic: str, partition: int) -> bool:
        """Tell whether a `SharedWriter` may append to this partition in its place now."""
        ...

    async def claim(self, topic: str, partition: int, key: bytes, generation: bytes = b"") -> int:
        """Fence all writers that claimed this key in this partition before, whatever their names.

        A claim guards the transactions that write to its partition, and a writer may hold one in
        each of several. From now on it fails rather than wait for a partition that takes no writes.

        Writers that claim the same `generation`, if it is not empty, do not fence each other.

        Compaction may remove a claim. So a writer is also fenced when it appends a record whose key
        anyone else has written since its claim, unless that was aborted; and when records that it
        has not seen were deleted from the partition's start.

        Returns:
            The offset of the claim, a record with this key and an empty value. All that the others
            ever commit to this partition stands before it.
        """
        ...


class SharedWriter(Protocol):
    """Appends in the place of other writers of its log; see `connectors.shared_transactions`."""

    async def append_for(self, appends: Sequence[tuple[AtomicWriter, Append]]) -> list[list[int]]:
        """Commit an append for each owner, with all others that wait, and return the offsets.

        It commits only if none of their owners has been taken over.

        Raises:
            NotSharedError: Nothing is written, and the owners themselves may try.
            TransactionAbortedError: Likewise, and the shared writer stays failed.
            OutcomeUnknownError: The answer to the commit never came.
        """
        ...

    async def close(self) -> None:
        """See `FencedWriter`."""
        ...


class BatchReader(Protocol):
    """Follows partitions, and hands over their batches unopened."""

    def follow(
        self,
        topic: str,
        partition: int,
        offset: int,
        *,
        topic_id: str = "",
        leader_epoch: int | None = None,
    ) -> None:
        """Begin, or begin again, at an offset.

        Reading ends with `TopicIdChangedError` or `LogDivergedError` once the offset no longer
        follows the records that it did. Without `topic_id` and `leader_epoch`, that holds only
        for changes after the first fetch.
        """
        ...

    def status(self, topic: str, partition: int) -> ReadStatus:
        """Return the outcome of the last fetch, even an empty one; paused partitions get none."""
        ...

    def slow_bytes_per_s(self) -> int | None:
        """Return the rate at which records arrive, if the path has lately been the limit."""
        ...

    def gathering_s(self) -> float:
        """Return how long records gather between two fetches even if they are read at once."""
        ...

    def unfollow(self, topic: str, partition: int) -> None:
        """Stop, and forget what of it waits."""
        ...

    def pause(self, topic: str, partition: int) -> None:
        """Return nothing of a partition until `resume`; what is here of it is kept."""
        ...

    def resume(self, topic: str, partition: int) -> None:
        """Go on with a partition."""
        ...

    async def read(self) -> list[FetchedBatches]:
        """Wait for batches of partitions that are not paused, and return all that are here.

        An error of one partition comes as a result, and that partition is followed no more.
        """
        ...

    async def close(self) -> None:
        """Release all connections."""
        ...


class OffsetWatch(Protocol):
    """`Log.partition_offsets` for one caller that keeps asking about mostly idle partitions."""

    async def offsets(
        self, partitions: Collection[TopicPartition], written: Collection[TopicPartition]
    ) -> Mapping[TopicPartition, PartitionOffsets | LogError]:
        """Return their present bounds. Naming those `written` since the last call saves bytes."""
        ...

    async def close(self) -> None:
        """Free what the brokers keep for it; a later call begins anew."""
        ...


GroupOffsets = dict[tuple[str, int], int]
"""The next offset that a consumer group reads, by topic and partition."""


class GroupCommit(NamedTuple):
    """A committed offset, and the text that the consumer stored with it."""

    offset: int
    metadata: str = ""


class GroupCommits(NamedTuple):
    """What a group has committed, and whether an open transaction may still replace some of it."""

    commits: dict[TopicPartition, GroupCommit]
    is_pending: bool = False


class ListedGroup(NamedTuple):
    """A group of any type. `protocol` is Kafka's protocol type; empty if it only commits."""

    has_members: bool
    protocol: str = ""

    @property
    def is_share_group(self) -> bool:
        """Whether its progress is kept by the share coordinator, not as committed offsets."""
        return self.protocol == "share"


class ConsumerGroups(Protocol):
    """The consumer groups of a cluster."""

    async def listed(self) -> dict[str, ListedGroup]:
        """Return all groups. Without DESCRIBE on the cluster, only those that we may describe."""
        ...

    async def denied(self, groups: Collection[str]) -> set[str]:
        """Return those that we may not describe, whether they exist or not."""
        ...

    async def share_topics_of(
        self, groups: Collection[str]
    ) -> dict[str, tuple[str, ...] | LogError]:
        """Return the topics in which each of these share groups has progress."""
        ...

    async def active(self) -> dict[str, bool]:
        """Return all groups, and whether each has members."""
        ...

    async def offsets(self, group: str) -> GroupOffsets:
        """Return what a group has committed."""
        ...

    async def has_pending_commit(self, group: str) -> bool:
        """Tell whether an open transaction may still replace an offset of a group."""
        ...

    async def commits(self, group: str) -> dict[TopicPartition, GroupCommit]:
        """Return what a group has committed, with its metadata."""
        ...

    async def commits_of(self, groups: Collection[str]) -> dict[str, GroupCommits | LogError]:
        """Read many groups at once; an error of one does not fail the others."""
        ...

    async def commit(
        self,
        group: str,
        offsets: GroupOffsets,
        metadata: Mapping[TopicPartition, str] | None = None,
    ) -> bool:
        """Commit for a group without members; returns False, and does nothing, if it has some."""
        ...


class Log(Protocol):
    """A cluster's topics. All methods raise `LogError` or `TopicMismatchError`, nothing foreign.

    A topic or partition that is not there is `LogUnavailableError`: it may come.
    """

    async def create_topics(self, specs: Sequence[TopicSpec]) -> list[str]:
        """Create what is missing and check what is there.

        Returns:
            Warnings, one sentence each, about what is weaker than asked for.

        Raises:
            TopicMismatchError: A topic has other partitions, clean-up or timestamp type.
        """
        ...

    async def append(self, topic: str, partition: int, records: Sequence[NewRecord]) -> Appended:
        """Append in order and wait until all are durable (acks=all).

        Raises:
            RecordTooLargeError: One is over the topic's limit; none of *this call* is promised.
            OutcomeUnknownError: The answer never came; records may stand in the log, all or some.
            LogUnavailableError: Nothing was sent.
        """
        ...

    async def check_size(self, topic: str, record: NewRecord) -> None:
        """Raise `RecordTooLargeError` if `append` would."""
        ...

    async def open_writer(self, name: str, *spare_names: str) -> AtomicWriter:
        """Become the only writer of this name: what others of it wrote is decided, they are out.

        A name is blocked while a partition of its last transaction takes no writes. Then the next
        spare name is taken. That fences nobody of the other names: `AtomicWriter.claim` does.

        Without spare names, it gets past a transaction that the broker has ended in all partitions
        but never completes. Its transactional id then only begins with `name`.

        Raises:
            LogUnavailableError: No broker answered.
            NoTransactionsError: The cluster has none.
        """
        ...

    async def open_writer_of(
        self, name: str, partitions: Collection[TopicPartition]
    ) -> AtomicWriter:
        """As `open_writer`, for a name that writes to these partitions only.

        A marker that the broker loses there is written again, also one of the name's last owner.
        """
        ...

    async def open_shared_writer(
        self, name: str, partitions: Collection[TopicPartition], takeover_id: str = ""
    ) -> SharedWriter:
        """As `open_writer_of`, but it restores no marker while it writes nothing.

        The next `announce_takeover` of `takeover_id` fences it.
        """
        ...

    async def announce_takeover(
        self, takeover_id: str, shared_ids: Sequence[str]
    ) -> Mapping[str, Collection[TopicPartition]]:
        """Fence shared writers; return the partitions of the transactions that they have begun."""
        ...

    async def open_unfenced_writer(self, name: str) -> AtomicWriter:
        """Open a writer that makes no request about transactions; `name` is for its errors.

        Its appends are idempotent and in order, but not atomic, and it fences nobody by its name.
        It looks for others' claims before and after it writes. So it stops when it is fenced, but
        the append that it has begun by then is written. After any error, some of it may be.
        """
        ...

    async def open_batches(self, *, is_joining: bool = True) -> BatchReader:
        """Open a reader of whole batches; if `is_joining`, it may make one of small ones.

        Raises:
            LogUnavailableError: No broker answered.
        """
        ...

    async def read(
        self, topic: str, partition: int, from_offset: int, to_offset: int
    ) -> RecordRange:
        """Read all committed records of [from_offset, to_offset); bounded by the caller.

        Raises:
            OffsetOutOfRangeError: `from_offset` is no longer in the log, or `to_offset` not yet.
        """
        ...

    async def written_keys(
        self, topic: str, partition: int, from_offset: int, to_offset: int
    ) -> Mapping[bytes, int]:
        """Return the last offset of each key in [from_offset, to_offset), aborted or not."""
        ...

    async def stray_keys(
        self, tp: TopicPartition, offsets: range, header: str
    ) -> Mapping[bytes, int]:
        """Return the keys of aborted and foreign records, each with the last such offset.

        The topic's own producers use transactions, and give every record a header of this name.
        `offsets` ends at the last stable offset, or before.
        """
        ...

    async def written_record(self, tp: TopicPartition, offset: int) -> LogRecord | None:
        """Return the record at an offset below the high watermark, committed or not."""
        ...

    def tail(
        self,
        topic: str,
        positions: Mapping[int, int],
        *,
        bytes_max: int = 524_288,
        fetched_ends: dict[int, EpochOffset] | None = None,
    ) -> AsyncGenerator[list[RecordRange], None]:
        """Follow partitions from the given offsets for ever; close with `aclose()`.

        Ranges of one partition follow each other without a hole. Each item holds at least one
        range and about `bytes_max` bytes at most (one larger record still passes).

        `fetched_ends` is kept at or beyond the end of each partition's last range. A later reader
        can give those to `check_positions`.

        Raises:
            OffsetOutOfRangeError: A position is no longer in the log.
            LogDivergedError, TopicIdChangedError: What was read before is no longer in it.
            CorruptBatchError: After all records before the batch.
        """
        ...

    async def start_offsets(
        self, topic: str, partitions: Collection[int] | None = None
    ) -> dict[int, int]:
        """Return the first offset still held, by partition: of all, or of these."""
        ...

    async def end_offsets(
        self, topic: str, partitions: Collection[int] | None = None
    ) -> dict[int, int]:
        """Return the offset after the last committed record, by partition: of all, or of these."""
        ...

    async def high_watermarks(self, topic: str, partitions: Collection[int]) -> dict[int, int]:
        """As `end_offsets`, but with the records in and behind open transactions."""
        ...

    async def offsets_at(self, topic: str, times_ms: Mapping[int, int]) -> dict[int, int]:
        """Return the first offset that is not older than a time, by partition; else the end."""
        ...

    async def topic_ids(self, topics: Sequence[str]) -> dict[str, str]:
        """Return what tells each topic from others of its name, before and after it."""
        ...

    async def cluster_id(self) -> str:
        """Return the cluster's id. Clusters that were made from one image may share it."""
        ...

    async def list_topics(self) -> list[str]:
        """Return the names of all topics."""
        ...

    async def describe_topics(self, topics: Sequence[str]) -> list[TopicInfo]:
        """Say what topics are; one that is missing is left out."""
        ...

    async def inspect_topics(self, topics: Sequence[str]) -> dict[str, TopicDescription | LogError]:
        """Describe each topic, or say why that is not possible; a missing one is left out."""
        ...

    async def create_each(
        self, specs: Sequence[TopicSpec]
    ) -> dict[str, RefusedSettings | DwcpError]:
        """Create topics independently of each other, without the settings that Kafka refuses.

        A topic that exists is left as it is, and counts as created.
        """
        ...

    async def alter_topic_settings(
        self, topic: str, changes: Mapping[str, str | None]
    ) -> RefusedSettings:
        """Make the changes that Kafka accepts and keep other settings; None restores a default.

        A value that Kafka stores as another one counts as refused.
        """
        ...

    async def partition_offsets(
        self, partitions: Collection[TopicPartition]
    ) -> dict[TopicPartition, PartitionOffsets | LogError]:
        """Return the bounds of each partition, or why its leader does not report them."""
        ...

    def watch_offsets(self) -> OffsetWatch:
        """Return a new watch; it uses the log's connections."""
        ...

    async def stored_until(self, tp: TopicPartition, offset: int) -> int:
        """Return how far from an offset on compaction has removed nothing, as one fetch shows.

        Transaction markers and aborted records count as stored. The result is `offset` itself if
        that one may have been removed. Raises LogError.
        """
        ...

    async def check_positions(
        self, positions: Mapping[TopicPartition, EpochOffset], *, needs_commit: bool = True
    ) -> dict[TopicPartition, LogError]:
        """Check that no leader election has removed records before these positions.

        With `needs_commit`, each position follows a committed record, and losing its commit marker
        counts as a removal.

        Returns:
            `LogDivergedError` where one has, another error where that is unknown, and no entry
            for an intact partition.
        """
        ...

    async def transactional_producer(
        self, tp: TopicPartition, offset: int
    ) -> TransactionalProducer | None:
        """Return who wrote the record at an offset, committed or not; None if that is unknown."""
        ...

    async def end_hanging_transactions(
        self, ends: Mapping[TopicPartition, int | None], id_prefix: str
    ) -> dict[TopicPartition, int]:
        """Write the commit and abort markers that Kafka has lost in these partitions.

        That fences the writer of such a transaction, unless it is an open one of this log.

        Args:
            ends: Where the caller's committed records end, if it has stored that with them. It
                must not begin to write while one of its transactions is open before that.
            id_prefix: Transactions of other transactional ids are left alone.

        Returns:
            The first offsets of those that are still open: in progress, or of unknown outcome.
        """
        ...

    async def undecided_transactions(
        self, partitions: Collection[TopicPartition], id_prefix: str
    ) -> list[Undecided]:
        """Return the hanging transactions that `end_hanging_transactions` cannot end unaided."""
        ...

    async def decide_transactions(self, undecided: Collection[Undecided], outcome: Outcome) -> None:
        """End such transactions for good. The caller has a proof, or has saved their records."""
        ...

    async def read_transaction(self, tp: TopicPartition, offset: int) -> StoredTransaction | None:
        """Read from the batch at an offset to its marker, also behind an open transaction.

        Returns:
            None if no transactional batch stands there any more.
        """
        ...

    async def set_topic_settings(self, topic: str, settings: Mapping[str, str]) -> None:
        """Let a topic have these settings; all others are the cluster's defaults again."""
        ...

    async def topic_acls(self) -> list[TopicAcl]:
        """Return the ACLs of all topics; without an authorizer, nothing."""
        ...

    async def change_topic_acls(
        self, added: Sequence[TopicAcl], removed: Sequence[TopicAcl]
    ) -> None:
        """Add ACLs and remove others."""
        ...

    async def authorizer(self) -> Authorizer | None:
        """Return the ACLs of topics, groups and transactional ids; None without an authorizer."""
        ...

    async def change_acls(self, added: Sequence[Acl], removed: Sequence[Acl]) -> None:
        """Add ACLs, then remove others, on every broker. After an error, some may be done."""
        ...

    async def unwritable(self, topics: Collection[str]) -> set[str]:
        """Return the topics for which Kafka says that our login lacks WRITE."""
        ...

    async def delete_records(self, topic: str, partition: int, before_offset: int) -> None:
        """Move a partition's start offset forward; nothing happens if it is there or beyond.

        Raises:
            KafkaAccessError: We lack DELETE on the topic.
            OffsetOutOfRangeError: The offset is above the high watermark.
        """
        ...

    async def grow_topic(self, topic: str, partition_count: int) -> None:
        """Give a topic more partitions; nothing happens if it has as many."""
        ...

    def consumer_groups(self) -> AbstractAsyncContextManager[ConsumerGroups]:
        """Connect to the cluster's consumer groups, for a few questions."""
        ...

    async def close(self) -> None:
        """Release all connections; idempotent."""
        ...
