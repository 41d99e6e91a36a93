"""Commits the appends of several partitions' writers in one transaction.

A transaction costs about the same whatever it holds, so a node should not need one for each of its
partitions. But each partition has a transactional id of its own, and that is what fences a zombie.
A shared transaction has another id, so these rules fence it:

- A topic has a *takeover id*, which has the coordinator of all its shared ids.
- A successor takes the partition's id, and then a new epoch of the takeover id. It waits for the
  shared transactions that have begun in its partition by then.
- A shared writer notes that epoch when it opens. It writes only for owners that have committed by
  themselves since, which proves that they had no successor then.
- Once its transaction has begun, it asks for the epoch again, and aborts if that has changed.

Each side asks the coordinator only after that broker has stored its request. So even a broker that
has been replaced, and does not know it, cannot hide both from each other.

Sharing is never needed. A lone append, a large one, and all those of a transaction that was aborted
go through their partitions' own writers. So a partition that takes no writes stops no other.

In a *keyed* topic each owner writes to all partitions, and its number is only in its id. A
successor then waits for all shared transactions that have begun.

No partition can move while the takeover id has no coordinator. After a failure, or another node's
takeover, a node logs `transactions.not_shared` and does not share for `RETRY_S`. A successor aborts
a shared transaction that stays open for `ABANDONED_S`. If its commit was on its way, the outcome of
its writes is unknown.
"""

import asyncio
import contextlib
import math
from collections.abc import Collection, Coroutine, Mapping, Sequence
from typing import Any, Final

import structlog

from connectors.errors import NotSharedError, TransactionAbortedError
from connectors.log import Append, AtomicWriter, Log, SharedWriter, TopicPartition
from connectors.records import appended_bytes
from connectors.retries import Retries
from connectors.transactional_ids import id_beside
from schemas.errors import DwcpError, LogError, LogUnavailableError

log = structlog.get_logger(__name__)

SHARED_BYTES_MAX: Final = 256 << 10  # of one append; more is worth a transaction of its own
RETRY_S: Final = 30.0  # without sharing, after a failure
POLL_S: Final = 0.1  # while a predecessor's transaction is open
ABANDONED_S: Final = 0.5  # longer than a live node keeps a transaction open
EXPIRED_S: Final = 20.0  # by then, with default settings, Kafka has aborted it


