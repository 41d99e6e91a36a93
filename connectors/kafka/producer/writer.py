"""The fenced writer over Kafka's transactions: one transactional id, one owner, group commit.

A transaction costs the broker three answers and a marker on every partition it touched, whatever
it holds. So appends that come while one is being committed wait, and go together into the next.

Over an `IdempotentProducer` the same steps run without a transaction; see `open_unfenced_writer`.
"""

import asyncio
from collections import deque
from collections.abc import Awaitable, Callable, Collection, Iterator, Mapping, Sequence
from functools import partial
from typing import Any, Final, NamedTuple, TypeVar

from aiokafka import errors

from connectors.batches.batch_queue import BatchQueue
from connectors.batches.record_batch import ZSTD, read_header
from connectors.errors import LogDivergedError
from connectors.kafka.connections import Lane, gather_or_cancel, shared_task
from connectors.kafka.consumer.offsets import held_back
from connectors.kafka.errors import mapped, our_error
from connectors.kafka.producer.batches import BATCH_BYTES, batch_sizes, build_batches, check_size
from connectors.kafka.producer.claims import Claim
from connectors.kafka.producer.idempotence import PIECE_BYTES_MIN, SENDING_SHARE, IdempotentProducer
from connectors.kafka.producer.producers import STOP_S
from connectors.kafka.producer.receipts import (
    WrittenEnds,
    high_watermarks,
    is_overtaken,
    read_uncommitted,
)
from connectors.kafka.producer.transactions import Transactions
from connectors.log import (
    Append,
    Checkpoint,
    EpochOffset,
    NewRecord,
    OpenTransaction,
    Outcome,
    TopicPartition,
    Written,
    claim_record,
)
from connectors.records import appended_bytes
from connectors.retries import Retries
from connectors.stalls import PROGRESS, stall_timeout
from connectors.throughput import RecentRate, Throughput
from connectors.timing import shielded
from schemas.errors import (
    LogError,
    LogUnavailableError,
    OffsetOutOfRangeError,
    OutcomeUnknownError,
    WriterFencedError,
)

GROUP_BYTES: Final = 4 << 20  # of one transaction; one larger append has one of its own
WRITING_SHARE: Final = 0.1  # of the transaction timeout; then `append_some` sends no more batches
CLAIM_FETCH_BYTES: Final = 1 << 18
WATCH_S: Final = 1.0  # between looks whether a connection has broken
SHARING_S: Final = 5.0  # after a commit of its own; see `shared_writer`
WRITING_TRIPS: Final = (
    30  # a distant broker gets batches for longer: a commit takes five round trips
)

_T = TypeVar("_T")


class _Part(NamedTuple):
    """What of an append goes to one partition."""

    place: TopicPartition
    batches: Sequence[bytes]
    records: Sequence[NewRecord]  # those in the batches, if they were built here
    limit_bytes: int
    topic_id: str

    def offsets(self, firsts: Iterator[int]) -> list[int]:
        """Take the first offset of each batch; return these, or those of all records."""
        found: list[int] = []
        for batch, first in zip(self.batches, firsts, strict=False):
            count = read_header(batch).record_count if self.records else 1
            found += range(first, first + count)
        return found


class QueuedWrite(NamedTuple):
    """One append that waits for its transaction."""

    owners: Sequence["KafkaWriter"]  # in a shared writer: for whom each part is written
    parts: list[_Part]
    size_bytes: int
    done: "asyncio.Future[list[list[int]]]"


