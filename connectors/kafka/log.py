"""The `Log` over Apache Kafka, through aiokafka.

All reads are `read_committed`, all writes idempotent with acks=all. aiokafka's errors stop here.

An append is one batch of Kafka's, or several where it is larger than `BATCH_BYTES`. While the
broker is away it goes on trying, without duplicates, for `append_timeout_s`; then its outcome is
unknown and its producer is given up, so that nothing of it is sent later.
"""

import asyncio
import contextlib
import math
import time
import weakref
from collections.abc import (
    AsyncGenerator,
    AsyncIterator,
    Awaitable,
    Callable,
    Collection,
    Iterable,
    Mapping,
    Sequence,
)
from functools import partial
from itertools import chain
from typing import Any, ClassVar, Final, Self, TypeVar

from aiokafka import TopicPartition, errors
from aiokafka.producer.message_accumulator import BatchBuilder

from connectors.acls import Acl, Authorizer
from connectors.batches.opening import in_turns, opened
from connectors.cluster_identity import IDENTITY, ClusterIdentity, with_identity
from connectors.kafka.admin import topics as admin
from connectors.kafka.admin.access import Access, missing_access, named
from connectors.kafka.admin.acls import (
    change_acls,
    change_topic_acls,
    describe_authorizer,
    topic_acls,
)
from connectors.kafka.admin.groups import KafkaGroups
from connectors.kafka.admin.quotas import quotas, set_quota
from connectors.kafka.admin.reassignment import ReplicaLayout
from connectors.kafka.admin.records import delete_records
from connectors.kafka.admin.replication_factor import await_brokers, usual_replication_factor
from connectors.kafka.admin.topic_settings import (
    alter_settings,
    describe_settings,
    replace_settings,
    topic_error,
)
from connectors.kafka.broker_connection import require_versions
from connectors.kafka.clients import FETCH_WAIT_MS, Producer
from connectors.kafka.cluster import RETRY_S, Cluster, ClusterPool
from connectors.kafka.consumer import offsets as leaders
from connectors.kafka.consumer.batch_reader import KafkaBatchReader, ReaderOptions
from connectors.kafka.consumer.offset_watch import KafkaOffsetWatch
from connectors.kafka.consumer.shared_reader import ReadPosition, SharedReader
from connectors.kafka.consumer.stored_offsets import stored_until
from connectors.kafka.consumer.tail import Tail
from connectors.kafka.errors import is_refusal, mapped, our_error
from connectors.kafka.producer.batches import (
    BATCH_BYTES,
    BuiltBatch,
    batch_bytes,
    batch_sizes,
    build_batches,
    check_size,
    offsets_of,
)
from connectors.kafka.producer.idempotence import IdempotentProducer
from connectors.kafka.producer.lost_markers import LostMarkers
from connectors.kafka.producer.open_transactions import producer_at, read_transaction
from connectors.kafka.producer.partitions import UNTOLD_BYTES
from connectors.kafka.producer.producers import codec_id_of, start_producer, stop_producer
from connectors.kafka.producer.receipts import stray_keys, written_keys, written_record
from connectors.kafka.producer.shared_writer import KafkaSharedWriter, announce_takeover
from connectors.kafka.producer.writer import KafkaWriter
from connectors.kafka.protocol.topic_ids import TopicQuestion
from connectors.log import (
    Appended,
    EpochOffset,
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
    TopicSpec,
    TransactionalProducer,
    Undecided,
)
from connectors.records import group_ranges
from connectors.stalls import stall_timeout
from connectors.throughput import Throughput
from schemas.access_errors import KafkaAccessError
from schemas.errors import DwcpError, LogError, LogUnavailableError, OffsetOutOfRangeError

REQUEST_TIMEOUT_MS: Final = 10_000  # aiokafka's 40 s would make every fault last that long
LONE_WAIT_MS: Final = 4_000  # of an idle fetch of one partition
APPEND_TIMEOUT_S: Final = 60.0
# A killed owner's open transaction holds readers back for this long if nobody takes its place.
TRANSACTION_TIMEOUT_MS: Final = 10_000

_W = TypeVar("_W", bound=KafkaWriter)


