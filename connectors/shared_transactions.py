"""Commits the appends of several partitions' writers in one transaction.

A transaction costs about the same whatever it holds, so a node should not need one for each of its
partitions. But each partition has a transactional id of its own, and that is what fences a zombie.

A shared transaction therefore has another id, and commits only if Kafka says, after its records are
written, that nobody has taken the ids of their partitions. A successor first takes the id, and then
waits for the transactions that are open in its partition. So it either sees these records, or they
are aborted. Use it only where the successors of all releases wait like that.

Sharing is never needed. A lone append, a large one, and all those of a round that was aborted go
through their partitions' own writers. So a partition that takes no writes stops no other.
"""

import asyncio
import contextlib
import math
from collections.abc import Coroutine, Sequence
from typing import Any, Final, NamedTuple

import structlog

from connectors.errors import TransactionAbortedError
from connectors.log import Append, AtomicWriter, Log, SharedWriter
from connectors.retries import Retries
from schemas.errors import DwcpError, LogError, LogUnavailableError, RecordTooLargeError

log = structlog.get_logger(__name__)

SHARED_BYTES_MAX: Final = 256 << 10  # of one partition; more is worth a transaction of its own
ROUND_S_MAX: Final = 0.25  # then the next round begins, although this one has not ended
RETRY_S: Final = 30.0  # without sharing, after a failure
ABANDONED_S: Final = 0.5  # longer than a live node keeps a transaction open
EXPIRED_S: Final = 20.0  # by then, with default settings, Kafka has aborted it


class _Request(NamedTuple):
    owner: AtomicWriter
    append: Append
    offsets: "asyncio.Future[list[int]]"


class _Part(NamedTuple):
    """What a round has for one partition, as one append."""

    owner: AtomicWriter
    append: Append
    requests: Sequence[_Request]

    @classmethod
    def of(cls, requests: Sequence[_Request]) -> "_Part":
        owner, first, _ = requests[0]
        records = [record for request in requests for record in request.append.records]
        return cls(owner, first._replace(records=records), requests)

    def succeed(self, offsets: list[int]) -> None:
        start = 0
        for request in self.requests:
            stop = start + len(request.append.records)
            if not request.offsets.done():  # else its caller was cancelled
                request.offsets.set_result(offsets[start:stop])
            start = stop

    def fail(self, error: Exception) -> None:
        for request in self.requests:
            if not request.offsets.done():
                request.offsets.set_exception(error)


