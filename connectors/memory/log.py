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
    Mapping,
    Sequence,
)
from dataclasses import dataclass, field, replace
from itertools import accumulate
from typing import cast

from connectors.acls import Acl, Authorizer, Resource
from connectors.batches.record_batch import read_header, read_records, split_at
from connectors.errors import (
    CorruptBatchError,
    NoTransactionsError,
    TransactionAbortedError,
    for_partition,
)
from connectors.log import (
    Append,
    Appended,
    AtomicWriter,
    Checkpoint,
    EpochOffset,
    GroupCommit,
    GroupCommits,
    GroupOffsets,
    ListedGroup,
    LogRecord,
    NewRecord,
    Outcome,
    PartitionOffsets,
    RecordRange,
    RefusedSettings,
    StoredTransaction,
    TopicAcl,
    TopicDescription,
    TopicInfo,
    TopicPartition,
    TopicSpec,
    TransactionalProducer,
    Undecided,
    Written,
    claim_record,
)
from connectors.memory.cluster import MemoryCluster
from connectors.memory.reader import POLL_S, MemoryBatchReader, MemoryOffsetWatch
from connectors.records import group_ranges
from schemas.access_errors import KafkaAccessError
from schemas.errors import (
    DwcpError,
    LogError,
    LogUnavailableError,
    OffsetOutOfRangeError,
    OutcomeUnknownError,
    RecordTooLargeError,
    WriterFencedError,
)


