"""Keeps one partition of a compacted topic equal to the entities that this node holds.

The topic is `dwcp.merged` or the output of a table. An `Output` says what its records are.

Nothing is queued. Applying only notes the ids that changed, and each round writes the entities as
they are then. After any failure all is forgotten: the next attempt compares the topic with the
entities, as after a takeover, and writes the difference.

Each partition has a task of its own, so none waits for another. They write at the same moments:
`rounds`.

The topic has a transactional id of its own, so that its trouble never blocks snapshots. That id is
taken between two writes to `dwcp.snapshots`. The first keeps a node that has lost the partition
from fencing its successor. The second proves that every successor will fence us, not we it.
A round's partitions share a transaction, which a takeover fences too: `shared_transactions`.

A document never goes back, because only what a successor would also arrive at is written: nothing
until all is applied that our predecessor can have seen, and no repair before it is in a snapshot.

Consumers that read uncommitted have seen the records of a predecessor's aborted transaction. Those
keys are written again, even if their committed records are right.

Another producer's records show as offsets that our records and commit markers do not account for.
All keys since the last check are then written again. A key that belongs in another partition is
only reported: our tombstone for it would delete a live entity from consumers' tables.
"""

import asyncio
import contextlib
import math
import time
from collections.abc import Iterator, Mapping, Sequence
from dataclasses import dataclass, field
from typing import Final

import structlog

from connectors.log import (
    Append,
    AtomicWriter,
    Log,
    NewRecord,
    Outcome,
    PartitionOffsets,
    TopicPartition,
    TopicSpec,
    record_sizes,
)
from connectors.retries import Retries
from connectors.shared_transactions import SharedTransactions
from connectors.timing import now_s, wait_for_event
from schemas.errors import DwcpError, LogError, LogUnavailableError, WriterFencedError
from streams.cleanup_times import compaction_s
from streams.state.merged.output import Contents, Delete, LeftOutError, Output
from streams.state.merged.records import RESERVED_VERSIONS, home_of
from streams.state.merged.rounds import Rounds
from streams.state.merged.takeover import (
    POLL_S,
    WAIT_S,
    catch_up,
    check_not_foreign,
    foreign_error,
    prepare_topic,
)
from streams.state.partitions.lifecycle import Phase
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.snapshots.format import MergedNote

log = structlog.get_logger(__name__)

CHECK_S: Final = 5.0  # between looks whether the topic is still what we wrote to
RETRY_S: Final = 3.0  # after an error that does not pass by itself
SETTINGS_S: Final = 10.0  # between looks at the topic's settings, while a delete awaits compaction
TRANSACTION_RECORDS: Final = 2_000
TRANSACTION_BYTES: Final = 2 << 20
FRAMING_BYTES: Final = 128  # of a batch with one record, at most
BATCH_CPU_S: Final = 0.000_5  # a partition's share of a transaction
BYTE_CPU_S: Final = 8e-9  # to pack, compress and send it


@dataclass(slots=True)
class Publishing:
    """What a node's publishers of one topic share.

    Attributes:
        id_prefix: How the transactional ids begin that write to the topic.
        reading: Held while a partition is compared with its entities.
        written: Records, since the start.
    """

    log: Log
    spec: TopicSpec
    id_prefix: str
    rounds: Rounds
    transactions: SharedTransactions
    reading: asyncio.Semaphore
    written: int = 0
    _closing_s: float = field(default=math.inf, init=False)
    _described_s: float = field(default=-math.inf, init=False)

    async def closing_s(self) -> float:
        """Return how long after a delete its segment is closed, by the topic's own settings."""
        now_s, topic = asyncio.get_running_loop().time(), self.spec.name
        if now_s >= self._described_s + SETTINGS_S:
            self._described_s = now_s
            with contextlib.suppress(LogError):  # no reason to compare the whole topic again
                self._closing_s = compaction_s((await self.log.inspect_topics([topic])).get(topic))
        return self._closing_s