class KafkaWriter:
    """See `AtomicWriter`.

    Args:
        producer: Started, if it is transactional.
        append_timeout_s: How long a transaction goes on trying.
        throughput: What its predecessors have learnt of the path.
        codec_id: Compresses the batches that it builds.
        name: For its errors, if the producer has no transactional id.

    Attributes:
        ends: Of what it has written.
    """

    def __init__(
        self,
        producer: IdempotentProducer,
        append_timeout_s: float,
        throughput: Throughput,
        codec_id: int = ZSTD,
        name: str = "",
    ) -> None:
        self._codec_id = codec_id
        self._sending_rate = RecentRate()
        self.ends = WrittenEnds(producer.cluster, self._check_watched)
        self._turn = asyncio.Lock()  # one transaction at a time
        self._copying: set[asyncio.Future[Any]] = set()
        self._producer = producer
        self._unfenced = producer  # for batches outside of transactions
        if producer.name:
            shared = (producer.cluster, producer.timeout_ms, producer.partitions)
            self._unfenced = IdempotentProducer(*shared)
        producer.throughput = self._unfenced.throughput = throughput
        self._unfenced.round_size = producer.round_size
        self._name = producer.name or name
        self._append_timeout_s = append_timeout_s
        self._waiting: deque[QueuedWrite] = deque()
        self._committing: asyncio.Task[None] | None = None
        self._watching: asyncio.Task[None] | None = None
        self._claims: dict[TopicPartition, Claim] = {}
        self._is_patient = True  # until its first claim
        self._failure: BaseException | None = None
        self._is_closed = False
        self.transactions = 0

    async def append(
        self, topic: str, partition: int, records: Sequence[NewRecord], *, topic_id: str = ""
    ) -> list[int]:
        """See `FencedWriter`."""
        if not records:
            return []
        (offsets,) = await self.append_all([Append(topic, partition, records, (), topic_id)])
        return offsets

    async def append_all(self, appends: Sequence[Append]) -> list[list[int]]:
        """See `AtomicWriter`."""
        return await self._enqueue(appends)

    async def append_some(
        self,
        appends: Sequence[Append],
        checkpoint_tps: Sequence[TopicPartition],
        checkpoint: Checkpoint,
    ) -> list[Written]:
        """See `AtomicWriter`."""
        self._check_open()
        parts = await self._batch_parts(appends)
        for tp in checkpoint_tps:
            await self._batch_limit(tp, 0)
        queues = self._queues(parts)
        for queue in queues.values():
            if queue.has_more and queue.must_split:
                await asyncio.to_thread(queue.prepare)
        self._check_open()
        assert len(queues) == len(appends), "one append for each partition"
        topic_ids = {part.place: part.topic_id for part in parts if part.batches}
        outside = {append[:2] for append in appends if not append.is_transactional}
        checkpoint_parts: list[_Part] = []
        ends: dict[TopicPartition, EpochOffset] = {}

        async def write_some(producer: IdempotentProducer, tps: Collection[TopicPartition]) -> None:
            timeout_s = producer.timeout_ms / 1_000
            trips_s = WRITING_TRIPS * producer.cluster.connections.least_response_s
            budget_s = max(WRITING_SHARE * timeout_s, min(SENDING_SHARE * timeout_s, trips_s))
            some = {tp: queue for tp, queue in queues.items() if tp in tps}
            ids = {tp: topic_id for tp, topic_id in topic_ids.items() if tp in tps}
            deadline_s = asyncio.get_running_loop().time() + budget_s
            ends.update(await self._write(producer, some, ids, deadline_s))

        async def write_outside() -> None:
            await self._unfenced.begin(outside, is_patient=self._is_patient)
            await write_some(self._unfenced, outside)
            await self._unfenced.end(commit=True)

        async def write() -> list[Written]:
            await write_some(self._producer, queues.keys() - outside)
            results = [queue.result(ends.get(tp)) for tp, queue in queues.items()]
            for index, append in enumerate(appends):
                if await is_overtaken(self._producer.cluster, append, results[index]):
                    results[index] = results[index]._replace(is_overtaken=True)
            checkpoints = {}
            for tp, records in zip(checkpoint_tps, checkpoint(results), strict=True):
                part = await self._part(Append(*tp, records))
                checkpoints[tp] = BatchQueue(tp, part.batches, part.limit_bytes)
                checkpoint_parts.append(part)
            # A broker that throttles the records' connection would let the transaction time out.
            await self._producer.write(checkpoints, lane=Lane.CHECKPOINTS)
            return results

        partitions = {*topic_ids.keys() - outside, *checkpoint_tps}
        first = write_outside if outside else None
        least_bytes = sum(queue.next_bytes for queue in queues.values() if queue.has_more)
        return await self._shielded(
            self._transact(partitions, write, checkpoint_parts, first, least_bytes)
        )

    def slow_bytes_per_s(self) -> int | None:
        """See `AtomicWriter`."""
        return self._sending_rate.at(asyncio.get_running_loop().time())

    async def check_partition(self, topic: str, partition: int, wanted_bytes: int = 0) -> int:
        """See `AtomicWriter`."""
        self._check_open()
        place = (topic, partition)
        limit = await self._batch_limit(place, wanted_bytes)
        with mapped(f"ask whether {topic}/{partition} takes writes"):
            await self._producer.partitions.check(place)
        return limit

    def is_writable(self, topic: str, partition: int) -> bool:
        """See `AtomicWriter`."""
        is_open = self._failure is None and not self._is_closed
        return is_open and self._producer.partitions.is_writable((topic, partition))

    def can_share(self, topic: str, partition: int) -> bool:
        """See `AtomicWriter`."""
        producer = self.transactional
        return (
            self._failure is None
            and not self._is_closed
            and asyncio.get_running_loop().time() < producer.committed_s + SHARING_S
            and producer.cluster.connections.capabilities.has_transaction_list
            and producer.partitions.refusal((topic, partition)) is None
        )

    async def claim(self, topic: str, partition: int, key: bytes, generation: bytes = b"") -> int:
        """See `AtomicWriter`."""
        await self.check_partition(topic, partition)
        record = claim_record(key, generation)
        self._claims.pop((topic, partition), None)
        (offset,) = await self.append(topic, partition, [record])
        self._claims[topic, partition] = Claim((topic, partition), record, offset + 1)
        self._is_patient = False
        return offset

    def writes_as(self, producer_id: int) -> bool:
        """Tell whether it still writes, with this producer id."""
        is_open = self._failure is None and not self._is_closed
        return is_open and self._producer.producer_id == producer_id

    async def end_hanging(self, outcomes: Mapping[OpenTransaction, Outcome]) -> None:
        """See `Transactions`."""
        await self._shielded(self._take_turn(lambda: self.transactional.end_hanging(outcomes)))

    def watch_markers(self, partitions: Collection[TopicPartition]) -> None:
        """Supply these partitions' lost markers from now on, also while nothing is written."""
        self._watching = asyncio.ensure_future(self._watch(partitions))

    async def close(self) -> None:
        """See `FencedWriter`."""
        if self._is_closed:
            return
        self._is_closed = True
        if self._watching is not None:
            self._watching.cancel()
            await asyncio.wait({self._watching})
        if tasks := {task for task in (self._committing, *self._copying) if task is not None}:
            await asyncio.wait(tasks, timeout=STOP_S)
            for task in tasks:
                task.cancel()
            await asyncio.wait(tasks)
        with mapped(f"close {self._name}"):
            await self._producer.close()

    @property
    def transactional(self) -> Transactions:
        """Its producer, unless it is an unfenced writer."""
        assert isinstance(self._producer, Transactions), "only they have markers"
        return self._producer

    async def _take_turn(self, write_markers: Callable[[], Awaitable[None]]) -> None:
        """Use the producer between two transactions; an error ends the writer."""
        try:
            async with self._turn, stall_timeout(self._append_timeout_s):
                self._check_open()
                await write_markers()
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - raised as ours
            self._failure = self._failure or self._our_error(error, is_ending=False)
            raise self._failure from None

    async def _watch(self, partitions: Collection[TopicPartition]) -> None:
        cluster, checked = self._producer.cluster, 0
        # A fence ends the writer, and with it this loop.
        retried = (LogError, WriterFencedError)
        with Retries("markers.unchecked", on=retried, writer=self._name) as retries:
            while self._failure is None and not self._is_closed:
                if (break_count := cluster.connections.break_count) != checked:
                    with retries.attempt(), mapped("look for lost transaction markers"):
                        if await held_back(cluster, partitions):
                            check = partial(self.transactional.check, partitions)
                            await self._shielded(self._take_turn(check))
                        checked = break_count
                await retries.pause(WATCH_S)

    async def _shielded(self, transaction: Awaitable[_T]) -> _T:
        """Let a transaction go on if its caller is cancelled; `close` waits for it."""
        task = shared_task(transaction)
        self._copying.add(task)
        task.add_done_callback(self._copying.discard)
        return await shielded(task)

    def _queues(self, parts: Sequence[_Part]) -> dict[TopicPartition, BatchQueue]:
        """Give each partition an equal share if the path is too slow for a batch of each."""
        room_bytes, share_bytes = self._producer.room_bytes, None
        sizes = (len(batch) for part in parts for batch in part.batches)
        if self._producer.throughput.is_limit and sum(sizes) > room_bytes:
            share_bytes = max(PIECE_BYTES_MIN, room_bytes // len(parts))
        return {
            part.place: BatchQueue(part.place, part.batches, part.limit_bytes, share_bytes)
            for part in parts
        }

    async def _batch_parts(self, appends: Sequence[Append]) -> list[_Part]:
        """Ask Kafka, in one request, only about the partitions that are not known well enough."""
        parts = {}
        for topic, partition, _, batches, topic_id, *_ in appends:
            tp = (topic, partition)
            limit = self._producer.partitions.known_limit(tp, topic_id)
            if max(map(len, batches), default=0) < limit:
                parts[tp] = _Part(tp, batches, (), limit, topic_id)
        unknown = (append for append in appends if append[:2] not in parts)
        for part in await gather_or_cancel(self._part(a, may_split=True) for a in unknown):
            parts[part.place] = part
        return [parts[append[:2]] for append in appends]

    async def _part(self, append: Append, *, may_split: bool = False) -> _Part:
        topic, partition, records, batches, topic_id, *_ = append
        place = (topic, partition)
        sizes = batch_sizes(records)
        largest = max((*sizes, *map(len, batches)), default=0)
        partitions = self._producer.partitions
        actual_id = topic_id or partitions.known_topic_id(topic)
        limit = partitions.known_limit(place, actual_id)
        if largest >= limit:
            limit = await self._batch_limit(place, largest)
            if not may_split:
                check_size(topic, largest, limit)
            with mapped(f"ask for the id of {topic}"):
                actual_id = await partitions.topic_id(place, topic_id)
        if batches:
            topic_id = actual_id
        built = build_batches(records, sizes, min(BATCH_BYTES, limit), self._codec_id)
        return _Part(place, built or batches, records, limit, topic_id)

    async def _batch_limit(self, place: TopicPartition, wanted_bytes: int) -> int:
        with mapped(f"ask what {place[0]}/{place[1]} takes"):
            return await self._producer.partitions.batch_limit(place, wanted_bytes)

    def _check_open(self) -> None:
        if self._failure is not None:
            raise self._failure.with_traceback(None)
        if self._is_closed:
            raise LogUnavailableError(f"{self._name} is closed")

    async def _enqueue(
        self, appends: Sequence[Append], owners: Sequence["KafkaWriter"] = ()
    ) -> list[list[int]]:
        self._check_open()
        parts = [await self._part(append) for append in appends]
        self._check_open()
        done: asyncio.Future[list[list[int]]] = asyncio.get_running_loop().create_future()
        size_bytes = appended_bytes(appends)
        self._waiting.append(QueuedWrite(owners, parts, size_bytes, done))
        if self._committing is None:
            self._committing = asyncio.ensure_future(self._commit_all())
        return await done  # the transaction goes on if this is cancelled

    async def _commit_all(self) -> None:
        try:
            while self._waiting and self._failure is None:
                await self._commit_group(self._take_group())
        finally:
            self._committing = None
            if self._waiting:
                self._fail_waiting(self._unsent_error())

    def _fail_waiting(self, error: LogError) -> None:
        while self._waiting:
            if not (done := self._waiting.popleft().done).done():
                done.set_exception(error)

    def _unsent_error(self) -> LogUnavailableError:
        return LogUnavailableError(f"{self._name} sent nothing, because its last append failed")

    def _take_group(self) -> list[QueuedWrite]:
        group = [self._waiting.popleft()]
        room = self._producer.room_bytes if self._producer.throughput.is_limit else GROUP_BYTES
        room = min(GROUP_BYTES, room) - group[0].size_bytes
        while self._waiting and (room := room - self._waiting[0].size_bytes) >= 0:
            group.append(self._waiting.popleft())
        return group

    async def _commit_group(self, group: list[QueuedWrite]) -> None:
        parts = [part for write in group for part in write.parts]
        batches: dict[TopicPartition, list[bytes]] = {}
        for part in parts:
            batches.setdefault(part.place, []).extend(part.batches)
        limits = {part.place: part.limit_bytes for part in parts}
        # Never below a batch's size: offsets are returned by batch, so none may be split.
        queues = {
            tp: BatchQueue(tp, some, max([limits[tp], *map(len, some)]))
            for tp, some in batches.items()
        }
        topic_ids = {part.place: part.topic_id for part in parts if part.topic_id}
        is_copy = any(part.batches and not part.records for part in parts)
        # These appends do not begin small, so only a measured rate may prolong their timeouts.
        is_slow = self._producer.throughput.is_limit
        size_bytes = sum(len(batch) for part in parts for batch in part.batches) if is_slow else 0
        try:
            await self._transact(
                queues,
                lambda: self._write(self._producer, queues, topic_ids, is_copy=is_copy),
                parts,
                least_bytes=size_bytes,
            )
        except Exception as error:  # noqa: BLE001 - those who wait raise it
            for write in group:
                if not write.done.cancelled():
                    write.done.set_exception(error)
        else:
            firsts = {tp: iter(queue.offsets) for tp, queue in queues.items()}
            for write in group:
                offsets = [part.offsets(firsts[part.place]) for part in write.parts]
                if not write.done.cancelled():
                    write.done.set_result(offsets)

    async def _transact(
        self,
        partitions: Collection[TopicPartition],
        write: Callable[[], Awaitable[_T]],
        parts: Sequence[_Part],
        write_outside: Callable[[], Awaitable[None]] | None = None,
        least_bytes: int = 0,
    ) -> _T:
        """Run one transaction; an error, or a cancellation by `close`, ends the writer.

        When `write` returns, `parts` has the records that the claims guard. The timeouts leave
        time to send `least_bytes`.
        """
        loop, producer = asyncio.get_running_loop(), self._producer
        is_ending = False
        PROGRESS.set(self._note_progress)
        try:
            async with self._turn:
                if self._failure is not None:
                    raise self._unsent_error()  # noqa: TRY301
                # A quota is waited out here, where it does not count towards the timeout.
                if (quota_s := producer.cluster.connections.throttled_until_s - loop.time()) > 0:
                    await asyncio.sleep(quota_s)
                sending_s = least_bytes / producer.throughput.bytes_per_s
                producer.allow_time(sending_s)
                self._unfenced.allow_time(sending_s)
                async with stall_timeout(max(self._append_timeout_s, 3 * sending_s)):
                    if write_outside is not None or not producer.name:
                        await self._check_claims_first(partitions)
                    if write_outside is not None:
                        await write_outside()
                    await producer.begin(partitions, is_patient=self._is_patient)
                    result = await write()
                    for claim in [*self._claims.values()]:
                        await self._check_claim(claim, parts)
                    is_ending = True
                    await producer.end(commit=True)
        except (Exception, asyncio.CancelledError) as error:  # noqa: BLE001 - raised as ours
            failure = self._our_error(error, is_ending=is_ending)
            self._failure = self._failure or failure
            raise failure from None
        self.transactions += 1
        return result

    async def _write(
        self,
        producer: IdempotentProducer,
        queues: Mapping[TopicPartition, BatchQueue],
        topic_ids: Mapping[TopicPartition, str],
        deadline_s: float | None = None,
        *,
        is_copy: bool = True,
    ) -> dict[TopicPartition, EpochOffset]:
        """Write batches, and return the confirmed ends of the partitions in `topic_ids`.

        Only a copy of batches needs them. Records that were built here are confirmed less often.
        """
        try:
            await producer.write(queues, deadline_s=deadline_s)
        except LogError as error:
            if type(error) is LogError:  # a truncated log shows as OUT_OF_ORDER_SEQUENCE_NUMBER
                await self.ends.check(topic_ids)
            raise
        if not is_copy and producer.name and self.ends.extend(producer.receipts, topic_ids):
            return {}
        return await self.ends.confirm(producer.receipts, topic_ids)

    def _note_progress(self, bytes_per_s: float) -> None:
        if bytes_per_s >= PIECE_BYTES_MIN:  # less is only the response to an earlier request
            self._sending_rate.note(bytes_per_s, asyncio.get_running_loop().time())

    def _check_watched(self) -> None:
        self._producer.check_watched()
        self._unfenced.check_watched()

    async def _check_claims_first(self, partitions: Collection[TopicPartition]) -> None:
        """Look for a successor before a write that cannot be aborted."""
        claims = {tp: claim for tp, claim in self._claims.items() if tp in partitions}
        cluster, markers = self._producer.cluster, bool(self._producer.name)

        def check_claimed() -> None:
            for refusal in filter(None, map(self._producer.partitions.refusal, claims)):
                raise refusal

        offsets = {tp: claim.checked_to for tp, claim in claims.items()}
        ends = await high_watermarks(cluster, offsets, check_claimed)
        for tp, claim in claims.items():
            if tp not in ends:  # what was deleted unseen may have fenced us
                claim.is_lost = True
            elif ends[tp] > claim.checked_to + markers:
                await self._read_others(claim, ends[tp], check_claimed)
                if markers:  # `_check_claim` takes one offset after this for our marker
                    claim.checked_to = offsets[tp]
            if claim.is_lost:
                raise errors.ProducerFenced

    async def _read_others(self, claim: Claim, end: int, before_retry: Callable[[], None]) -> None:
        producer = self._producer
        while claim.checked_to < end and not claim.is_lost:
            try:
                data = await read_uncommitted(
                    producer.cluster, claim.tp, claim.checked_to, CLAIM_FETCH_BYTES, before_retry
                )
            except OffsetOutOfRangeError:  # what was deleted unseen may have fenced us
                claim.is_lost = True
            else:
                claim.note_fetch(data, end, producer.producer_id)

    async def _check_claim(self, claim: Claim, parts: Sequence[_Part]) -> None:
        """Abort the transaction if what stands before its records fences it; see `claims`.

        A claim that stands behind them does no harm: its writer reads what this transaction wrote.
        """
        producer, tp = self._producer, claim.tp
        if tp not in producer.receipts:
            return
        headers = [receipt.header for receipt in producer.receipts[tp]]
        if headers[0].base_offset < claim.checked_to:  # truncated or recreated: the claim is gone
            raise LogDivergedError(*tp, claim.checked_to, headers[0].base_offset)
        end = headers[-1].next_offset
        markers = bool(producer.name)  # one offset is that of our last transaction
        if end - claim.checked_to > sum(header.record_count for header in headers) + markers:
            await self._read_others(claim, end, producer.check_watched)
        if claim.forbids(record for part in parts if part.place == tp for record in part.records):
            await producer.end(commit=False)
            raise errors.ProducerFenced
        claim.checked_to = end

    def _our_error(self, error: BaseException, *, is_ending: bool) -> BaseException:
        doing = f"append by {self._name}"
        if isinstance(error, errors.ProducerFenced):
            return WriterFencedError(
                f"{doing}: another node took over, or the broker ended a transaction that took "
                "too long"
            )
        if isinstance(error, asyncio.CancelledError):
            error = TimeoutError("the writer is closed")
        if is_ending and isinstance(error, LogError):
            unknown = OutcomeUnknownError(f"{doing}: {error}")
            vars(unknown).update(vars(error))  # the partition that holds up the commit
            return unknown
        return our_error(doing, error, is_definite=not is_ending)