class SharedTransactions:
    """For one topic. One round is under way at a time, and what comes meanwhile is the next.

    Args:
        log_: The topic's cluster.
        topic: All appends go there.
        partition_count: Of the topic.
        id_prefix: The transactional id is this and the number of one of the caller's partitions.

    Attributes:
        abort_count: Of its transactions; each may have left records and a marker.
    """

    def __init__(self, log_: Log, topic: str, partition_count: int, id_prefix: str) -> None:
        self.abort_count = 0
        self._log = log_
        self._topic = topic
        self._partitions = [(topic, number) for number in range(partition_count)]
        self._id_prefix = id_prefix
        self._waiting: dict[AtomicWriter, list[_Request]] = {}
        self._alone: dict[asyncio.Task[None], AtomicWriter] = {}  # under way
        self._writer: SharedWriter | None = None
        self._named_after: int | None = None
        self._open_at_s = -math.inf
        self._rounds: asyncio.Task[None] | None = None
        self._committing: asyncio.Task[None] | None = None  # the last shared transaction
        self._taking_id = asyncio.Lock()
        self._tasks: set[asyncio.Task[None]] = set()
        self._closing: set[asyncio.Task[None]] = set()

    async def append(self, owner: AtomicWriter, append: Append) -> list[int]:
        """As `owner.append`. Calls that overlap may be stored in any order.

        After any `LogError` but `RecordTooLargeError`, close `owner` and open another.
        """
        return await self.submit(owner, append)

    def submit(self, owner: AtomicWriter, append: Append) -> "asyncio.Future[list[int]]":
        """As `append`. All that are submitted in one turn of the event loop share a round."""
        request = _Request(owner, append, asyncio.get_running_loop().create_future())
        self._waiting.setdefault(owner, []).append(request)
        self._start_rounds()
        return request.offsets

    def take_over(self, partition: int) -> None:
        """Begin to abort a shared transaction that a partition's last owner has left open."""
        self._spawn(self._end_abandoned(partition))

    def release(self, partition: int) -> None:
        """Call it before a partition's writer is closed; its next owner may use its number."""
        for owner, requests in [*self._waiting.items()]:
            if requests[0].append.partition == partition:
                self._begin_alone(_Part.of(self._waiting.pop(owner)))
        if partition == self._named_after:
            self._drop_writer()

    async def close(self) -> None:
        """Give up what is under way; close the owners first."""
        self._drop_writer()
        self._fail_waiting()  # so that no further round begins
        for task in self._tasks:
            task.cancel()
        await asyncio.gather(*self._tasks, *self._closing, return_exceptions=True)
        self._fail_waiting()

    def _fail_waiting(self) -> None:
        while self._waiting:
            _, requests = self._waiting.popitem()
            _Part.of(requests).fail(LogUnavailableError(f"the writers of {self._topic} are closed"))

    def _spawn(self, work: Coroutine[Any, Any, None]) -> "asyncio.Task[None]":
        task = asyncio.ensure_future(work)
        self._tasks.add(task)
        task.add_done_callback(self._tasks.discard)
        return task

    def _take_parts(self) -> list[_Part]:
        """A writer that is still busy would only make this round wait for it, too."""
        busy = set(self._alone.values())
        idle = [owner for owner in self._waiting if owner not in busy]
        return [_Part.of(self._waiting.pop(owner)) for owner in idle]

    def _start_rounds(self) -> None:
        if self._waiting and (self._rounds is None or self._rounds.done()):
            self._rounds = self._spawn(self._run_rounds())

    async def _run_rounds(self) -> None:
        while parts := self._take_parts():
            await asyncio.wait(self._begin_round(parts), timeout=ROUND_S_MAX)

    def _begin_round(self, parts: list[_Part]) -> list["asyncio.Task[None]"]:
        shared = [part for part in parts if _can_share(part)] if len(parts) > 1 else []
        if len(shared) > 1 and self._writer is None:
            self._begin_opening(min(part.append.partition for part in shared))
        is_busy = self._committing is not None and not self._committing.done()
        if len(shared) <= 1 or self._writer is None or is_busy:
            return [*map(self._begin_alone, parts)]
        self._committing = self._begin(self._append_together(self._writer, shared), shared)
        owners = {part.owner for part in shared}
        alone = [part for part in parts if part.owner not in owners]
        return [self._committing, *map(self._begin_alone, alone)]

    def _begin_alone(self, part: _Part) -> "asyncio.Task[None]":
        task = self._begin(self._append_alone(part), [part])
        self._alone[task] = part.owner
        task.add_done_callback(self._on_appended_alone)
        return task

    def _on_appended_alone(self, task: "asyncio.Task[None]") -> None:
        del self._alone[task]
        self._start_rounds()

    def _begin(self, work: Coroutine[Any, Any, None], parts: list[_Part]) -> "asyncio.Task[None]":
        """Run an append, and leave none of its callers waiting, however it ends."""

        def on_done(task: "asyncio.Task[None]") -> None:
            error = LogUnavailableError("the writer is closed") if task.cancelled() else None
            if isinstance(failure := error or task.exception(), Exception):
                for part in parts:
                    part.fail(failure)

        task = self._spawn(work)
        task.add_done_callback(on_done)
        return task

    async def _append_alone(self, part: _Part) -> None:
        topic, partition, records, _, topic_id, _ = part.append
        try:
            part.succeed(await part.owner.append(topic, partition, records, topic_id=topic_id))
        except RecordTooLargeError:
            if len(part.requests) == 1:
                raise
            for request in part.requests:
                self._begin_alone(_Part.of([request]))

    async def _append_together(self, writer: SharedWriter, parts: list[_Part]) -> None:
        try:
            offsets = await writer.append_for([(part.owner, part.append) for part in parts])
        except LogError as error:
            if writer is self._writer:
                self._note_failure(error)
            if not isinstance(error, TransactionAbortedError):
                raise
            self.abort_count += 1
            for part in parts:
                self._begin_alone(part)
                # The abort may not have arrived, if the round failed for a lost coordinator.
                self._spawn(self._end_abandoned(part.append.partition))
        else:
            for part, own_offsets in zip(parts, offsets, strict=True):
                part.succeed(own_offsets)

    def _begin_opening(self, partition: int) -> None:
        if asyncio.get_running_loop().time() >= self._open_at_s:
            self._open_at_s, self._named_after = math.inf, partition
            self._spawn(self._open(partition))

    async def _open(self, partition: int) -> None:
        try:
            async with self._taking_id:
                name = f"{self._id_prefix}{partition}"
                self._writer = await self._log.open_shared_writer(name, self._partitions)
        except DwcpError as error:
            self._note_failure(error)
        else:
            self._open_at_s = -math.inf
            if self._named_after != partition:  # it was released meanwhile
                self._drop_writer()

    def _note_failure(self, error: DwcpError) -> None:
        log.info("transactions.not_shared", topic=self._topic, error=str(error))
        self._open_at_s = asyncio.get_running_loop().time() + RETRY_S
        self._drop_writer()

    def _drop_writer(self) -> None:
        writer, self._writer, self._named_after = self._writer, None, None
        if writer is not None:
            task = asyncio.ensure_future(_close_quietly(writer))
            self._closing.add(task)
            task.add_done_callback(self._closing.discard)

    async def _end_abandoned(self, partition: int) -> None:
        """Without this, the partition's readers would wait until the broker's timeout."""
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
                await (await self._log.open_shared_writer(name, self._partitions)).close()
        return bool(name)

    async def _open_offset(self, partition: int) -> int | None:
        """Return where the first open transaction begins, if there is one."""
        tp = (self._topic, partition)
        bounds = (await self._log.partition_offsets([tp]))[tp]
        if isinstance(bounds, LogError):
            raise bounds
        is_open = bounds.last_stable_offset < bounds.high_watermark
        return bounds.last_stable_offset if is_open else None


def _can_share(part: _Part) -> bool:
    return part.owner.can_share(*part.append[:2]) and part.append.size_bytes <= SHARED_BYTES_MAX


async def _close_quietly(writer: SharedWriter) -> None:
    with contextlib.suppress(LogError):
        await writer.close()