class MergedPublisher:
    """The publisher of one partition.

    Attributes:
        retries: Has the last attempt's error, until another has caught up.
        is_filled: The topic has been made equal to the entities, and follows them.
        behind_since_s: Since when something is waiting to be written, by the event loop's clock.
        left_out: Why an entity cannot be written, by id. Its last record stays.
    """

    def __init__(self, shared: Publishing, owned: OwnedPartition, output: Output) -> None:
        self.owned = owned
        self.output = output
        # An attempt proves that the partition is still ours before it opens a writer.
        self.retries = Retries(
            "merged.failed",
            on=(DwcpError, WriterFencedError),
            has_own_status=True,
            partition=owned.number,
        )
        self.is_filled = False
        self.behind_since_s: float | None = asyncio.get_running_loop().time()
        self.left_out: dict[str, str] = {}
        self._shared = shared
        self._log = shared.log
        self._partition = owned.number
        self._topic = shared.spec.name
        self._tp = (self._topic, owned.number)
        self._transactional_id = f"{shared.id_prefix}{owned.number}"
        self._changed: set[str] = set()
        self._changed_since_s = 0.0
        self._has_changed = asyncio.Event()
        self._version = 0  # the last one used
        self._topic_id = ""
        self._offsets = range(0)  # that the partition had, as far as we know
        self._unchecked = range(0)  # since the last check, if nobody else has written
        self._uncommitted = range(0)  # at the last check
        self._abort_count = shared.transactions.abort_count  # when records were last superseded
        self._limit_bytes = 0
        self._last_delete: Delete | None = None

    async def run(self) -> None:
        """Publish until cancelled, or until the partition is lost."""
        with self.retries:
            while self.owned.phase is Phase.ACTIVE:
                with self.retries.attempt():
                    await self._attempt()
                self.is_filled = False
                if self.behind_since_s is None:
                    self.behind_since_s = asyncio.get_running_loop().time()
                self.output.forget()  # by the next attempt, compaction may have removed tombstones
                await self.retries.pause(RETRY_S)

    async def _attempt(self) -> None:
        await self.output.begin()
        await prepare_topic(self._log, self._shared.spec, self._note)
        self._topic_id = (await self._log.topic_ids([self._topic]))[self._topic]
        if self._topic_id != self._note.topic_id:
            await check_not_foreign(self._log, self._topic)
        await self.output.store_note(self._note)
        writer = await self._log.open_writer(self._transactional_id)
        try:
            await self._shared.transactions.take_over(self._partition)
            self._limit_bytes = await writer.check_partition(self._topic, self._partition)
            await catch_up(self._log, self.owned)
            with self._following():
                async with self._shared.reading:
                    await self._compare()
                await self._write_round(writer)
                if self._note.aborted_from is not None:
                    await self.output.store_note(self._note._replace(aborted_from=None))
                self.retries.clear()
                self.is_filled = True
                await self._follow(writer)
        finally:
            self._shared.transactions.release(self._partition)
            await writer.close()

    @property
    def _note(self) -> MergedNote:
        return self.output.note

    @contextlib.contextmanager
    def _following(self) -> Iterator[None]:
        try:
            with self.output.following(self._on_changed):
                yield
        finally:
            self._changed.clear()
            self.left_out.clear()

    def _on_changed(self, entity_id: str) -> None:
        if not self._changed:
            self._changed_since_s = asyncio.get_running_loop().time()
            if self.behind_since_s is None:
                self.behind_since_s = self._changed_since_s
            self._has_changed.set()
        self._changed.add(entity_id)

    async def _compare(self) -> None:
        """Reserve versions, and note as changed whatever the topic has wrong."""
        contents, note = await self._read(), self._note
        self._last_delete = contents.last_delete
        is_known = note.topic_id == self._topic_id
        if contents.has_foreign_records and not is_known:
            raise foreign_error(self._topic, self._partition)
        aborted_from = contents.next_offset
        if is_known and note.aborted_from is not None:
            aborted_from = max(self._offsets.start, min(aborted_from, note.aborted_from))
        keys = await self._log.written_keys(
            self._topic, self._partition, aborted_from, self._offsets.stop
        )
        self._version = max(note.reserved, contents.highest_version, time.time_ns() // 1_000)
        reserved = self._version + RESERVED_VERSIONS
        await self.output.store_note(
            MergedNote(reserved, self._topic_id, aborted_from if keys else None)
        )
        for key in keys:
            self._on_changed(self.output.doubt(key))
        for entity_id in await self.output.outdated_ids():
            self._on_changed(entity_id)

    async def _read(self) -> Contents:
        bounds = self._own(await self._log.partition_offsets([self._tp]))
        start, stable, end, _ = bounds
        if stable < end:
            await self._end_hanging()  # the next attempt finds its marker
            raise LogUnavailableError(
                f"{self._topic}/{self._partition} has an open transaction at offset {stable}"
            )
        self._offsets = range(start, end)
        self._unchecked = range(end, end)
        return await self.output.read(self._topic_id, bounds)

    async def _end_hanging(self) -> None:
        prefix = self._shared.id_prefix
        if not await self._log.end_hanging_transactions({self._tp: None}, prefix):
            return
        if undecided := await self._log.undecided_transactions([self._tp], prefix):
            # Nothing is lost: the next attempt writes whatever the topic lacks of the entities.
            await self._log.decide_transactions(undecided, Outcome.ABORT)
            raise LogUnavailableError(
                f"{self._topic}/{self._partition} has lost a transaction's marker, and is "
                "filled again"
            )

    def _own(
        self, offsets: Mapping[TopicPartition, PartitionOffsets | LogError]
    ) -> PartitionOffsets:
        bounds = offsets[self._tp]
        if isinstance(bounds, LogError):
            raise bounds
        return bounds

    async def _follow(self, writer: AtomicWriter) -> None:
        loop = asyncio.get_running_loop()
        check_at_s = _next_check_s()
        while self.owned.phase is Phase.ACTIVE:
            if not self._changed:
                await self._wait_for_change(check_at_s)
            if self._changed:
                await self._shared.rounds.next_round()
            if self._changed and self.owned.phase is Phase.ACTIVE:
                await self._write_round(writer)
            if loop.time() >= check_at_s:
                await self._check_topic(writer)
                await self._close_segment(writer)
                check_at_s = _next_check_s()

    async def _wait_for_change(self, until_s: float) -> None:
        self._has_changed.clear()
        await wait_for_event(self._has_changed, until_s - now_s())

    async def _close_segment(self, writer: AtomicWriter) -> None:
        """Write the last deleted entity once more, or an idle partition keeps its documents.

        Kafka compacts only closed segments, and closes one only when a record arrives.
        """
        last = self._last_delete
        if self._changed or last is None:
            return
        due_s = last.time_s + await self._shared.closing_s()
        if time.time_ns() / 1e9 < due_s:
            return
        self._last_delete = None
        self._on_changed(self.output.doubt(last.key))
        await self._write_round(writer)
        if self._last_delete is not None and self._last_delete.key == last.key:
            self._last_delete = None

    async def _check_topic(self, writer: AtomicWriter) -> None:
        """Notice what an idle writer would not: losses, foreign records, a raised size limit."""
        await self.output.confirm()
        check = await self._shared.rounds.check(self._partition)
        if check.topic_id != self._topic_id:
            raise LogUnavailableError(f"{self._topic} was recreated, and is filled again")
        start, stable, end, _ = self._own(check.offsets)
        if start > self._offsets.start or end < self._offsets.stop:
            raise LogUnavailableError(
                f"{self._topic}/{self._partition} has lost records, and is filled again"
            )
        uncommitted_before, self._uncommitted = self._uncommitted, range(stable, end)
        if stable < end and self._uncommitted == uncommitted_before:
            await self._end_hanging()
        if end > self._unchecked.stop:
            await self._supersede(range(self._unchecked.start, end))
        elif stable == end == self._unchecked.stop:  # a pending marker could hide a record
            self._unchecked = range(end, end)
        if self.left_out:
            before = self._limit_bytes
            self._limit_bytes = await writer.check_partition(
                self._topic, self._partition, before + 1
            )
            for entity_id in self.left_out if self._limit_bytes > before else ():
                self._on_changed(entity_id)

    async def _supersede(self, offsets: range) -> None:
        """Note all keys at these offsets as changed, also those of aborted records."""
        abort_count = self._shared.transactions.abort_count
        if abort_count == self._abort_count:  # else they may be our own
            log.warning("merged.foreign_records", partition=self._partition, after=offsets.start)
        self._abort_count = abort_count
        keys = await self._log.written_keys(
            self._topic, self._partition, offsets.start, offsets.stop
        )
        self._unchecked = range(offsets.stop, offsets.stop)
        for key in keys:
            self._on_changed(self.output.doubt(key))

    async def _write_round(self, writer: AtomicWriter) -> None:
        """Write all that has changed so far."""
        entity_ids, self._changed = [*self._changed], set()
        while entity_ids:
            if self._version + TRANSACTION_RECORDS > self._note.reserved:
                reserved = self._version + RESERVED_VERSIONS
                await self.output.store_note(self._note._replace(reserved=reserved))
            await self.output.confirm()
            await self._save_repairs()
            if records := self._take_records(entity_ids):
                await self.owned.amender.store_verdicts()  # a successor might review differently
                append = Append(*self._tp, records, topic_id=self._topic_id)
                if offsets := await self._shared.transactions.append_once(writer, append):
                    self._note_written(offsets)
                else:  # the same records again would give a version twice
                    entity_ids += (self.output.doubt(record.key or b"") for record in records)
            else:
                await asyncio.sleep(0)
        self.behind_since_s = self._changed_since_s if self._changed else None

    def _take_records(self, entity_ids: list[str]) -> list[NewRecord]:
        began_s = time.thread_time()
        records = self._next_records(entity_ids)
        sending_s = BATCH_CPU_S + BYTE_CPU_S * sum(record_sizes(records))
        self._shared.rounds.spend(time.thread_time() - began_s + sending_s)
        return records

    def _note_written(self, offsets: list[int]) -> None:
        self._offsets = range(self._offsets.start, offsets[-1] + 1)
        taken = len(offsets) + 1  # with the commit marker
        self._unchecked = range(self._unchecked.start, self._unchecked.stop + taken)
        self._shared.written += len(offsets)

    async def _save_repairs(self) -> None:
        """Return at a moment when no replay could bring back less than the entities hold."""
        deadline_s = asyncio.get_running_loop().time() + WAIT_S
        while self.owned.has_unsaved_merges:
            is_late = asyncio.get_running_loop().time() > deadline_s
            if is_late or self.owned.phase is not Phase.ACTIVE:
                raise LogUnavailableError("state that came from a peer is in no snapshot yet")
            await asyncio.sleep(POLL_S)  # repairs come in series
            await self.owned.snapshot()

    def _next_records(self, entity_ids: list[str]) -> list[NewRecord]:
        """Take the entities of one transaction from the list, and return their records."""
        records: list[NewRecord] = []
        size_bytes, last_version = 0, self._version + TRANSACTION_RECORDS
        while entity_ids and self._version < last_version and size_bytes < TRANSACTION_BYTES:
            entity_id = entity_ids.pop()
            self._version += 1
            try:
                written = self._records_of(entity_id)
                for record in written:
                    record_bytes = record.size_bytes + FRAMING_BYTES
                    size_bytes += record_bytes
                    self._check_size(record_bytes)
            except LeftOutError as error:
                self.left_out[entity_id] = str(error)
                continue
            self.left_out.pop(entity_id, None)
            self.output.note_taken(entity_id, written)
            records += written
            if written and written[0].value is None:
                self._last_delete = Delete(written[0].key or b"", time.time_ns() / 1e9)
        return records

    def _records_of(self, entity_id: str) -> Sequence[NewRecord]:
        entity = self.owned.state.read(entity_id)
        if entity is None:
            home = home_of(entity_id, self._shared.spec.partition_count)
            if home not in (None, self._partition):
                raise LeftOutError(
                    f"belongs in partition {home}, but another producer wrote it here: delete "
                    f"{self._topic}, which is then filled again"
                )
        return self.output.records(entity_id, entity, self._version)

    def _check_size(self, record_bytes: int) -> None:
        if record_bytes > self._limit_bytes:
            raise LeftOutError(
                f"has {record_bytes:,} bytes: split it, or raise max.message.bytes of "
                f"{self._topic} ({self._limit_bytes:,})"
            )


def _next_check_s() -> float:
    """Return the same moments to all publishers, so that their checks share requests."""
    return (asyncio.get_running_loop().time() // CHECK_S + 1) * CHECK_S
