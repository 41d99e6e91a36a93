"""Keeps a compacted topic equal to the entities of one partition that this node holds.

The topic is `dwcp.merged` or the output of a table. An `Output` says what its records are, and a
`TopicLayout` where they stand.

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

So are the keys of another producer's records: `watches`. A key that belongs in another partition is
only reported: our tombstone for it would delete a live entity from consumers' tables.
"""

import asyncio
import contextlib
import math
import time
from collections.abc import Iterator, Sequence
from dataclasses import dataclass, field
from itertools import chain
from typing import Final

from connectors.log import Append, AtomicWriter, Log, NewRecord, TopicSpec
from connectors.records import record_sizes
from connectors.retries import Retries
from connectors.shared_transactions import SharedTransactions
from connectors.timing import now_s, wait_for_event
from schemas.errors import DwcpError, LogError, LogUnavailableError, WriterFencedError
from streams.cleanup_times import compaction_s
from streams.state.merged.layout import TopicLayout
from streams.state.merged.output import Delete, LeftOutError, Output, ReadContents
from streams.state.merged.records import RESERVED_VERSIONS, home_of
from streams.state.merged.repairs import Repairs
from streams.state.merged.rounds import Rounds
from streams.state.merged.takeover import POLL_S, WAIT_S, catch_up, check_not_foreign, foreign_error
from streams.state.merged.watches import (
    Bounds,
    KeyedWatch,
    OwnPartitionWatch,
    PublisherWatch,
    WatchedTopic,
)
from streams.state.partitions.lifecycle import Phase
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.snapshots.format import MergedNote

