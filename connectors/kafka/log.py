"""The `Log` over Apache Kafka, through aiokafka.

All reads are `read_committed`, all writes idempotent with acks=all. aiokafka's errors stop here.

An append is one batch of Kafka's, or several where it is larger than `BATCH_BYTES`. While the
broker is away it goes on trying, without duplicates, for `append_timeout_s`; then its outcome is
unknown and its producer is given up, so that nothing of it is sent later.
"""

import asyncio
import contextlib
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
from typing import Any, ClassVar, Final, Self

from aiokafka import AIOKafkaConsumer, AIOKafkaProducer, TopicPartition, errors
from aiokafka.admin import AIOKafkaAdminClient
from aiokafka.client import AIOKafkaClient
from aiokafka.producer.message_accumulator import BatchBuilder

from connectors.kafka.access import Access, missing_access, named, probe
from connectors.kafka.acls import change_topic_acls, topic_acls
from connectors.kafka.batch_reader import KafkaBatchReader
from connectors.kafka.batches import BATCH_BYTES, batch_bytes, check_size, make_batches, offsets_of
from connectors.kafka.consumers import check_fetching, running_consumer
from connectors.kafka.errors import is_refusal, mapped, our_error
from connectors.kafka.groups import KafkaGroups
from connectors.kafka.producers import start_producer, stop_producer
from connectors.kafka.quotas import quotas, set_quota
from connectors.kafka.topic_ids import topic_ids
from connectors.kafka.topics import (
    create_and_check,
    describe_topics,
    grow_topic,
    set_topic_settings,
    topic_settings,
    usual_replication_factor,
)
from connectors.kafka.transactions import Transactions
from connectors.kafka.writer import KafkaWriter
from connectors.log import (
    LogRecord,
    NewRecord,
    RecordRange,
    TopicAcl,
    TopicInfo,
    TopicSpec,
    plain_headers,
)
from connectors.memory import group_ranges
from schemas.access_errors import KafkaAccessError
from schemas.errors import LogUnavailableError, OffsetOutOfRangeError

REQUEST_TIMEOUT_MS: Final = 10_000  # aiokafka's 40 s would make every fault last that long
APPEND_TIMEOUT_S: Final = 60.0
# A killed owner's open transaction holds readers back for this long if nobody takes its place.
TRANSACTION_TIMEOUT_MS: Final = 10_000
POLL_MS: Final = 500
RECORDS_PER_POLL: Final = 2_000


