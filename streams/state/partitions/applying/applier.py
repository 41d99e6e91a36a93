"""Brings the records of one partition into the order in which they must be applied.

A partition has two topics. `dwcp.state` is *our log*, with this region's changes, and
`dwcp.replica.state` holds copies of the other regions' logs. Their records come in two ways:

- The consumer delivers them: `RecordApplier.apply`. That is the usual way.
- The partition reads them from Kafka itself, which is a *replay*. It does so in a recovery, where
  the consumer has left a gap, after a pause, and when somebody cannot wait for the consumer.

Both ways may bring the same record, even at the same time. That needs no lock, because the version
vector turns the second into a duplicate. What must never happen is a hole, because the vector
would then take the missing records for duplicates too.

A record that cannot be applied yet *pauses* its topic. Later records are then only searched for an
operator's decision to skip it. When the pause ends, they are replayed.

`record_steps` decides what to do with a delivered record, and `runs` changes the entities.
"""

import asyncio
import contextlib
import math
import time
from collections import Counter
from collections.abc import Mapping, Sequence
from itertools import takewhile
from typing import Final

import structlog

from connectors.errors import CorruptBatchError
from connectors.log import LogRecord
from schemas.errors import LogError
from schemas.log_trouble import CorruptLogError, RetentionOverrunError
from schemas.state_records import MARK
from streams.state.crdt.partition import PartitionState
from streams.state.partitions.appending.amender import Amender
from streams.state.partitions.applying.record_steps import RecordStep, next_step
from streams.state.partitions.applying.runs import RunApplier
from streams.state.partitions.context import PartitionContext
from streams.state.partitions.lifecycle import Lifecycle, Phase
from streams.topics import REPLICA, STATE

log = structlog.get_logger(__name__)

CONSUMER_S: Final = 0.05  # that we wait for the consumer, before we read from Kafka ourselves