class MemoryLog:
    """The `Log` over a `MemoryCluster`."""

    def __init__(self, cluster: MemoryCluster) -> None:
        self._cluster = cluster

    async def create_topics(self, specs: Sequence[TopicSpec]) -> list[str]:
        """See `Log`."""
        return [warning for spec in specs for warning in self._cluster.create(spec)]

    async def append(self, topic: str, partition: int, records: Sequence[NewRecord]) -> Appended:
        """See `Log`."""
        for record in records:
            self._cluster.check_size(topic, record)
        offsets = [self._cluster.append(topic, partition, record) for record in records]
        self._cluster.appended.set()
        return Appended(offsets, self._cluster.last_time_ms)

    async def check_size(self, topic: str, record: NewRecord) -> None:
        """See `Log`."""
        self._cluster.check_size(topic, record)

    async def open_writer(self, name: str, *_spare_names: str) -> "MemoryWriter":
        """See `Log`; no name is ever blocked."""
        if not self._cluster.has_transactions:
            raise NoTransactionsError("it lacks InitProducerId")
        return MemoryWriter(self, self._cluster, name)

    async def open_writer_of(
        self, name: str, _partitions: Collection[TopicPartition]
    ) -> "MemoryWriter":
        """See `Log`."""
        return await self.open_writer(name)

    async def open_shared_writer(
        self, _name: str, _partitions: Collection[TopicPartition], _takeover_id: str = ""
    ) -> "MemorySharedWriter":
        """See `Log`."""
        return MemorySharedWriter()

    async def announce_takeover(
        self, _takeover_id: str, _shared_ids: Sequence[str]
    ) -> Mapping[str, Collection[TopicPartition]]:
        """See `Log`. Its shared writers append through the owners, which are fenced already."""
        return {}

    async def open_unfenced_writer(self, name: str) -> "MemoryWriter":
        """See `Log`."""
        return MemoryWriter(self, self._cluster, name, has_transactions=False)

    async def open_batches(self, *, is_joining: bool = True) -> "MemoryBatchReader":  # noqa: ARG002
        """See `Log`."""
        return MemoryBatchReader(self._cluster)

    async def read(
        self, topic: str, partition: int, from_offset: int, to_offset: int
    ) -> RecordRange:
        """See `Log`."""
        return self._cluster.read(topic, partition, from_offset, to_offset)

    async def written_keys(
        self, topic: str, partition: int, from_offset: int, to_offset: int
    ) -> Mapping[bytes, int]:
        """See `Log`."""
        records = self._cluster.read_uncommitted((topic, partition))
        offsets = range(from_offset, to_offset)
        return {r.key: r.offset for r in records if r.key is not None and r.offset in offsets}

    async def stray_keys(
        self, tp: TopicPartition, offsets: range, header: str
    ) -> Mapping[bytes, int]:
        """See `Log`. It does not know which records were written in transactions."""
        committed = self._cluster.read(*tp, offsets.start, offsets.stop).records
        ours = {record.offset for record in committed if header in dict(record.headers)}
        return {
            record.key: record.offset
            for record in self._cluster.read_uncommitted(tp)
            if record.key is not None and record.offset in offsets and record.offset not in ours
        }

    async def written_record(self, tp: TopicPartition, offset: int) -> LogRecord | None:
        """See `Log`."""
        return next((r for r in self._cluster.read_uncommitted(tp) if r.offset == offset), None)

    async def tail(
        self,
        topic: str,
        positions: Mapping[int, int],
        *,
        bytes_max: int = 524_288,
        fetched_ends: dict[int, EpochOffset] | None = None,
    ) -> AsyncGenerator[list[RecordRange], None]:
        """See `Log`."""
        at, topic_id = dict(positions), self._cluster.topic_id(topic)
        seen: dict[TopicPartition, EpochOffset] = {}
        fetched_ends = {} if fetched_ends is None else fetched_ends
        while True:
            leaderless = {p for name, p in self._cluster.leaderless if name == topic and p in at}
            for tp in sorted(seen.keys() - self._cluster.leaderless):
                self._cluster.check_unchanged(tp, topic_id, seen[tp])
            ends = dict(enumerate(end for _, end in self._cluster.offsets(topic)))
            ranges = []
            for partition, offset in at.items():
                if partition in leaderless:
                    continue
                at[partition] = ends.get(partition, offset)
                if (stable := self._cluster.open_transactions.get((topic, partition))) is not None:
                    at[partition] = max(offset, stable)
                corrupt_at = self._cluster.first_corrupt(
                    (topic, partition), range(offset, at[partition])
                )
                if corrupt_at == offset:
                    raise for_partition(CorruptBatchError(offset, offset + 1), (topic, partition))
                at[partition] = corrupt_at or at[partition]
                ranges.append(self._cluster.read(topic, partition, offset, at[partition]))
                seen[topic, partition] = EpochOffset(
                    at[partition], self._cluster.epoch_at((topic, partition), at[partition] - 1)
                )
            fetched_ends |= {partition: end for (_, partition), end in seen.items()}
            groups = list(group_ranges(ranges, bytes_max))
            for group in groups:
                yield group
            if leaderless and not groups:
                await asyncio.sleep(POLL_S)
            elif not groups:
                await self._cluster.appended.wait_for_other(lambda: self._cluster.versions(seen))

    async def start_offsets(
        self, topic: str, partitions: Collection[int] | None = None
    ) -> dict[int, int]:
        """See `Log`."""
        return {p: start for p, (start, _) in self._offsets(topic, partitions).items()}

    async def end_offsets(
        self, topic: str, partitions: Collection[int] | None = None
    ) -> dict[int, int]:
        """See `Log`."""
        stable = self._cluster.open_transactions
        return {
            p: stable.get((topic, p), end)
            for p, (_, end) in self._offsets(topic, partitions).items()
        }

    async def high_watermarks(self, topic: str, partitions: Collection[int]) -> dict[int, int]:
        """See `Log`."""
        return {p: self._cluster.bounds((topic, p)).high_watermark for p in partitions}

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

    async def cluster_id(self) -> str:
        """See `Log`."""
        return self._cluster.cluster_id

    async def list_topics(self) -> list[str]:
        """See `Log`."""
        return self._cluster.topics()

    async def describe_topics(self, topics: Sequence[str]) -> list[TopicInfo]:
        """See `Log`."""
        return [
            self._cluster.describe(topic) for topic in topics if topic in self._cluster.topics()
        ]

    async def inspect_topics(self, topics: Sequence[str]) -> dict[str, TopicDescription | LogError]:
        """See `Log`."""
        return {
            topic: self._denial("DESCRIBE_CONFIGS", topic) or self._cluster.inspect(topic)
            for topic in topics
            if self._cluster.has(topic, 0)
        }

    async def create_each(
        self, specs: Sequence[TopicSpec]
    ) -> dict[str, RefusedSettings | DwcpError]:
        """See `Log`."""
        results: dict[str, RefusedSettings | DwcpError] = {}
        for spec in specs:
            if self._cluster.has(spec.name, 0):
                results[spec.name] = {}
            elif denial := self._denial("CREATE", spec.name):
                results[spec.name] = denial
            else:
                results[spec.name] = refused = self._refused(spec.settings)
                accepted = {k: v for k, v in spec.settings.items() if k not in refused}
                self._cluster.create(replace(spec, settings=accepted))
        return results

    async def alter_topic_settings(
        self, topic: str, changes: Mapping[str, str | None]
    ) -> RefusedSettings:
        """See `Log`."""
        self._cluster.offsets(topic)  # raises if it is missing
        if denial := self._denial("ALTER_CONFIGS", topic):
            raise denial
        refused = self._refused(changes)
        accepted = {k: v for k, v in changes.items() if k not in refused}
        settings = {**self._cluster.inspect(topic).own_settings, **accepted}
        self._cluster.set_settings(topic, {k: v for k, v in settings.items() if v is not None})
        return refused

    def _denial(self, operation: str, topic: str) -> KafkaAccessError | None:
        if topic in self._cluster.denied_topics:
            return KafkaAccessError(f"Kafka does not allow us {operation} on topic {topic}")
        return None

    def _refused(self, names: Iterable[str]) -> RefusedSettings:
        refused = self._cluster.refused_settings
        return {
            name: f"INVALID_CONFIG: {name} is not accepted" for name in names if name in refused
        }

    async def partition_offsets(
        self, partitions: Collection[TopicPartition]
    ) -> dict[TopicPartition, PartitionOffsets | LogError]:
        """See `Log`."""
        results: dict[TopicPartition, PartitionOffsets | LogError] = {}
        for tp in partitions:
            try:
                results[tp] = self._cluster.bounds(tp)
            except LogError as error:
                results[tp] = error
        return results

    def watch_offsets(self) -> MemoryOffsetWatch:
        """See `Log`."""
        return MemoryOffsetWatch(self)

    async def stored_until(self, tp: TopicPartition, offset: int) -> int:
        """See `Log`."""
        return self._cluster.stored_until(tp, offset)

    async def check_positions(
        self, positions: Mapping[TopicPartition, EpochOffset], *, needs_commit: bool = True
    ) -> dict[TopicPartition, LogError]:
        """See `Log`; this log has no markers to lose."""
        del needs_commit
        failures = {}
        for tp, position in positions.items():
            try:
                self._cluster.check_position(tp, position)
            except LogError as error:
                failures[tp] = error
        return failures

    async def transactional_producer(
        self, tp: TopicPartition, offset: int
    ) -> TransactionalProducer | None:
        """See `Log`; this log keeps no producer ids."""
        del tp, offset
        return None

    async def end_hanging_transactions(
        self, ends: Mapping[TopicPartition, int | None], id_prefix: str
    ) -> dict[TopicPartition, int]:
        """See `Log`; this log has no markers to lose."""
        del ends, id_prefix
        return {}

    async def undecided_transactions(
        self, partitions: Collection[TopicPartition], id_prefix: str
    ) -> list[Undecided]:
        """See `Log`; this log has no markers to lose."""
        del partitions, id_prefix
        return []

    async def decide_transactions(self, undecided: Collection[Undecided], outcome: Outcome) -> None:
        """See `Log`; this log has no markers to lose."""
        del undecided, outcome

    async def read_transaction(self, tp: TopicPartition, offset: int) -> StoredTransaction | None:
        """See `Log`; here each record is a transaction of its own."""
        records = [r for r in self._cluster.read_uncommitted(tp) if r.offset == offset]
        if not records:
            return None
        is_committed = self._cluster.read(*tp, offset, offset + 1).records
        return StoredTransaction(0, records, Outcome.COMMIT if is_committed else Outcome.ABORT)

    async def restore_commit(self, tp: TopicPartition, end: int, id_prefix: str) -> bool:
        """See `KafkaLog`."""
        del tp, end, id_prefix
        return False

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

    async def authorizer(self) -> Authorizer | None:
        """See `Log`."""
        cluster = self._cluster
        acls = [*(Acl(Resource.TOPIC, *acl) for acl in cluster.acls), *cluster.other_acls]
        return Authorizer(acls, cluster.is_open, "User:dwcp") if cluster.has_authorizer else None

    async def change_acls(self, added: Sequence[Acl], removed: Sequence[Acl]) -> None:
        """See `Log`."""
        self._cluster.other_acls |= {acl for acl in added if acl.resource != Resource.TOPIC}
        self._cluster.other_acls -= {*removed}
        await self.change_topic_acls(
            [TopicAcl(*acl[1:]) for acl in added if acl.resource == Resource.TOPIC],
            [TopicAcl(*acl[1:]) for acl in removed if acl.resource == Resource.TOPIC],
        )

    async def unwritable(self, topics: Collection[str]) -> set[str]:
        """See `Log`; only a DENY that names us and the topic counts."""
        denial = (False, "User:dwcp", "*", "WRITE", False)
        return {name for name in topics if TopicAcl(name, *denial) in self._cluster.acls}

    async def delete_records(self, topic: str, partition: int, before_offset: int) -> None:
        """See `Log`."""
        if topic in self._cluster.undeletable_topics:
            raise KafkaAccessError(f"Kafka does not allow us DELETE on topic {topic}")
        if not 0 <= before_offset <= self._cluster.bounds((topic, partition)).high_watermark:
            raise OffsetOutOfRangeError(f"{topic}/{partition} has no offset {before_offset}")
        self._cluster.truncate(topic, partition, before_offset)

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

    async def listed(self) -> dict[str, ListedGroup]:
        """See `ConsumerGroups`."""
        cluster, busy = self._cluster, self._cluster.groups_with_members
        protocols = cluster.group_protocols | dict.fromkeys(cluster.share_topics, "share")
        return {
            group: ListedGroup(group in busy, protocols.get(group, ""))
            for group in cluster.group_offsets.keys() | busy | protocols.keys()
            if group not in cluster.hidden_groups
        }

    async def denied(self, groups: Collection[str]) -> set[str]:
        """See `ConsumerGroups`."""
        return self._cluster.hidden_groups.intersection(groups)

    async def share_topics_of(
        self, groups: Collection[str]
    ) -> dict[str, tuple[str, ...] | LogError]:
        """See `ConsumerGroups`."""
        return {group: self._cluster.share_topics[group] for group in groups}

    async def active(self) -> dict[str, bool]:
        """See `ConsumerGroups`."""
        return {name: group.has_members for name, group in (await self.listed()).items()}

    async def offsets(self, group: str) -> GroupOffsets:
        """See `ConsumerGroups`."""
        return dict(self._cluster.group_offsets.get(group, {}))

    async def has_pending_commit(self, group: str) -> bool:
        """See `ConsumerGroups`."""
        return group in self._cluster.groups_with_pending_commit

    async def commits(self, group: str) -> dict[TopicPartition, GroupCommit]:
        """See `ConsumerGroups`."""
        metadata = self._cluster.group_metadata
        offsets = await self.offsets(group)
        return {tp: GroupCommit(at, metadata.get((group, tp), "")) for tp, at in offsets.items()}

    async def commits_of(self, groups: Collection[str]) -> dict[str, GroupCommits | LogError]:
        """See `ConsumerGroups`."""

        async def read(group: str) -> GroupCommits | LogError:
            try:
                is_pending = await self.has_pending_commit(group)
                return GroupCommits(await self.commits(group), is_pending)
            except LogError as error:
                return error

        return dict(zip(groups, await asyncio.gather(*map(read, groups)), strict=True))

    async def commit(
        self,
        group: str,
        offsets: GroupOffsets,
        metadata: Mapping[TopicPartition, str] | None = None,
    ) -> bool:
        """See `ConsumerGroups`."""
        if group in self._cluster.groups_with_members:
            return False
        self._cluster.group_offsets.setdefault(group, {}).update(offsets)
        self._cluster.group_metadata |= {
            (group, tp): (metadata or {}).get(tp, "") for tp in offsets
        }
        return True