CHECK_S: Final = 5.0  # between looks whether the topic is still what we wrote to
LAYOUT_S: Final = 1.0  # between looks whether the topic can be created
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
        layout: Of the last attempt that got so far; without an id while there is no topic.
        repairs: Of damage that the watch has found.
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
        self.layout = TopicLayout("")
        self.repairs = Repairs()
        self._shared = shared
        self._log = shared.log
        self._partition = owned.number
        self._topic = shared.spec.name
        self._transactional_id = f"{shared.id_prefix}{owned.number}"
        self._changed: set[str] = set()
        self._changed_since_s = 0.0
        self._has_changed = asyncio.Event()
        self._version = 0  # the last one used
        self._watch = self._new_watch()
        self._limit_bytes = 0
        self._last_deletes: dict[int, Delete] = {}  # by partition of the topic

    @property
    def misplaced(self) -> int | None:
        """See `PublisherWatch`."""
        return self._watch.misplaced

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
        layout = await self.output.prepare(self._shared.spec, 0)
        self.layout = await self._await_layout() if layout is None else layout
        self._watch = self._new_watch()
        if self.layout.name != self._note.topic_id:
            await check_not_foreign(self._log, self._topic)
        await self.output.store_note(self._note)
        writer = await self._log.open_writer(self._transactional_id)
        try:
            await self._shared.transactions.take_over(self._partition, self.layout.key_partitions)
            for number in self.layout.partitions_for(self._partition):
                self._limit_bytes = await writer.check_partition(self._topic, number)
            await catch_up(self._log, self.owned)
            with self._following():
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

    async def _await_layout(self) -> TopicLayout:
        """Wait until the topic can be created. While there are no entities, nothing is amiss."""
        self.layout = TopicLayout("")
        with self._following():
            self.retries.clear()
            self.behind_since_s = None
            for entity_id in await self.output.outdated_ids():
                self._on_changed(entity_id)
            while True:
                self.is_filled = not self._changed
                await asyncio.sleep(LAYOUT_S)
                waited_s = now_s() - self._changed_since_s if self._changed else 0.0
                if (layout := await self.output.prepare(self._shared.spec, waited_s)) is not None:
                    self.is_filled = False
                    self.behind_since_s = self._changed_since_s if self._changed else now_s()
                    return layout

    def _new_watch(self) -> PublisherWatch:
        shared = self._shared
        kind = KeyedWatch if self.layout.key_partitions else OwnPartitionWatch
        topic = WatchedTopic(self._log, shared.rounds, shared.id_prefix, shared.transactions)
        return kind(topic, self.layout, self._partition)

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
        # The publishers of a keyed topic must not take turns, because they share one reading.
        async with contextlib.nullcontext() if self.layout.key_partitions else self._shared.reading:
            bounds = await self._watch.begin()
            contents, note = await self.output.read(self.layout, bounds), self._note
            self._watch.note_read(contents)
            self._last_deletes = dict(contents.last_deletes)
            if contents.has_foreign_records and note.topic_id != self.layout.name:
                raise foreign_error(self._topic, min(bounds))
            aborted_from = None
            if not self.layout.key_partitions:
                aborted_from = await self._doubt_aborted(contents, bounds)
            self._version = max(note.reserved, contents.highest_version, time.time_ns() // 1_000)
            reserved = self._version + RESERVED_VERSIONS
            await self.output.store_note(MergedNote(reserved, self.layout.name, aborted_from))
            for entity_id in await self.output.outdated_ids():
                self._on_changed(entity_id)

    async def _doubt_aborted(self, contents: ReadContents, bounds: Bounds) -> int | None:
        """Doubt the keys after our partition's last committed record; return where they begin."""
        start, _, end, _ = bounds[self._partition]
        aborted_from, note = contents.next_offset, self._note
        if note.topic_id == self.layout.name and note.aborted_from is not None:
            aborted_from = max(start, min(aborted_from, note.aborted_from))
        keys = await self._log.written_keys(self._topic, self._partition, aborted_from, end)
        for key in keys:
            self._on_changed(self.output.doubt(key))
        return aborted_from if keys else None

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
                await self._close_segments(writer)
                check_at_s = _next_check_s()

    async def _wait_for_change(self, until_s: float) -> None:
        self._has_changed.clear()
        await wait_for_event(self._has_changed, until_s - now_s())

    async def _close_segments(self, writer: AtomicWriter) -> None:
        """Write the last deleted entity once more, or an idle partition keeps its documents.

        Kafka compacts only closed segments, and closes one only when a record arrives.
        """
        # Our own partition is not idle while we have changes, but one of a keyed topic may be.
        if not self._last_deletes or (self._changed and not self.layout.key_partitions):
            return
        before_s = time.time_ns() / 1e9 - await self._shared.closing_s()
        due = {n: last for n, last in self._last_deletes.items() if last.time_s <= before_s}
        if not due:
            return
        for last in due.values():
            self._on_changed(self.output.doubt(last.key))
        await self._write_round(writer)
        for number, last in due.items():
            if self._last_deletes[number].key == last.key:
                del self._last_deletes[number]

    async def _check_topic(self, writer: AtomicWriter) -> None:
        """Notice what an idle writer would not: losses, foreign records, a raised size limit."""
        await self.output.confirm()
        try:
            doubtful_keys = await self._watch.doubtful_keys()
        finally:
            if self._watch.damage:
                self.repairs.note(self._watch.damage, now_s())
        for key in doubtful_keys:
            if not self.layout.key_partitions or self.output.is_ours(key):
                self._on_changed(self.output.doubt(key))
        if self.left_out:
            before, (number, *_) = self._limit_bytes, self.layout.partitions_for(self._partition)
            self._limit_bytes = await writer.check_partition(self._topic, number, before + 1)
            for entity_id in self.left_out if self._limit_bytes > before else ():
                self._on_changed(entity_id)

    async def _write_round(self, writer: AtomicWriter) -> None:
        """Write all that has changed so far."""
        entity_ids, self._changed = [*self._changed], set()
        while entity_ids:
            if self._version + TRANSACTION_RECORDS > self._note.reserved:
                reserved = self._version + RESERVED_VERSIONS
                await self.output.store_note(self._note._replace(reserved=reserved))
            await self.output.confirm()
            await self._save_repairs()
            if appends := self._take_appends(entity_ids):
                await self.owned.amender.store_verdicts()  # a successor might review differently
                await self._confirm_layout()
                if not await self._append(writer, appends):
                    # The same records again would give a version twice.
                    records = (record for append in appends for record in append.records)
                    entity_ids += (self.output.doubt(record.key or b"") for record in records)
            else:
                await asyncio.sleep(0)
        self.behind_since_s = self._changed_since_s if self._changed else None

    async def _confirm_layout(self) -> None:
        if self.layout.is_provisional:
            layout = await self.output.prepare(self._shared.spec, 0)
            if layout is None or layout.name != self.layout.name:
                raise LogUnavailableError(f"{self._topic} has a new layout, and is filled again")
            self.layout = self.layout._replace(is_provisional=False)

    def _take_appends(self, entity_ids: list[str]) -> list[Append]:
        began_s = time.thread_time()
        records = self._next_records(entity_ids)
        placed = self.layout.placed(records, self._partition) if records else {}
        for number, some in placed.items():
            if last := next((record for record in reversed(some) if record.value is None), None):
                self._last_deletes[number] = Delete(last.key or b"", time.time_ns() / 1e9)
        sending_s = BATCH_CPU_S * max(1, len(placed)) + BYTE_CPU_S * sum(record_sizes(records))
        self._shared.rounds.spend(time.thread_time() - began_s + sending_s)
        topic_id = self.layout.topic_id
        return [Append(self._topic, n, some, topic_id=topic_id) for n, some in placed.items()]

    async def _append(self, writer: AtomicWriter, appends: list[Append]) -> bool:
        """Return False if a shared transaction was aborted."""
        offsets = await self._shared.transactions.append_once(writer, self._partition, appends)
        if offsets is None:
            return False
        for append, written in zip(appends, offsets, strict=True):
            self._watch.note_written(append, written)
            self._shared.written += len(written)
        return True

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
        taken = self._take_entities(entity_ids)
        records = [*chain.from_iterable(taken.values())]
        if max(record_sizes(records), default=0) + FRAMING_BYTES > self._limit_bytes:
            taken = {key: some for key, some in taken.items() if self._fit(key, some)}
            records = [*chain.from_iterable(taken.values())]
        for entity_id in self.left_out.keys() & taken.keys():
            del self.left_out[entity_id]
        self.output.note_taken(taken)
        return records

    def _take_entities(self, entity_ids: list[str]) -> dict[str, Sequence[NewRecord]]:
        taken: dict[str, Sequence[NewRecord]] = {}
        read, records_of = self.owned.state.read, self.output.records
        size_bytes, last_version = 0, self._version + TRANSACTION_RECORDS
        while entity_ids and self._version < last_version and size_bytes < TRANSACTION_BYTES:
            if (entity_id := entity_ids.pop()) in taken:
                continue
            self._version += 1
            try:
                if (entity := read(entity_id)) is None:
                    self._check_home(entity_id)
                taken[entity_id] = records = records_of(entity_id, entity, self._version)
            except LeftOutError as error:
                self.left_out[entity_id] = str(error)
                continue
            for record in records:
                size_bytes += len(entity_id) + len(record.value or b"") + FRAMING_BYTES
        return taken

    def _check_home(self, entity_id: str) -> None:
        home = home_of(entity_id, self._shared.spec.partition_count)
        if home not in (None, self._partition):
            raise LeftOutError(
                f"belongs in partition {home}, but another producer wrote it here: delete "
                f"{self._topic}, which is then filled again"
            )

    def _fit(self, entity_id: str, records: Sequence[NewRecord]) -> bool:
        """Tell whether the topic takes an entity's records, and leave the entity out if not."""
        for size_bytes in record_sizes(records):
            if (record_bytes := size_bytes + FRAMING_BYTES) > self._limit_bytes:
                self.left_out[entity_id] = (
                    f"has {record_bytes:,} bytes: split it, or raise max.message.bytes of "
                    f"{self._topic} ({self._limit_bytes:,})"
                )
                return False
        return True


def _next_check_s() -> float:
    """Return the same moments to all publishers, so that their checks share requests."""
    return (asyncio.get_running_loop().time() // CHECK_S + 1) * CHECK_S
