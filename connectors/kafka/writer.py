"""The fenced writer over Kafka's transactions: one transactional id, one owner, group commit.

A transaction costs the broker three answers and a marker on every partition it touched, whatever
it holds. So appends that come while one is being committed wait, and go together into the next.
"""

import asyncio
from collections import deque
from collections.abc import Iterator, Sequence
from dataclasses import dataclass
from typing import Final, NamedTuple

from aiokafka import TopicPartition, errors

from connectors.kafka.batches import BATCH_BYTES, batch_bytes, check_size, grouped
from connectors.kafka.errors import mapped, our_error
from connectors.kafka.producers import STOP_S
from connectors.kafka.transactions import Transactions
from connectors.log import Append, NewRecord
from connectors.record_batch import ZSTD, build_batch, read_header
from schemas.errors import LogUnavailableError, WriterFencedError

GROUP_BYTES: Final = 4 << 20  # of one transaction; one larger append has one of its own


class _Part(NamedTuple):
    """What of an append goes to one partition."""

    place: TopicPartition
    batches: Sequence[bytes]
    has_records: bool

    def offsets(self, firsts: Iterator[int]) -> list[int]:
        """Take the first offset of each batch; return these, or those of all records."""
        found: list[int] = []
        for batch, first in zip(self.batches, firsts, strict=False):
            count = read_header(batch).record_count if self.has_records else 1
            found += range(first, first + count)
        return found


class _Write(NamedTuple):
    """One append that waits for its transaction."""

    parts: list[_Part]
    size_bytes: int
    done: "asyncio.Future[list[list[int]]]"


@dataclass(slots=True)
class _Claim:
    """A key that is ours: nobody else has claimed it before the offset `checked_to`."""

    place: TopicPartition
    key: bytes
    checked_to: int