class KafkaLog:
    """Topics of one Kafka cluster.

    Attributes:
        before_write: Called once, before the first record is written by this process: a command
            says what it does.

    Args:
        client: aiokafka's connection settings: `bootstrap_servers`, and `security_protocol`,
            `ssl_context`, `sasl_*` where the cluster wants them.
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
        self._client = {"request_timeout_ms": REQUEST_TIMEOUT_MS, **client}
        self._append_timeout_s = append_timeout_s
        self._transaction_timeout_ms = transaction_timeout_ms
        self._producer: AIOKafkaProducer | None = None
        self._limits: dict[str, int] = {}
        self._starting = asyncio.Lock()

    async def __aenter__(self) -> Self:
        return self

    async def __aexit__(self, *_: object) -> None:
        await self.close()

    async def create_topics(self, specs: Sequence[TopicSpec]) -> list[str]:
        """See `Log`."""
        if not specs:
            return []
        async with self._admin("create topics") as admin:
            return await create_and_check(admin, specs)

    async def require_access(self, wanted: Sequence[Access]) -> None:
        """Check that the cluster lets us in and do what is wanted; topics may be missing yet.

        Raises:
            KafkaAccessError: It does not: says all that is missing.
            LogUnavailableError: It is not there.
        """
        await probe(self._client)
        async with self._admin("ask what we may do") as admin:
            if missing := await missing_access(admin, wanted):
                raise KafkaAccessError(
                    f"Kafka does not allow us {named(missing)}: `dwcp kafka acls` lists all we need"
                )

    async def append(self, topic: str, partition: int, records: Sequence[NewRecord]) -> list[int]:
        """See `Log`."""
        place = TopicPartition(topic, partition)
        if not records:
            return []
        await self._say_so()
        producer = await self._started_producer()
        limit = await self._check_size(topic, max(map(batch_bytes, records)))
        with mapped(f"append to {topic}/{partition}"):
            _check_places([place], await producer.partitions_for(topic))
        return await self._send(
            producer, place, make_batches(producer, records, min(BATCH_BYTES, limit))
        )

    async def open_writer(self, name: str, *spare_names: str) -> KafkaWriter:
        """See `Log`; names are transactional ids."""
        await self._say_so()
        producer = Transactions(AIOKafkaClient(**self._client), self._transaction_timeout_ms)
        with mapped(f"take {name}"):
            try:
                async with asyncio.timeout(2 * self._client["request_timeout_ms"] / 1_000):
                    await producer.start([name, *spare_names])
            except TimeoutError as error:
                await producer.close()
                remedy = "has it as many brokers as transaction.state.log.replication.factor says?"
                raise TimeoutError(f"Kafka gives no producer id: {remedy}") from error
            except BaseException:
                await producer.close()
                raise
        return KafkaWriter(producer, self._append_timeout_s)

    async def open_batches(self) -> KafkaBatchReader:
        """See `Log`."""
        reader = KafkaBatchReader(self._client)
        await reader.start()
        return reader

    async def read(
        self, topic: str, partition: int, from_offset: int, to_offset: int
    ) -> RecordRange:
        """See `Log`."""
        start, end = await self._bounds(TopicPartition(topic, partition))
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

    async def tail(
        self, topic: str, positions: Mapping[int, int], *, bytes_max: int = 524_288
    ) -> AsyncGenerator[list[RecordRange], None]:
        """See `Log`."""
        at = {TopicPartition(topic, p): offset for p, offset in positions.items()}
        settings = {
            "auto_offset_reset": "none",
            "max_partition_fetch_bytes": bytes_max,
            "fetch_max_bytes": 4 * bytes_max,
        }
        doing = f"tail {topic}"
        async with running_consumer(self._client, settings, doing) as consumer:
            with mapped(doing):
                _check_places(at, await _partitions(consumer, topic))
                consumer.assign(list(at))
                for place, offset in at.items():
                    consumer.seek(place, offset)
            while True:
                with mapped(doing):
                    ranges = await _poll(consumer, at)
                for group in group_ranges(ranges, bytes_max):
                    yield group

    async def start_offsets(
        self, topic: str, partitions: Collection[int] | None = None
    ) -> dict[int, int]:
        """See `Log`."""
        return await self._offsets(topic, "beginning_offsets", partitions)

    async def end_offsets(
        self, topic: str, partitions: Collection[int] | None = None
    ) -> dict[int, int]:
        """See `Log`."""
        return await self._offsets(topic, "end_offsets", partitions)

    async def offsets_at(self, topic: str, times_ms: Mapping[int, int]) -> dict[int, int]:
        """See `Log`."""
        places = {TopicPartition(topic, p): time_ms for p, time_ms in times_ms.items()}
        doing = f"ask {topic} for offsets"
        async with running_consumer(self._client, {}, doing) as consumer:
            with mapped(doing):
                _check_places(places, await _partitions(consumer, topic))
                found = await consumer.offsets_for_times(places)
        late = [place.partition for place, one in found.items() if one is None]
        ends = await self.end_offsets(topic, late) if late else {}
        return {p.partition: ends[p.partition] if o is None else o.offset for p, o in found.items()}

    async def topic_ids(self, topics: Sequence[str]) -> dict[str, str]:
        """See `Log`."""
        async with self._admin("ask for topic ids") as admin:
            return await topic_ids(admin, topics)

    async def list_topics(self) -> list[str]:
        """See `Log`."""
        async with self._admin("list topics") as admin:
            found: list[str] = await admin.list_topics()
        return found

    async def describe_topics(self, topics: Sequence[str]) -> list[TopicInfo]:
        """See `Log`."""
        async with self._admin("describe topics") as admin:
            return await describe_topics(admin, topics)

    async def usual_replication_factor(self, topic: str) -> int:
        """Return how many copies new topics should have: as many as `topic`, once that is there."""
        async with self._admin("count brokers") as admin:
            return await usual_replication_factor(admin, topic)

    async def set_quota(
        self, kind: str, name: str | None, rates: Mapping[str, float | None]
    ) -> None:
        """Set what a client may write and read; see `connectors.kafka.quotas`."""
        await self._say_so()
        async with self._admin("set a quota") as admin:
            await set_quota(admin, kind, name, rates)

    async def quotas(self) -> list[dict[str, Any]]:
        """Return all quotas of clients."""
        async with self._admin("ask for quotas") as admin:
            return await quotas(admin)

    async def set_topic_settings(self, topic: str, settings: Mapping[str, str]) -> None:
        """See `Log`."""
        async with self._admin(f"change settings of {topic}") as admin:
            await set_topic_settings(admin, topic, settings)

    async def topic_acls(self) -> list[TopicAcl]:
        """See `Log`."""
        async with self._admin("ask for the ACLs of topics") as admin:
            return await topic_acls(admin)

    async def change_topic_acls(
        self, added: Sequence[TopicAcl], removed: Sequence[TopicAcl]
    ) -> None:
        """See `Log`."""
        async with self._admin("change the ACLs of topics") as admin:
            await change_topic_acls(admin, added, removed)

    async def grow_topic(self, topic: str, partition_count: int) -> None:
        """See `Log`."""
        async with self._admin(f"add partitions to {topic}") as admin:
            await grow_topic(admin, topic, partition_count)

    @contextlib.asynccontextmanager
    async def consumer_groups(self) -> AsyncIterator[KafkaGroups]:
        """See `Log`."""
        async with self._admin("look at consumer groups") as admin:
            yield KafkaGroups(admin)

    async def close(self) -> None:
        """See `Log`."""
        async with self._starting:
            producer, self._producer = self._producer, None
        if producer is not None:
            await stop_producer(producer)

    async def _say_so(self) -> None:
        before_write, KafkaLog.before_write = KafkaLog.before_write, None
        if before_write is not None:
            await before_write(self)

    async def _send(
        self, producer: AIOKafkaProducer, place: TopicPartition, batches: Sequence[BatchBuilder]
    ) -> list[int]:
        written: list[Any] = []
        sent: asyncio.Future[Any] | None = None
        try:
            async with asyncio.timeout(self._append_timeout_s):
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
            raise our_error(doing, error, is_definite=is_definite) from error
        return offsets_of(place, batches, [each.offset for each in written])

    async def _bounds(self, place: TopicPartition) -> tuple[int, int]:
        doing = f"ask {place.topic} for offsets"
        async with running_consumer(self._client, {}, doing) as consumer:
            with mapped(doing):
                _check_places([place], await _partitions(consumer, place.topic))
                starts = await consumer.beginning_offsets([place])
                ends = await consumer.end_offsets([place])
        return starts[place], ends[place]

    async def _offsets(
        self, topic: str, method: str, partitions: Collection[int] | None
    ) -> dict[int, int]:
        doing = f"ask {topic} for offsets"
        async with running_consumer(self._client, {}, doing) as consumer:
            with mapped(doing):
                known = await _partitions(consumer, topic)
                places = [TopicPartition(topic, p) for p in partitions or known]
                _check_places(places, known)
                offsets = await getattr(consumer, method)(places)
        return {place.partition: offset for place, offset in sorted(offsets.items())}

    async def _check_size(self, topic: str, size: int) -> int:
        """Return the topic's `max.message.bytes`, given the size of the largest batch.

        What is too large must not be sent at all: a refused batch costs the producer. The limit
        is asked for once, and again before a refusal: the operator may have raised it.

        Raises:
            RecordTooLargeError: The batch is over it.
        """
        if size > self._limits.get(topic, 0):
            async with self._admin(f"ask {topic} for its settings") as admin:
                settings = await topic_settings(admin, [topic])
            self._limits[topic] = int(settings[topic]["max.message.bytes"])
        check_size(topic, size, self._limits[topic])
        return self._limits[topic]

    async def _started_producer(self) -> AIOKafkaProducer:
        async with self._starting:
            if self._producer is None:
                with mapped("connect"):
                    self._producer = await start_producer(self._client)
            return self._producer

    async def _retire(self, producer: AIOKafkaProducer) -> None:
        """Let a producer end that must not be used again; once."""
        if self._producer is producer:
            self._producer = None
            await stop_producer(producer)

    @contextlib.asynccontextmanager
    async def _admin(self, doing: str) -> AsyncIterator[AIOKafkaAdminClient]:
        admin = AIOKafkaAdminClient(**self._client)
        with mapped(doing):
            try:
                await admin.start()
                yield admin
            finally:
                await admin.close()


async def _partitions(consumer: AIOKafkaConsumer, topic: str) -> list[int]:
    return sorted(await consumer._client._wait_on_metadata(topic))  # noqa: SLF001 - no public way that waits


def _check_places(places: Iterable[TopicPartition], partitions: Iterable[int]) -> None:
    known = set(partitions)
    for place in places:
        if place.partition not in known:
            raise LogUnavailableError(f"there is no {place.topic}/{place.partition}")


async def _poll(consumer: AIOKafkaConsumer, at: dict[TopicPartition, int]) -> list[RecordRange]:
    """Fetch once and say which ranges that covered; `at` moves on."""
    check_fetching(consumer)
    fetched = await consumer.getmany(timeout_ms=POLL_MS, max_records=RECORDS_PER_POLL)
    ranges = []
    for place, from_offset in at.items():
        to_offset = await consumer.position(place)
        if to_offset > from_offset:
            records = [
                LogRecord(r.offset, r.timestamp, r.key, r.value, plain_headers(r.headers))
                for r in fetched.get(place, ())
            ]
            ranges.append(RecordRange(place.partition, from_offset, to_offset, records))
            at[place] = to_offset
    return ranges