class SharedTransactions:
    """Chooses the writer for each append to one topic. The writer gathers them into transactions.

    Args:
        log_: The topic's cluster.
        topic: All appends go there.
        partition_count: Of the topic, or if it is keyed, how many owners it has.
        id_prefix: How the shared ids and the takeover id begin.

    Attributes:
        abort_count: The appends that were aborted; each may have left records and a marker.
    """

    def __init__(self, log_: Log, topic: str, partition_count: int, id_prefix: str) -> None:
        self.abort_count = 0
        self._log = log_
        self._topic = topic
        self._partitions = [(topic, number) for number in range(partition_count)]
        self._is_keyed = False
        self._id_prefix = id_prefix
        self._takeover_id = f"{id_prefix}takeovers"
        # A node uses the id with the number of one of its partitions.
        self._shared_ids = [
            id_beside(self._takeover_id, f"{id_prefix}{number}-")
            for number in range(partition_count)
        ]
        self._pending_count = 0  # of appends
        self._writer: SharedWriter | None = None
        self._named_after: int | None = None
        self._open_at_s = -math.inf
        self._taking_id = asyncio.Lock()
        self._fencing = asyncio.Lock()  # a coordinator refuses a request while it stores another
        self._call_count = self._served_count = 0  # of `_fence`
        self._ongoing: Mapping[str, Collection[TopicPartition]] = {}  # at the last fence, by id
        self._aborting: asyncio.Task[None] | None = None
        self._tasks: set[asyncio.Task[None]] = set()
        self._closing: set[asyncio.Task[None]] = set()

    async def append(self, owner: AtomicWriter, append: Append) -> list[int]:
        """As `owner.append`. Calls that overlap may be stored in any order.

        After any `LogError` but `RecordTooLargeError`, close `owner` and open another.
        """
        offsets = await self.append_once(owner, append.partition, [append])
        return (await _append_alone(owner, [append]) if offsets is None else offsets)[0]

    async def append_once(
        self, owner: AtomicWriter, number: int, appends: Sequence[Append]
    ) -> list[list[int]] | None:
        """As `owner.append_all`, but return None if a shared transaction was aborted.

        `owner` then stays usable. Consumers that read uncommitted may have seen the records.

        Args:
            owner: The writer of the partition `number`.
            number: As in `take_over`.
            appends: One for each partition at most.
        """
        self._pending_count += 1
        try:
            await asyncio.sleep(0)  # the other appends of a round begin in the same turn
            if writer := self._writer_for(owner, number, appends):
                try:
                    return await self._append_shared(writer, owner, appends)
                except TransactionAbortedError:
                    return None
                except NotSharedError:
                    pass
            return await _append_alone(owner, appends)
        finally:
            self._pending_count -= 1

    async def take_over(self, partition: int, key_partitions: int = 0) -> None:
        """Fence the shared transactions of a partition's former owners; raises `LogError`.

        Call it after taking the partition's id, and before waiting for its open transactions.

        Args:
            partition: The owner's number.
            key_partitions: Of the topic, if it is keyed.
        """
        self._is_keyed = key_partitions > 0
        numbers = range(key_partitions or len(self._shared_ids))
        self._partitions = [(self._topic, number) for number in numbers]
        written = self._partitions if self._is_keyed else [(self._topic, partition)]
        self._spawn(self._end_abandoned(written))
        loop = asyncio.get_running_loop()
        began_s = loop.time()
        while names := await self._fence(partition):
            if loop.time() >= began_s + EXPIRED_S:
                raise LogUnavailableError(f"the transaction of {names[0]} is still open")
            if loop.time() >= began_s + ABANDONED_S and self._aborting not in self._tasks:
                self._aborting = self._spawn(self._abort(names[0]))
            await asyncio.sleep(POLL_S)

    def release(self, partition: int) -> None:
        """Call it before a partition's writer is closed; its next owner may use its number."""
        if partition == self._named_after:
            self._drop_writer()

    async def close(self) -> None:
        """Give up what is under way; close the owners first."""
        self._drop_writer()
        await asyncio.gather(*self._closing)  # a failure of its last transaction starts tasks
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, *self._closing, return_exceptions=True)

    def _spawn(self, work: Coroutine[Any, Any, None]) -> asyncio.Task[None]:
        self._tasks.add(task := asyncio.create_task(work))
        task.add_done_callback(self._tasks.discard)
        return task

    def _writer_for(
        self, owner: AtomicWriter, number: int, appends: Sequence[Append]
    ) -> SharedWriter | None:
        if self._pending_count <= 1 or self._fencing.locked():
            return None
        is_small = appended_bytes(appends) <= SHARED_BYTES_MAX
        if not is_small or not all(owner.can_share(*append[:2]) for append in appends):
            return None
        if self._writer is None:
            self._begin_opening(number)
        return self._writer

    async def _append_shared(
        self, writer: SharedWriter, owner: AtomicWriter, appends: Sequence[Append]
    ) -> list[list[int]]:
        try:
            return await writer.append_for([(owner, append) for append in appends])
        except NotSharedError:
            raise
        except LogError as error:
            if writer is self._writer and not self._fencing.locked():  # else we have fenced it
                self._note_failure(error)
            if isinstance(error, TransactionAbortedError):
                self.abort_count += 1
                # The abort may not have arrived, if the transaction failed for a lost coordinator.
                self._spawn(self._end_abandoned([append[:2] for append in appends]))
            raise

    def _begin_opening(self, partition: int) -> None:
        if asyncio.get_running_loop().time() >= self._open_at_s:
            self._open_at_s, self._named_after = math.inf, partition
            self._spawn(self._open(partition))

    async def _open(self, partition: int) -> None:
        try:
            async with self._taking_id:
                self._writer = await self._log.open_shared_writer(
                    self._shared_ids[partition], self._partitions, self._takeover_id
                )
        except DwcpError as error:
            self._note_failure(error)
        else:
            self._open_at_s = -math.inf
            if self._named_after != partition:  # it was dropped meanwhile
                self._drop_writer()

    def _note_failure(self, error: DwcpError) -> None:
        log.info("transactions.not_shared", topic=self._topic, error=str(error))
        self._open_at_s = asyncio.get_running_loop().time() + RETRY_S
        self._drop_writer()

    def _drop_writer(self) -> None:
        writer, self._writer, self._named_after = self._writer, None, None
        if writer is not None:
            self._closing.add(task := asyncio.create_task(_close_quietly(writer)))
            task.add_done_callback(self._closing.discard)

    async def _fence(self, partition: int) -> list[str]:
        """Take a new epoch; return the shared ids whose open transactions have the partition."""
        self._call_count = number = self._call_count + 1
        async with self._fencing:
            if self._served_count < number:  # one epoch serves all who called before it was taken
                number, names = self._call_count, self._shared_ids
                self._ongoing = await self._log.announce_takeover(self._takeover_id, names)
                self._served_count = number
                self._drop_writer()  # not earlier: its commit may wait for the same coordinator
        if self._is_keyed:
            return [name for name in self._ongoing if name != self._takeover_id]
        return [name for name, tps in self._ongoing.items() if (self._topic, partition) in tps]

    async def _abort(self, name: str) -> None:
        with contextlib.suppress(DwcpError):  # the next poll tries again
            async with self._taking_id:
                await self._take_id(name)

    async def _take_id(self, name: str) -> None:
        await (await self._log.open_shared_writer(name, self._partitions)).close()

    async def _end_abandoned(self, tps: Collection[TopicPartition]) -> None:
        """Abort a shared transaction that holds up the readers of these partitions."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + EXPIRED_S
        retries = Retries(
            "transaction.not_ended", on=LogUnavailableError, is_optional=True, topic=self._topic
        )
        with contextlib.suppress(DwcpError), retries:
            while loop.time() < deadline_s:
                with retries.attempt():
                    if await self._try_ending(tps):
                        return
                await retries.pause(ABANDONED_S)

    async def _try_ending(self, tps: Collection[TopicPartition]) -> bool:
        """Return False if no coordinator says whose transaction is open."""
        if not (offsets := await self._open_offsets(tps)):
            return True
        await asyncio.sleep(ABANDONED_S)
        names = set()
        async with self._taking_id:
            for tp, offset in offsets.items() & (await self._open_offsets(offsets)).items():
                producer = await self._log.transactional_producer(tp, offset)
                names.add((producer and producer.transactional_id) or "")
            for name in names:
                if name.startswith(self._id_prefix):
                    await self._take_id(name)
        return all(names)

    async def _open_offsets(self, tps: Collection[TopicPartition]) -> dict[TopicPartition, int]:
        """Return where the first open transaction begins, in each partition that has one."""
        offsets = {}
        for tp, bounds in (await self._log.partition_offsets(tps)).items():
            if isinstance(bounds, LogError):
                raise bounds
            if bounds.last_stable_offset < bounds.high_watermark:
                offsets[tp] = bounds.last_stable_offset
        return offsets


async def _append_alone(owner: AtomicWriter, appends: Sequence[Append]) -> list[list[int]]:
    if len(appends) > 1:
        return await owner.append_all(appends)
    return [await owner.append(*appends[0][:3], topic_id=appends[0].topic_id)]


async def _close_quietly(writer: SharedWriter) -> None:
    with contextlib.suppress(LogError):
        await writer.close()