class KafkaWriter:
    """See `AtomicWriter`.

    Args:
        producer: Started.
        append_timeout_s: How long a transaction goes on trying.
    """

    def __init__(self, producer: Transactions, append_timeout_s: float) -> None:
        self._producer = producer
        self._name = producer.name
        self._append_timeout_s = append_timeout_s
        self._waiting: deque[_Write] = deque()
        self._committing: asyncio.Task[None] | None = None
        self._claim: _Claim | None = None
        self._failure: BaseException | None = None
        self._is_closed = False
        self.transactions = 0

    async def append(self, topic: str, partition: int, records: Sequence[NewRecord]) -> list[int]:
        """See `FencedWriter`."""
        if not records:
            return []
        (offsets,) = await self.append_all([Append(topic, partition, records)])
        return offsets

    async def append_all(self, appends: Sequence[Append]) -> list[list[int]]:
        """See `AtomicWriter`."""
        parts = [await self._part(append) for append in appends]
        self._check_open()
        done: asyncio.Future[list[list[int]]] = asyncio.get_running_loop().create_future()
        # Seen, also when the caller was cancelled meanwhile.
        done.add_done_callback(lambda it: None if it.cancelled() else it.exception())
        self._waiting.append(_Write(parts, sum(one.size_bytes for one in appends), done))
        if self._committing is None:
            self._committing = asyncio.ensure_future(self._commit_all())
        return await asyncio.shield(done)

    async def check_partition(self, topic: str, partition: int, wanted_bytes: int = 0) -> int:
        """See `AtomicWriter`."""
        place = TopicPartition(topic, partition)
        limit = await self._batch_limit(place, wanted_bytes)
        with mapped(f"ask whether {topic}/{partition} takes writes"):
            await self._producer.partitions.check(place)
        return limit

    async def claim(self, topic: str, partition: int, key: bytes) -> int:
        """See `AtomicWriter`."""
        await self.check_partition(topic, partition)
        # With a value: compaction would remove a tombstone before an idle writer has seen it.
        (offset,) = await self.append(topic, partition, [NewRecord(key, b"")])
        self._claim = _Claim(TopicPartition(topic, partition), key, offset + 1)
        return offset

    async def close(self) -> None:
        """See `FencedWriter`."""
        if self._is_closed:
            return
        self._is_closed = True
        if self._committing is not None:
            await asyncio.wait({self._committing}, timeout=STOP_S)
            if self._committing is not None:
                self._committing.cancel()
                await asyncio.wait({self._committing})
        with mapped(f"close {self._name}"):
            await self._producer.close()

    async def _part(self, append: Append) -> _Part:
        topic, partition, records, batches, _ = append
        place = TopicPartition(topic, partition)
        largest = max((*map(batch_bytes, records), *map(len, batches)))
        limit = await self._batch_limit(place, largest)
        check_size(topic, largest, limit)
        built = [build_batch(group, ZSTD) for group in grouped(records, min(BATCH_BYTES, limit))]
        return _Part(place, built or batches, bool(records))

    async def _batch_limit(self, place: TopicPartition, wanted_bytes: int) -> int:
        self._check_open()
        with mapped(f"ask what {place.topic}/{place.partition} takes"):
            return await self._producer.partitions.batch_limit(place, wanted_bytes)

    def _check_open(self) -> None:
        if self._failure is not None:
            raise type(self._failure)(f"{self._name} failed before: {self._failure}")
        if self._is_closed:
            raise LogUnavailableError(f"{self._name} is closed")

    async def _commit_all(self) -> None:
        try:
            while self._waiting and self._failure is None:
                await self._commit_group(self._take_group())
        finally:
            self._committing = None
            for write in self._waiting:
                if not write.done.done():
                    write.done.set_exception(LogUnavailableError(f"{self._name} ended before"))
            self._waiting.clear()

    def _take_group(self) -> list[_Write]:
        group = [self._waiting.popleft()]
        room = GROUP_BYTES - group[0].size_bytes
        while self._waiting and (room := room - self._waiting[0].size_bytes) >= 0:
            group.append(self._waiting.popleft())
        return group

    async def _commit_group(self, group: list[_Write]) -> None:
        batches: dict[TopicPartition, list[bytes]] = {}
        for part in (part for write in group for part in write.parts):
            batches.setdefault(part.place, []).extend(part.batches)
        is_ending, claim = False, self._claim
        try:
            async with asyncio.timeout(self._append_timeout_s):
                offsets = await self._producer.write(batches, is_patient=claim is None)
                if claim is not None:
                    await self._check_claim(claim, batches[claim.place], offsets[claim.place][-1])
                is_ending = True
                await self._producer.end(commit=True)
        except Exception as error:  # noqa: BLE001 - those who wait raise it
            self._fail(group, error, is_ending=is_ending)
        except asyncio.CancelledError as error:
            self._fail(group, TimeoutError("the writer is closed"), is_ending=is_ending)
            raise error from None
        else:
            self.transactions += 1
            firsts = {place: iter(found) for place, found in offsets.items()}
            for write in group:
                write.done.set_result([part.offsets(firsts[part.place]) for part in write.parts])

    async def _check_claim(self, claim: _Claim, written: Sequence[bytes], last_at: int) -> None:
        """Abort the transaction if a newer claim stands before its records.

        One that stands behind them does no harm: its writer reads what this transaction wrote.
        """
        counts = [read_header(batch).record_count for batch in written]
        unseen = range(claim.checked_to, last_at + counts[-1])
        is_shared = len(unseen) > sum(counts) + 1  # one is the marker of our last transaction
        if is_shared and await self._producer.has_key(claim.place, unseen, claim.key):
            await self._producer.end(commit=False)
            raise errors.ProducerFenced
        claim.checked_to = unseen.stop

    def _fail(self, group: list[_Write], error: BaseException, *, is_ending: bool) -> None:
        doing = f"append by {self._name}"
        if isinstance(error, errors.ProducerFenced):
            failure: BaseException = WriterFencedError(
                f"{doing}: another node took over, or the broker ended a transaction that took "
                "too long"
            )
        else:
            failure = our_error(doing, error, is_definite=not is_ending)
        self._failure = failure
        for write in group:
            write.done.set_exception(failure)