class KafkaLog:
    """Topics of one Kafka cluster: the one that answers first. It uses no broker of another.

    Attributes:
        identity: Of that cluster.
        before_write: Called once, before the first record is written by this process: a command
            says what it does.
        shared_reader: For the process's main consumer, which closes it; `tail` shares its fetches.

    Args:
        client: aiokafka's connection settings: `bootstrap_servers`, and `security_protocol`,
            `ssl_context`, `sasl_*` where the cluster wants them; `compression_type` if not zstd.
        append_timeout_s: How long an append goes on trying.
        transaction_timeout_ms: After how long the broker aborts a writer's open transaction.
    """

    before_write: ClassVar[Callable[["KafkaLog"], Awaitable[object]] | None] = None

    def __init__(
        self,
        client: Mapping[str, Any],
        *,
        append_timeout_s: float = APPEND_TIMEOUT_S,
        transaction_timeout_ms: int = TRANSACTION_TIMEOUT_MS,
    ) -> None:
        self._client = with_identity({"request_timeout_ms": REQUEST_TIMEOUT_MS, **client})
        self.identity: ClusterIdentity = self._client[IDENTITY]
        self._append_timeout_s = append_timeout_s
        self._transaction_timeout_ms = transaction_timeout_ms
        self._producer: Producer | None = None
        self._limits: dict[str, int] = {}
        self._cluster = Cluster(self._client)
        weakref.finalize(self, self._cluster.connections.abandon)
        self._readers = ClusterPool(self._client)
        weakref.finalize(self, self._readers.abandon)
        self._throughputs: dict[str, Throughput] = {}  # by writer name: they outlive a failed one
        new_cluster = partial(Cluster, self._client)
        self._markers = LostMarkers(self._cluster, new_cluster, transaction_timeout_ms)
        self._starting = asyncio.Lock()
        self.shared_reader = SharedReader(self._client)

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def create_topics(self, specs: Sequence[TopicSpec]) -> list[str]:
        """See `Log`."""
        if not specs:
            return []
        with mapped("create topics"):
            return await admin.create_and_check(self._cluster, specs)

    def limits(self, *, is_target: bool) -> list[str]:
        """Say which of the mirror's guarantees are weaker on this cluster, as far as is known."""
        return self._cluster.limits(is_target=is_target)

    async def may_read(self, topic: str) -> bool:
        """Tell whether our login has the permission to read a topic; raises LogError."""
        with mapped("ask what we may do"):
            return not await missing_access(self._cluster, [Access("topic", topic, ("READ",))])

    async def require_access(self, wanted: Sequence[Access]) -> None:
        """Check that the cluster lets us in and do what is wanted; topics may be missing yet.

        Raises:
            KafkaAccessError: It does not: says all that is missing.
            UnsupportedApiError: It lacks a request that every node needs.
            LogUnavailableError: It is not there.
        """
        with mapped("ask what we may do"):
            require_versions(await self._cluster.versions())
            if missing := await missing_access(self._cluster, wanted):
                raise KafkaAccessError(
                    f"Kafka does not allow us {named(missing)}: `dwcp kafka acls` lists all we need"
                )

    async def append(self, topic: str, partition: int, records: Sequence[NewRecord]) -> Appended:
        """See `Log`."""
        place = TopicPartition(topic, partition)
        if not records:
            return Appended()
        await self._say_so()
        producer = self._producer or await self._started_producer()
        sizes = batch_sizes(records)
        limit = await self._check_size(topic, max(sizes))
        with mapped(f"append to {topic}/{partition}"):
            _check_places([place], await producer.partitions_for(topic))
        batches = build_batches(records, sizes, min(BATCH_BYTES, limit), codec_id_of(self._client))
        return await self._send(producer, place, [*map(BuiltBatch, batches)])

    async def check_size(self, topic: str, record: NewRecord) -> None:
        """See `Log`."""
        await self._check_size(topic, batch_bytes(record))

    async def open_writer(self, name: str, *spare_names: str) -> KafkaWriter:
        """See `Log`; names are transactional ids."""
        return await self._open_writer(KafkaWriter, [name, *spare_names])

    async def open_writer_of(
        self, name: str, partitions: Collection[tuple[str, int]]
    ) -> KafkaWriter:
        """See `Log`."""
        writer = await self._open_writer_of(KafkaWriter, name, partitions)
        writer.watch_markers(partitions)
        return writer

    async def open_shared_writer(
        self, name: str, partitions: Collection[tuple[str, int]], takeover_id: str = ""
    ) -> KafkaSharedWriter:
        """See `Log`."""
        writer = await self._open_writer_of(KafkaSharedWriter, name, partitions)
        if takeover_id:
            async with contextlib.AsyncExitStack() as on_error:
                on_error.push_async_callback(writer.close)
                with mapped(f"describe {takeover_id}"):
                    await writer.follow_takeovers(takeover_id)
                on_error.pop_all()
        return writer

    async def announce_takeover(
        self, takeover_id: str, shared_ids: Sequence[str]
    ) -> Mapping[str, Collection[tuple[str, int]]]:
        """See `Log`."""
        timeout_ms = self._transaction_timeout_ms  # the coordinator waits so long for its followers
        with mapped(f"take {takeover_id}"):
            async with asyncio.timeout(2 * self._cluster.timeout_s):
                return await announce_takeover(self._cluster, takeover_id, timeout_ms, shared_ids)

    async def _open_writer_of(
        self, kind: type[_W], name: str, partitions: Collection[tuple[str, int]]
    ) -> _W:
        # First, because taking the id makes the coordinator forget how its transaction ended.
        with mapped(f"restore the markers of {name}"):
            async with asyncio.timeout(2 * self._cluster.timeout_s):
                await self._markers.end_hanging_of(name, partitions)
        return await self._open_writer(kind, [name], partitions)

    async def restore_markers(
        self,
        name: str,
        partitions: Collection[tuple[str, int]],
        group: str = "",
        *,
        has_committed: bool = True,
    ) -> None:
        """See `LostMarkers.repeat_last`."""
        with mapped(f"restore the markers of {name}"):
            async with asyncio.timeout(2 * self._cluster.timeout_s):
                await self._markers.repeat_last(
                    name, partitions, group, has_committed=has_committed
                )

    async def _open_writer(
        self, kind: type[_W], names: Sequence[str], together: Collection[tuple[str, int]] = ()
    ) -> _W:
        name = names[0]
        await self._say_so()
        producer = self._markers.new_producer()
        producer.together = together
        producer.read_status = self.shared_reader.status
        with mapped(f"take {name}"):
            try:
                async with asyncio.timeout(2 * self._client["request_timeout_ms"] / 1_000):
                    # The mirror has spare names of its own, and sharing is never needed.
                    if len(names) > 1 or kind is KafkaSharedWriter:
                        await self._markers.start(producer, names)
                    else:
                        await self._markers.start_alone(producer, name)
                    await producer.check(together)
            except TimeoutError as error:
                await producer.close()
                raise TimeoutError(f"Kafka gives no producer id: {producer.obstacle}") from error
            except BaseException:
                await producer.close()
                raise
        writer = self._writer_over(kind, producer, name)
        self._markers.writers.add(writer)
        return writer

    async def open_unfenced_writer(self, name: str) -> KafkaWriter:
        """See `Log`."""
        await self._say_so()
        producer = IdempotentProducer(Cluster(self._client), self._transaction_timeout_ms)
        return self._writer_over(KafkaWriter, producer, name)

    async def open_batches(self, *, is_joining: bool = True) -> KafkaBatchReader:
        """See `Log`."""
        with mapped("connect"):
            await self._cluster.refresh([])
        options = ReaderOptions() if is_joining else ReaderOptions(joined_bytes=0)
        reader = KafkaBatchReader(self._client, options, pool=self._readers)
        reader.start()
        return reader

    async def read(
        self, topic: str, partition: int, from_offset: int, to_offset: int
    ) -> RecordRange:
        """See `Log`."""
        start = (await self.start_offsets(topic, [partition]))[partition]
        end = (await self.end_offsets(topic, [partition]))[partition]
        if not start <= from_offset <= to_offset <= end:
            raise OffsetOutOfRangeError(
                f"{topic}/{partition}: [{from_offset}, {to_offset}) is not within [{start}, {end})"
            )
        records: list[LogRecord] = []
        at = from_offset
        async with contextlib.aclosing(self.tail(topic, {partition: at})) as tail:
            while at < to_offset:
                for part in await anext(tail):
                    records += (r for r in part.records if r.offset < to_offset)
                    at = part.to_offset
        return RecordRange(partition, from_offset, to_offset, records)

    async def written_keys(
        self, topic: str, partition: int, from_offset: int, to_offset: int
    ) -> Mapping[bytes, int]:
        """See `Log`."""
        with mapped(f"read {topic}/{partition} uncommitted"):
            async with stall_timeout(self._append_timeout_s):
                return await written_keys(
                    self._cluster, (topic, partition), range(from_offset, to_offset)
                )

    async def stray_keys(
        self, tp: tuple[str, int], offsets: range, header: str
    ) -> Mapping[bytes, int]:
        """See `Log`."""
        with mapped(f"search {tp[0]}/{tp[1]}"):
            async with stall_timeout(self._append_timeout_s):
                return await stray_keys(self._cluster, tp, offsets, header)

    async def written_record(self, tp: tuple[str, int], offset: int) -> LogRecord | None:
        """See `Log`."""
        with mapped(f"read {tp[0]}/{tp[1]} uncommitted"):
            async with stall_timeout(self._append_timeout_s):
                return await written_record(self._cluster, tp, offset)

    async def tail(
        self,
        topic: str,
        positions: Mapping[int, int],
        *,
        bytes_max: int = 524_288,
        fetched_ends: dict[int, EpochOffset] | None = None,
    ) -> AsyncGenerator[list[RecordRange], None]:
        """See `Log`."""
        at = dict(positions)
        with mapped(f"tail {topic}"):
            await self._partitions(topic, at)
        # One of several partitions that gets a new leader has to wait for the fetch in flight.
        wait_ms = LONE_WAIT_MS if len(at) == 1 else FETCH_WAIT_MS
        options = ReaderOptions(wait_ms, bytes_max, math.inf, is_for_producing=False)
        starts = {(topic, partition): ReadPosition(offset) for partition, offset in at.items()}
        reader = Tail(KafkaBatchReader(self._client, options), self.shared_reader, starts)
        try:
            while True:
                results = await reader.read()
                if fetched_ends is not None:
                    fetched_ends |= {
                        result.partition: EpochOffset(result.to_offset, result.leader_epoch)
                        for result in results
                        if result.leader_epoch is not None
                    }
                for ranges in chain.from_iterable(map(opened, in_turns(results))):
                    for group in group_ranges(ranges, bytes_max):
                        yield group
                for result in results:
                    if result.error is not None:
                        raise result.error
        finally:
            await reader.close()

    async def start_offsets(
        self, topic: str, partitions: Collection[int] | None = None
    ) -> dict[int, int]:
        """See `Log`."""
        return await self._offsets(topic, leaders.EARLIEST, partitions)

    async def end_offsets(
        self, topic: str, partitions: Collection[int] | None = None
    ) -> dict[int, int]:
        """See `Log`."""
        return await self._offsets(topic, leaders.LATEST, partitions)

    async def high_watermarks(self, topic: str, partitions: Collection[int]) -> dict[int, int]:
        """See `Log`."""
        with mapped(f"ask {topic} for offsets"):
            latest = dict.fromkeys(partitions, leaders.LATEST)
            return await leaders.list_offsets(self._cluster, topic, latest, is_committed=False)

    async def offsets_at(self, topic: str, times_ms: Mapping[int, int]) -> dict[int, int]:
        """See `Log`."""
        with mapped(f"ask {topic} for offsets"):
            # The end first: records that arrive in between must not be passed over.
            ends = await self.end_offsets(topic, times_ms)
            offsets = await leaders.list_offsets(self._cluster, topic, times_ms)
        return {p: ends[p] if offset < 0 else offset for p, offset in offsets.items()}

    async def partition_offsets(
        self, partitions: Collection[tuple[str, int]]
    ) -> dict[tuple[str, int], PartitionOffsets | LogError]:
        """See `Log`."""
        with mapped("ask for offsets"):
            return await leaders.partition_offsets(self._cluster, partitions)

    def watch_offsets(self) -> KafkaOffsetWatch:
        """See `Log`."""
        return KafkaOffsetWatch(self._cluster)

    async def stored_until(self, tp: tuple[str, int], offset: int) -> int:
        """See `Log`."""
        with mapped(f"fetch offset {offset} of {tp[0]}/{tp[1]}"):
            return await stored_until(self._cluster, tp, offset)

    async def check_positions(
        self, positions: Mapping[tuple[str, int], EpochOffset], *, needs_commit: bool = True
    ) -> dict[tuple[str, int], LogError]:
        """See `Log`."""
        with mapped("ask for leader epochs"):
            return await leaders.check_positions(
                self._cluster, positions, needs_commit=needs_commit
            )

    async def transactional_producer(
        self, tp: tuple[str, int], offset: int
    ) -> TransactionalProducer | None:
        """See `Log`."""
        with mapped(f"ask who wrote offset {offset} of {tp[0]}/{tp[1]}"):
            return await producer_at(self._cluster, tp, offset)

    async def end_hanging_transactions(
        self, ends: Mapping[tuple[str, int], int | None], id_prefix: str
    ) -> dict[tuple[str, int], int]:
        """See `Log`."""
        with mapped("restore lost transaction markers"):
            async with asyncio.timeout(2 * self._cluster.timeout_s):
                return await self._markers.end_hanging(ends, id_prefix)

    async def undecided_transactions(
        self, partitions: Collection[tuple[str, int]], id_prefix: str
    ) -> list[Undecided]:
        """See `Log`."""
        with mapped("look for lost transaction markers"):
            async with asyncio.timeout(2 * self._cluster.timeout_s):
                return await self._markers.undecided(partitions, id_prefix)

    async def decide_transactions(self, undecided: Collection[Undecided], outcome: Outcome) -> None:
        """See `Log`."""
        await self._say_so()
        with mapped(f"{outcome} a hanging transaction"):
            async with asyncio.timeout(2 * self._cluster.timeout_s):
                await self._markers.decide(undecided, outcome)

    async def read_transaction(self, tp: tuple[str, int], offset: int) -> StoredTransaction | None:
        """See `Log`."""
        with mapped(f"read the transaction at offset {offset} of {tp[0]}/{tp[1]}"):
            return await read_transaction(self._cluster, tp, offset)

    async def restore_commit(self, tp: tuple[str, int], end: int, id_prefix: str) -> bool:
        """As `end_hanging_transactions`; tell whether that made the records before `end` stable."""
        hidden_before = await leaders.held_back(self._cluster, [tp])
        if end - 1 not in hidden_before.get(tp, ()):
            return False
        await self.end_hanging_transactions({tp: end}, id_prefix)
        return end - 1 not in (await leaders.held_back(self._cluster, [tp])).get(tp, ())

    async def topic_ids(self, topics: Sequence[str]) -> dict[str, str]:
        """See `Log`."""
        with mapped("ask for topic ids"):
            return await admin.topic_ids(self._cluster, topics)

    async def cluster_id(self) -> str:
        """See `Log`."""
        with mapped("ask for the cluster id"):
            return (await self._cluster.ask_any(TopicQuestion([]))).cluster_id or ""

    async def list_topics(self) -> list[str]:
        """See `Log`."""
        with mapped("list topics"):
            response = await self._cluster.ask_any(TopicQuestion(None))
        return [name for _, name, *_ in response.topics]

    async def describe_topics(self, topics: Sequence[str]) -> list[TopicInfo]:
        """See `Log`."""
        with mapped("describe topics"):
            return await admin.describe_topics(self._cluster, topics)

    async def inspect_topics(self, topics: Sequence[str]) -> dict[str, TopicDescription | LogError]:
        """See `Log`."""
        with mapped("describe topics"):
            return await admin.inspect_topics(self._cluster, topics)

    async def create_each(
        self, specs: Sequence[TopicSpec]
    ) -> dict[str, RefusedSettings | DwcpError]:
        """See `Log`."""
        with mapped("create topics"):
            return await admin.create_each(self._cluster, specs)

    async def alter_topic_settings(
        self, topic: str, changes: Mapping[str, str | None]
    ) -> RefusedSettings:
        """See `Log`."""
        with mapped(f"change settings of {topic}"):
            return await alter_settings(self._cluster, topic, changes)

    async def usual_replication_factor(self, topic: str) -> int:
        """Return how many copies new topics should have: as many as `topic`, once that is there."""
        with mapped("count brokers"):
            return await usual_replication_factor(self._cluster, topic)

    async def await_brokers(self, topic: str) -> None:
        """Wait until a missing `topic` can get its usual factor; raises `ConfigError` at last."""
        with mapped("count brokers"):
            await await_brokers(self._cluster, topic)

    async def replica_layout(self, topics: Collection[str]) -> ReplicaLayout:
        """Return the brokers that are up, and those of each partition of these topics."""
        with mapped("describe replicas"):
            return await admin.replica_layout(self._cluster, topics)

    async def set_quota(
        self, kind: str, name: str | None, rates: Mapping[str, float | None]
    ) -> None:
        """Set what a client may write and read; see `connectors.kafka.admin.quotas`."""
        await self._say_so()
        with mapped("set a quota"):
            await set_quota(self._cluster, kind, name, rates)

    async def quotas(self) -> list[dict[str, Any]]:
        """Return all quotas of clients."""
        with mapped("ask for quotas"):
            return await quotas(self._cluster)

    async def set_topic_settings(self, topic: str, settings: Mapping[str, str]) -> None:
        """See `Log`."""
        with mapped(f"change settings of {topic}"):
            await replace_settings(self._cluster, topic, settings)

    async def topic_acls(self) -> list[TopicAcl]:
        """See `Log`."""
        with mapped("ask for the ACLs of topics"):
            return await topic_acls(self._cluster)

    async def change_topic_acls(
        self, added: Sequence[TopicAcl], removed: Sequence[TopicAcl]
    ) -> None:
        """See `Log`."""
        with mapped("change the ACLs of topics"):
            await change_topic_acls(self._cluster, added, removed)

    async def authorizer(self) -> Authorizer | None:
        """See `Log`."""
        with mapped("read ACLs, which needs DESCRIBE on the cluster"):
            return await describe_authorizer(self._cluster, self._client)

    async def change_acls(self, added: Sequence[Acl], removed: Sequence[Acl]) -> None:
        """See `Log`."""
        with mapped("change ACLs, which needs ALTER on the cluster"):
            await change_acls(self._cluster, added, removed)

    async def unwritable(self, topics: Collection[str]) -> set[str]:
        """See `Log`."""
        wanted = [Access("topic", name, ("WRITE",)) for name in topics]
        with mapped("ask what we may do"):
            return {access.name for access in await missing_access(self._cluster, wanted)}

    async def delete_records(self, topic: str, partition: int, before_offset: int) -> None:
        """See `Log`."""
        with mapped(f"delete records of {topic}/{partition}"):
            await delete_records(self._cluster, (topic, partition), before_offset)

    async def grow_topic(self, topic: str, partition_count: int) -> None:
        """See `Log`."""
        with mapped(f"add partitions to {topic}"):
            await admin.grow_topic(self._cluster, topic, partition_count)

    @contextlib.asynccontextmanager
    async def consumer_groups(self) -> AsyncIterator[KafkaGroups]:
        """See `Log`."""
        with mapped("look at consumer groups"):
            yield KafkaGroups(self._cluster)

    async def close(self) -> None:
        """See `Log`."""
        async with self._starting:
            producer, self._producer = self._producer, None
        try:
            if producer is not None:
                await stop_producer(producer)
        finally:
            await asyncio.gather(self._cluster.close(), self._readers.close())

    def _writer_over(self, kind: type[_W], producer: IdempotentProducer, name: str) -> _W:
        throughput = self._throughputs.setdefault(name, Throughput())
        codec_id = codec_id_of(self._client)
        return kind(producer, self._append_timeout_s, throughput, codec_id, name)

    async def _say_so(self) -> None:
        before_write, KafkaLog.before_write = KafkaLog.before_write, None
        if before_write is not None:
            await before_write(self)

    async def _send(
        self, producer: Producer, place: TopicPartition, batches: Sequence[BatchBuilder]
    ) -> Appended:
        written: list[Any] = []
        sent: asyncio.Future[Any] | None = None
        try:
            async with stall_timeout(self._append_timeout_s):
                for batch in batches:  # one after the other: none may stand behind a lost one
                    sent = await producer.send_batch(batch, place.topic, partition=place.partition)
                    written.append(await sent)
        except (errors.KafkaError, OSError, TimeoutError) as error:
            # The idempotent producer's sequence has a hole now: nothing it sends there would be
            # taken. Where we may not write that changes nothing, and writes elsewhere go on.
            if not isinstance(error, errors.TopicAuthorizationFailedError):
                await self._retire(producer)
            is_definite = not written and (sent is None or is_refusal(error))
            doing = f"append to {place.topic}/{place.partition}"
            if refusals := self.identity.refusals():  # aiokafka only logs why it cannot connect
                doing += f" ({refusals[0]})"
            raise our_error(doing, error, is_definite=is_definite) from error
        offsets = offsets_of(place, batches, [each.offset for each in written])
        time_ms = written[-1].timestamp or -1  # told only with LogAppendTime
        return Appended(offsets, time_ms if time_ms > 0 else time.time_ns() // 1_000_000)

    async def _offsets(
        self, topic: str, time_ms: int, partitions: Collection[int] | None
    ) -> dict[int, int]:
        with mapped(f"ask {topic} for offsets"):
            cluster = self._cluster
            _, leaderless = cluster.by_leader((topic, p) for p in partitions or ())
            if leaderless or not partitions or not cluster.is_fresh(topic):
                known = await self._partitions(topic, partitions or ())
                partitions = partitions or known
            return await leaders.list_offsets(cluster, topic, dict.fromkeys(partitions, time_ms))

    async def _partitions(self, topic: str, required: Iterable[int]) -> Collection[int]:
        """Return a topic's partitions; a broker gets a while to hear of a new topic."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + self._cluster.timeout_s
        while (metadata := (await self._cluster.refresh([topic]))[topic]).error_code:
            error = topic_error("DESCRIBE", topic, metadata.error_code)
            if not isinstance(error, LogUnavailableError) or loop.time() > deadline_s:
                raise error
            await asyncio.sleep(RETRY_S)
        _check_places((TopicPartition(topic, p) for p in required), metadata.partitions)
        return metadata.partitions

    async def _check_size(self, topic: str, size: int) -> int:
        """Return the topic's limit for a batch, given the size of the largest.

        What is too large must not be sent at all: a refused batch costs the producer. The limit
        is asked for once, and again before a refusal: the operator may have raised it.

        Raises:
            RecordTooLargeError: The batch is over it.
        """
        if size > self._limits.get(topic, 0):
            with mapped(f"ask {topic} for its settings"):
                settings = (await describe_settings(self._cluster, [topic]))[topic]
            if isinstance(settings, LogError):
                raise settings
            message_bytes = int(settings.effective.get("max.message.bytes", UNTOLD_BYTES))
            self._limits[topic] = min(message_bytes, self._cluster.request_bytes_max)
        check_size(topic, size, self._limits[topic])
        return self._limits[topic]

    async def _started_producer(self) -> Producer:
        async with self._starting:
            if self._producer is None:
                with mapped("connect"):
                    await self._cluster.refresh([])  # the producer would not say why a login fails
                    self._producer = await start_producer(self._client)
            return self._producer

    async def _retire(self, producer: Producer) -> None:
        """Let a producer end that must not be used again; once."""
        if self._producer is producer:
            self._producer = None
            await stop_producer(producer)


def _check_places(places: Iterable[TopicPartition], partitions: Iterable[int]) -> None:
    known = set(partitions)
    for place in places:
        if place.partition not in known:
            raise LogUnavailableError(f"there is no {place.topic}/{place.partition}")
