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

No partition can move while the takeover id has no coordinator. After a failure, or another node's
takeover, a node logs `transactions.not_shared` and does not share for `RETRY_S`. A successor aborts
a shared transaction that stays open for `ABANDONED_S`. If its commit was on its way, the outcome of
its writes is unknown.
"""

import asyncio
import contextlib
import math
from collections.abc import Collection, Coroutine, Mapping
from typing import Any, Final

import structlog

from connectors.errors import NotSharedError, TransactionAbortedError
from connectors.log import Append, AtomicWriter, Log, SharedWriter, TopicPartition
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
        partition_count: Of the topic.
        id_prefix: How the shared ids and the takeover id begin.

    Attributes:
        abort_count: The appends that were aborted; each may have left records and a marker.
    """

    def __init__(self, log_: Log, topic: str, partition_count: int, id_prefix: str) -> None:
        self.abort_count = 0
        self._log = log_
        self._topic = topic
        self._partitions = [(topic, number) for number in range(partition_count)]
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
        offsets = await self.append_once(owner, append)
        return await _append_alone(owner, append) if offsets is None else offsets

    async def append_once(self, owner: AtomicWriter, append: Append) -> list[int] | None:
        """As `append`, but return None if a shared transaction was aborted. `owner` stays usable.

        Consumers that read uncommitted may have seen the aborted records.
        """
        self._pending_count += 1
        try:
            await asyncio.sleep(0)  # the other appends of a round begin in the same turn
            if writer := self._writer_for(owner, append):
                try:
                    return await self._append_shared(writer, owner, append)
                except TransactionAbortedError:
                    return None
                except NotSharedError:
                    pass
            return await _append_alone(owner, append)
        finally:
            self._pending_count -= 1

    async def take_over(self, partition: int) -> None:
        """Fence the shared transactions of a partition's former owners; raises `LogError`.

        Call it after taking the partition's id, and before waiting for its open transactions.
        """
        self._spawn(self._end_abandoned(partition))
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

    def _writer_for(self, owner: AtomicWriter, append: Append) -> SharedWriter | None:
        is_worthwhile = self._pending_count > 1 and append.size_bytes <= SHARED_BYTES_MAX
        if not is_worthwhile or self._fencing.locked() or not owner.can_share(*append[:2]):
            return None
        if self._writer is None:
            self._begin_opening(append.partition)
        return self._writer

    async def _append_shared(
        self, writer: SharedWriter, owner: AtomicWriter, append: Append
    ) -> list[int]:
        try:
            return (await writer.append_for([(owner, append)]))[0]
        except NotSharedError:
            raise
        except LogError as error:
            if writer is self._writer and not self._fencing.locked():  # else we have fenced it
                self._note_failure(error)
            if isinstance(error, TransactionAbortedError):
                self.abort_count += 1
                # The abort may not have arrived, if the transaction failed for a lost coordinator.
                self._spawn(self._end_abandoned(append.partition))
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
        return [name for name, tps in self._ongoing.items() if (self._topic, partition) in tps]

    async def _abort(self, name: str) -> None:
        with contextlib.suppress(DwcpError):  # the next poll tries again
            async with self._taking_id:
                await self._take_id(name)

    async def _take_id(self, name: str) -> None:
        await (await self._log.open_shared_writer(name, self._partitions)).close()

    async def _end_abandoned(self, partition: int) -> None:
        """Abort a shared transaction that holds up a partition's readers."""
        loop = asyncio.get_running_loop()
        deadline_s = loop.time() + EXPIRED_S
        retries = Retries(
            "transaction.not_ended", on=LogUnavailableError, is_optional=True, topic=self._topic
        )
        with contextlib.suppress(DwcpError), retries:
            while loop.time() < deadline_s:
                with retries.attempt():
                    if await self._try_ending(partition):
                        return
                await retries.pause(ABANDONED_S)

    async def _try_ending(self, partition: int) -> bool:
        """Return False if no coordinator says whose transaction is open."""
        if (offset := await self._open_offset(partition)) is None:
            return True
        await asyncio.sleep(ABANDONED_S)
        async with self._taking_id:
            if offset != await self._open_offset(partition):
                return True
            producer = await self._log.transactional_producer((self._topic, partition), offset)
            name = (producer and producer.transactional_id) or ""
            if name.startswith(self._id_prefix):
                await self._take_id(name)
        return bool(name)

    async def _open_offset(self, partition: int) -> int | None:
        """Return where the first open transaction begins, if there is one."""
        tp = (self._topic, partition)
        bounds = (await self._log.partition_offsets([tp]))[tp]
        if isinstance(bounds, LogError):
            raise bounds
        is_open = bounds.last_stable_offset < bounds.high_watermark
        return bounds.last_stable_offset if is_open else None


async def _append_alone(owner: AtomicWriter, append: Append) -> list[int]:
    return await owner.append(*append[:3], topic_id=append.topic_id)


async def _close_quietly(writer: SharedWriter) -> None:
    with contextlib.suppress(LogError):
        await writer.close()