class _Deferred(list[NewRecord]):
    """The records of a checkpoint, made once the offsets of the appends before it are known."""

    def __init__(self, make: Callable[[list[list[int]]], Sequence[NewRecord]]) -> None:
        super().__init__()
        self.make = make


@dataclass(slots=True)
class _Claim:
    """A claim is an epoch of the cluster, so nothing removes it; others' keys count as in Kafka."""

    name: str
    epoch: int
    checked_to: int | None = None  # until its record is written
    foreign_keys: set[bytes] = field(default_factory=set)


class MemoryWriter:
    """See `FencedWriter`; as with Kafka, a marker takes the offset behind each append.

    Args:
        log: Where it writes; a log that waits or fails makes its writers wait or fail.
        cluster: The log's cluster.
        name: What at most one writer is called.
        has_transactions: Otherwise it writes no markers, and only claims fence it.
    """

    def __init__(
        self, log: MemoryLog, cluster: MemoryCluster, name: str, *, has_transactions: bool = True
    ) -> None:
        self._has_transactions = has_transactions
        self._log = log
        self._cluster = cluster
        self._name = name
        self._epoch = cluster.fence(name) if has_transactions else None
        self._claims: dict[TopicPartition, _Claim] = {}
        self._failure: LogError | None = None
        self._ends: dict[tuple[str, str, int], EpochOffset] = {}  # by `_log_id`

    async def append(
        self, topic: str, partition: int, records: Sequence[NewRecord], *, topic_id: str = ""
    ) -> list[int]:
        """See `FencedWriter`."""
        if not records:
            return []
        self._raise_failure()
        append = Append(topic, partition, records, (), topic_id)
        self._check_log(append)
        if (topic, partition) in self._claims:
            return (await self.append_all([append]))[0]
        try:
            self._begin((topic, partition))
            offsets = await self._append(topic, partition, records)
        except RecordTooLargeError:
            raise
        except LogError as error:
            self._failure = error
            raise
        self._note_end(append, offsets)
        if self._has_transactions:
            self._cluster.append(topic, partition, NewRecord(None, None), is_aborted=True)
        return offsets

    async def append_all(self, appends: Sequence[Append]) -> list[list[int]]:
        """See `FencedWriter`."""
        self._raise_failure()
        self._check(append[:2] for append in appends)
        contents = [
            [*one.records, *(_new(r) for batch in one.batches for r in read_records(batch))]
            for one in appends
        ]
        for one, records in zip(appends, contents, strict=True):
            await self.check_partition(one.topic, one.partition)
            self._check_log(one)
            for record in records:
                self._cluster.check_size(one.topic, record)
        found: list[list[int]] = []
        firsts: dict[TopicPartition, int] = {}
        for one, records in zip(appends, contents, strict=True):
            try:
                self._complete(one, records, found)
            except LogError as error:
                for tp, offset in firsts.items():
                    self._cluster.abort(tp, offset)
                self._failure = error
                raise
            if one.is_transactional:
                self._begin(one[:2])
            offsets = [self._cluster.append(one.topic, one.partition, r) for r in records]
            if self._has_transactions and one.is_transactional:
                marker = self._cluster.append(*one[:2], NewRecord(None, None), is_aborted=True)
                firsts.setdefault(one[:2], marker - len(offsets))
            if claim := self._claims.get(one[:2]):
                claim.checked_to = self._cluster.offsets(one.topic)[one.partition][1]
            self._note_end(one, offsets)
            starts = accumulate((read_header(b).record_count for b in one.batches), initial=0)
            found.append(offsets if one.records else [offsets[at] for at in [*starts][:-1]])
        self._cluster.appended.set()
        return found

    async def append_some(
        self,
        appends: Sequence[Append],
        checkpoint_tps: Sequence[TopicPartition],
        checkpoint: Checkpoint,
    ) -> list[Written]:
        """See `AtomicWriter`; it goes through `append_all`, where tests inject their faults."""
        for append in appends:
            await self.check_partition(append.topic, append.partition)
        results = [self._accepted(append) for append in appends]
        filled = [index for index, result in enumerate(results) if result.batches]
        checkpoints: list[Sequence[NewRecord]] = []

        def next_checkpoint(offsets: list[list[int]]) -> Sequence[NewRecord]:
            if not checkpoints:
                for index, firsts in zip(filled, offsets, strict=True):
                    end = self._ends[self._log_id(appends[index])]
                    is_overtaken = self._has_unexpected(appends[index], firsts[0])
                    results[index] = results[index]._replace(
                        offsets=firsts, end=end, is_overtaken=is_overtaken
                    )
                checkpoints.extend(checkpoint(results))
            return checkpoints[len(offsets) - len(filled)]

        accepted = [appends[index]._replace(batches=results[index].batches) for index in filled]
        deferred = [Append(*tp, _Deferred(next_checkpoint)) for tp in checkpoint_tps]
        await self.append_all([*accepted, *deferred])
        return results

    def _has_unexpected(self, append: Append, first_offset: int) -> bool:
        if append.expected_end is None:
            return False
        offsets = range(append.expected_end, first_offset)
        records = self._cluster.read_uncommitted(append[:2])
        return first_offset < offsets.start or any(record.offset in offsets for record in records)

    def _begin(self, tp: TopicPartition) -> None:
        if self._has_transactions:
            self._cluster.begin_transaction(tp)

    def _complete(self, append: Append, records: list[NewRecord], offsets: list[list[int]]) -> None:
        """Add a checkpoint's records; raises what aborts the transaction."""
        if isinstance(append.records, _Deferred):
            records.extend(append.records.make(offsets))
        if self._is_overtaken(append[:2], records):
            raise WriterFencedError(f"append by {self._name}: another node took over")

    def _is_overtaken(self, tp: TopicPartition, records: Sequence[NewRecord]) -> bool:
        """Tell whether another writer has written one of the keys since our claim, or may have."""
        claim = self._claims.get(tp)
        if claim is None or claim.checked_to is None:
            return False
        claim.foreign_keys |= self._cluster.keys_from(tp, claim.checked_to)
        is_unseen_deleted = self._cluster.bounds(tp).start_offset > claim.checked_to
        return is_unseen_deleted or any(record.key in claim.foreign_keys for record in records)

    def _accepted(self, append: Append) -> Written:
        """Divide the batches of an append into those that will be written, and the rest."""
        batches = [*append.batches]
        count = self._cluster.batches_per_transaction or len(batches)
        for number, batch in enumerate(batches[:count]):
            for index, record in enumerate(read_records(batch)):
                if refused := self._cluster.refusal(append[:2], record):
                    *head, tail = split_at(batch, index) if index else (batch,)
                    rest = [tail, *batches[number + 1 :]]
                    return Written([*batches[:number], *head], [], rest, refused=refused)
        return Written(batches[:count], [], batches[count:])

    def _note_end(self, append: Append, offsets: Sequence[int]) -> None:
        if offsets:
            epoch = self._cluster.epoch_at(append[:2], offsets[-1])
            self._ends[self._log_id(append)] = EpochOffset(offsets[-1] + 1, epoch)

    def _log_id(self, append: Append) -> tuple[str, str, int]:
        return append.topic, self._cluster.topic_id(append.topic), append.partition

    def _check_log(self, append: Append) -> None:
        """Fail for good if a partition is no longer the one that was written to."""
        if not (append.batches or append.topic_id):
            return
        try:
            end = self._ends.get(self._log_id(append))
            self._cluster.check_unchanged(append[:2], append.topic_id, end)
        except LogError as error:
            self._failure = for_partition(error, append[:2])
            raise

    async def check_partition(self, topic: str, partition: int, wanted_bytes: int = 0) -> int:
        """See `AtomicWriter`."""
        del wanted_bytes  # the limit is always the present one
        self._cluster.bounds((topic, partition))
        return self._cluster.size_limit(topic)

    def slow_bytes_per_s(self) -> int | None:
        """See `AtomicWriter`."""
        return None

    def is_writable(self, topic: str, partition: int) -> bool:
        """See `AtomicWriter`; it remembers nothing."""
        del topic, partition
        return False

    def can_share(self, topic: str, partition: int) -> bool:
        """See `AtomicWriter`."""
        return self._failure is None and (topic, partition) not in self._cluster.leaderless

    def check_current(self) -> None:
        """Raise unless it is open, and nobody has taken its name."""
        self._raise_failure()
        self._check(())

    async def claim(self, topic: str, partition: int, key: bytes, generation: bytes = b"") -> int:
        """See `AtomicWriter`."""
        self._raise_failure()
        self._check(())  # a writer that is fenced itself fences nobody
        name = f"the writer of {key!r} in {topic}/{partition}"
        self._claims[topic, partition] = _Claim(name, self._cluster.fence(name, generation))
        ((offset,),) = await self.append_all(
            [Append(topic, partition, [claim_record(key, generation)])]
        )
        return offset

    async def close(self) -> None:
        """See `FencedWriter`."""
        self._failure = self._failure or LogUnavailableError(f"{self._name} is closed")

    async def _append(self, topic: str, partition: int, records: Sequence[NewRecord]) -> list[int]:
        self._check([(topic, partition)])
        return await self._log.append(topic, partition, records)

    def _check(self, partitions: Iterable[TopicPartition]) -> None:
        if self._epoch is not None:
            self._cluster.check_epoch(self._name, self._epoch)
        for tp in partitions:
            if claim := self._claims.get(tp):
                self._cluster.check_epoch(claim.name, claim.epoch)

    def _raise_failure(self) -> None:
        if self._failure is not None:
            raise self._failure.with_traceback(None)


class MemorySharedWriter:
    """See `SharedWriter`. It appends through the owners, where tests inject their faults."""

    async def append_for(self, appends: Sequence[tuple[AtomicWriter, Append]]) -> list[list[int]]:
        """See `SharedWriter`."""
        try:
            for owner, _ in appends:
                cast("MemoryWriter", owner).check_current()
        except LogError as error:
            raise TransactionAbortedError(str(error)) from error
        try:
            return [await owner.append(*one[:3], topic_id=one.topic_id) for owner, one in appends]
        except RecordTooLargeError as error:
            raise TransactionAbortedError(str(error)) from error
        except LogError as error:
            raise OutcomeUnknownError(str(error)) from error

    async def close(self) -> None:
        """See `SharedWriter`."""


def _new(record: LogRecord) -> NewRecord:
    return NewRecord(record.key, record.value, record.headers, record.record_time_ms)