class RecordApplier:
    """The applier feeds one partition with the records of both topics, each in order.

    There is also an order between the topics. For example, a producer here
    sets `/n` to 0, and a moment later another region's add to `/n` arrives. The consumer may
    deliver the add first. The review of the set would then take the add for a write that the
    producer had seen, and reset it. So our log is applied to its end before any copy is. Only if
    our log is paused or cannot be read do the copies go on without it.

    Attributes:
        positions: The next offset to apply, by topic.
        pauses: The topics of which nothing is applied now, and why.
        hidden: The records of our log that are appended, but cannot be reviewed yet.
        letters: The dead letters of applied records. They are written after each portion.
    """

    def __init__(
        self,
        context: PartitionContext,
        state: PartitionState,
        lifecycle: Lifecycle,
        amender: Amender,
        runs: RunApplier,
    ) -> None:
        self.positions = runs.positions
        self.pauses = runs.pauses
        self.hidden = runs.hidden
        self.letters = runs.letters
        self._context = context
        self._region = context.view.region
        self._state = state
        self._partition = state.partition
        self._lifecycle = lifecycle
        self._amender = amender
        self._runs = runs
        self._catch_up_step: asyncio.Event | None = None  # of the task at work; set when it ends
        self._ended_pauses = Counter[str]()  # by topic; another task may end one at any `await`
        self._caught_up_end = 0  # the end of the last replay that `catch_up` has begun
        self._replica_start = 0  # the snapshot's position in the replica topic

    def seek(self, replica_offset: int) -> None:
        """Start from a snapshot that has just been loaded."""
        self.positions[STATE] = self._state.vector.get(self._region, 0)
        self.positions[REPLICA] = replica_offset
        self._replica_start = replica_offset

    async def apply(
        self, topic: str, records: Sequence[LogRecord], fetched_s: float, gap_from: int | None
    ) -> None:
        """Apply a batch from the consumer, and replay what the consumer has left out.

        Args:
            topic: Our log or the replica topic.
            records: Some may have been delivered before.
            fetched_s: A moment of `time.monotonic` at which the records were in the topic.
            gap_from: From this offset to the first record, Kafka has no committed record. So if
                it is not above our position, the consumer has left nothing out. None if unknown.
        """
        index = 0
        while index < len(records) and self._lifecycle.phase is not Phase.CLOSED:
            record = records[index]
            if index > 0 and gap_from is not None:
                gap_from = records[index - 1].offset + 1
            match self._next_step(topic, record, gap_from):
                case RecordStep.APPLY:
                    index += await self._apply_run(topic, records, index, fetched_s)
                case RecordStep.SKIP:
                    index += 1
                case RecordStep.WAIT:
                    await self._apply_run(topic, (record,))  # paused, so it is only searched
                    if not self._end_pause(topic):  # otherwise the record gets another step
                        index += 1
                case RecordStep.REPLAY_GAP:
                    await self.replay(topic, record.offset)
                    if topic in self.pauses:  # by a record in the gap
                        index += 1
                    else:
                        index += await self._apply_run(topic, records, index, fetched_s)
                case RecordStep.REPLAY_DAMAGED:  # the consumer could not read it
                    await self.replay(topic, record.offset + 1)
                    index += 1
        await self.letters.write()

    async def replay(self, topic: str, end: int) -> int:
        """Read a topic from our position up to `end`, apply it, and return the number of records.

        Raises:
            RetentionOverrunError: The log begins after our position.
            CorruptLogError: A batch is damaged; all before it was applied.
        """
        await self.letters.write()  # of the records before a gap, which may stop the partition
        kafka, partition = self._context.log, self._partition
        position = self.positions[topic]
        start = (await kafka.start_offsets(topic, [partition]))[partition]
        if position < start:
            raise RetentionOverrunError(topic, partition, position, start)
        count = 0
        began_s = time.monotonic()
        ended_before = self._ended_pauses[topic]
        try:
            async for portion in self._context.bulk.portions(topic, partition, position, end):
                index = 0
                while index < len(portion) and self._ended_pauses[topic] == ended_before:
                    index += await self._apply_run(topic, portion, index, began_s)
                await self.letters.write()
                count += len(portion)
        except CorruptBatchError as error:
            raise CorruptLogError(topic, partition, error.args[0]) from error
        self._end_pause(topic)  # one record may have paused the topic, and a later one ends that
        if self._ended_pauses[topic] != ended_before:  # the paused records are not applied yet
            return count + await self.replay(topic, end)
        if topic not in self.pauses:  # the last offsets before `end` may hold no record
            self.positions[topic] = max(self.positions[topic], end)
        return count

    async def replay_by_time(self, ends: Mapping[str, int]) -> int:
        """Replay our log with the copies between its records, and return the number of records.

        A killed owner leaves changes without a review, and nobody knows what it had merged when
        each of them came. The best guess is all copies that are not younger than the change. The
        copies after our last record are left for `replay`.
        """
        bulk, partition = self._context.bulk, self._partition
        own_log = bulk.records(STATE, partition, self.positions[STATE], ends[STATE])
        copies = bulk.records(REPLICA, partition, self.positions[REPLICA], ends[REPLICA])
        count = 0

        async def apply(topic: str, record: LogRecord) -> None:
            nonlocal count
            await self._apply_run(topic, (record,))
            count += 1
            if self.letters.are_many:
                await self.letters.write()

        with contextlib.suppress(CorruptBatchError):  # the `replay` that follows reports it
            async with contextlib.aclosing(own_log), contextlib.aclosing(copies):
                copy = await anext(copies, None)
                async for record in own_log:
                    while copy is not None and copy.record_time_ms <= record.record_time_ms:
                        await apply(REPLICA, copy)
                        copy = await anext(copies, None)
                    await apply(STATE, record)
        await self.letters.write()
        return count

    def has_reached(self, end: int) -> bool:
        """Tell whether our log is known to have no unapplied record before an offset."""
        position = self.positions[STATE]
        return position >= end or self._amender.ends_with_marker(position, end)

    async def catch_up(self, end: int) -> None:
        """Return when our log is applied up to an offset, or paused.

        Many requests may wait here at once. One of them does the work, and the others wait for it.
        """
        while not self.has_reached(end) and STATE not in self.pauses:
            # Not a lock, which lets only one of a crowd through in each turn of the event loop.
            if self._catch_up_step is not None:
                await self._catch_up_step.wait()
                continue
            self._catch_up_step = step = asyncio.Event()
            try:
                if not await self._consumer_advances():  # stalled, or only commit markers are left
                    self._caught_up_end = end
                    await self.replay(STATE, end)
            finally:
                self._catch_up_step = None
                step.set()
        await self.letters.write()

    async def resume_paused(self) -> None:
        """Replay each paused topic that can go on now, as after a state transfer."""
        for topic, pause in [*self.pauses.items()]:
            if self._end_pause(topic):
                try:
                    ends = await self._context.log.end_offsets(topic, [self._partition])
                    await self.replay(topic, ends[self._partition])
                except asyncio.CancelledError:  # a transfer's link ended: the next call goes on
                    self.pauses.setdefault(topic, pause)
                    raise

    def _next_step(self, topic: str, record: LogRecord, gap_from: int | None) -> RecordStep:
        position = self.positions[topic]
        is_own = topic == STATE
        return next_step(
            record,
            gap_from=gap_from,
            position=position,
            # A catch-up that is under way, or has failed, has not reached its end.
            replayed_end=min(self._caught_up_end, position) if is_own else 0,
            snapshot_end=0 if is_own else self._replica_start,
            is_paused=topic in self.pauses,
        )

    async def _apply_run(
        self, topic: str, records: Sequence[LogRecord], start: int = 0, fetched_s: float = math.inf
    ) -> int:
        """Hand the records from an index on to `RunApplier`, and return how many it has taken.

        No hole may stand before them, unless the topic is paused. Then they are only searched. So
        if a pause ends while we wait, none is taken, and the caller has to decide anew.
        """
        if topic == STATE:
            return await self._runs.apply_own(records, start)
        if self._lifecycle.phase is Phase.ACTIVE:
            if _is_time_mark(records[start]):
                # Time marks change no entity, so an idle node need not ask where our log ends.
                records, start = [*takewhile(_is_time_mark, records[start:])], 0
            else:
                ended_before = self._ended_pauses[topic]
                await self._apply_own_first(fetched_s)
                if self._ended_pauses[topic] != ended_before:
                    return 0
        return await self._runs.apply_copies(records, start)

    async def _apply_own_first(self, fetched_s: float) -> None:
        """Apply all that our log had when some copies were fetched; see the class."""
        log_ends = self._context.log_ends
        try:
            high_watermark = await log_ends.high_watermark_after(self._partition, fetched_s)
            if not self.has_reached(high_watermark):
                readable_end = await log_ends.after(self._partition, fetched_s)
                await self.catch_up(readable_end)
            # An open transaction may hide the rest. Its reviews must not see these copies either.
            self.hidden.note_high_watermark(high_watermark)
        except LogError as error:  # our log has no leader, so it takes no changes either
            log.warning("partition.unordered", partition=self._partition, error=str(error))

    async def _consumer_advances(self) -> bool:
        """Wait briefly for the consumer's next record of our log; a replay costs more."""
        position = self.positions[STATE]
        progress = self._context.view.progress
        return await progress.until(lambda: self.positions[STATE] > position, CONSUMER_S)

    def _end_pause(self, topic: str) -> bool:
        """End a topic's pause if its record is no longer in the way, and tell whether it was.

        Either the pause has seen what it waited for, such as an operator's decision to skip the
        record, or a state transfer has brought the record's result.
        """
        pause = self.pauses.get(topic)
        if pause is None:
            return False
        region, _, offset = pause.origin
        is_transferred = offset < self._state.vector.get(region, 0)
        if not (pause.is_decided or is_transferred):
            return False
        if pause.is_decided:
            self._state.skipped.add((region, offset))
        del self.pauses[topic]
        self._ended_pauses[topic] += 1
        return True


def _is_time_mark(record: LogRecord) -> bool:
    return record.value == MARK
