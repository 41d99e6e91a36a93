"""Finds the first offset of partitions that do not simply begin at the source's earliest record.

That is after `dwcp mirror reverse`, after MirrorMaker 2, under a rule with `at`, or after a write
without a transaction whose position was not stored. A position in a topic without an id is
confirmed here too. A search reads records and asks the source, so it runs apart from the writers
while the partition stays idle.
"""

import asyncio
import contextlib
from collections.abc import Callable
from typing import Final
from weakref import WeakKeyDictionary

import structlog

from connectors.batches.record_batch import read_header
from connectors.log import EpochOffset, PartitionOffsets
from connectors.timing import now_s, wall_ms
from connectors.topic_ids import NO_TOPIC_ID
from schemas.errors import LogError, LogUnavailableError
from streams.mirror.inspection.inspector import LogRange
from streams.mirror.inspection.pairing import Pairing, pair
from streams.mirror.inspection.same_topic import holds_other_records
from streams.mirror.model.problems import Cause, Problem
from streams.mirror.model.seams import Before, ReversedPartition, Seam
from streams.mirror.positions.decision import Decision
from streams.mirror.positions.records import Position, begun_reversal, due_reversal
from streams.mirror.rules.fields import start_time_ms
from streams.mirror.rules.rule import AT_EARLIEST, AT_LATEST
from streams.mirror.target.context import Match, Outcome, TaskContext
from streams.mirror.target.evidence import foreign_records
from streams.mirror.target.partition import Partition
from streams.mirror.target.reversal_warnings import follow_reversals, warn_of_reversal

log = structlog.get_logger(__name__)

WORKERS: Final = 4
CLOCK_SKEW_MS: Final = 5_000
TRIES_MAX: Final = 3  # to compare with a source that is linked; then records are repeated


class StartFinder:
    """The searches of one task.

    `on_done` is told when a partition may be due again. `is_linked` tells whether any route to the
    source works, even one without queries.
    """

    def __init__(
        self,
        context: TaskContext,
        on_done: Callable[[Partition], None],
        is_linked: Callable[[], bool],
    ) -> None:
        self._context = context
        self._inspector = context.inspector
        self._on_done = on_done
        self._is_linked = is_linked
        self._tries: WeakKeyDictionary[Partition, int] = WeakKeyDictionary()
        self._created_ms = wall_ms()
        self._searches: asyncio.Queue[tuple[Partition, int, PartitionOffsets]] = asyncio.Queue()
        self._ordinary: WeakKeyDictionary[Partition, int] = WeakKeyDictionary()  # for a request
        self._likely_offsets: WeakKeyDictionary[Partition, int | None] = WeakKeyDictionary()
        self._matched_ends: WeakKeyDictionary[Partition, int] = WeakKeyDictionary()

    def defers(self, partition: Partition, bounds: PartitionOffsets) -> bool:
        """Begin a search if a due partition needs one, given the bounds of its mirror partition."""
        follow_reversals([partition], self._context.rules.reversals)
        if self._ordinary.get(partition) == partition.request_id:
            return False
        likely_offset = self._likely_offsets.pop(partition, None)
        matched_end = self._matched_ends.pop(partition, bounds.high_watermark)
        if partition.decision and partition.decision.offset == likely_offset:
            # The operator has accepted it. Offsets before a seam are translated by content.
            seam = Seam(Before.MIRRORMAKER, partition.decision.offset, bounds.high_watermark)
            if matched_end == bounds.high_watermark:
                partition.begin_at(seam, now_s())
            else:  # another replicator may have copied more since: search again
                partition.restart(now_s())
            self._on_done(partition)
            return True
        if partition.decision:
            return False
        topic = partition.topic
        if partition.valid_position is None and not (topic.is_ours or topic.has_records):
            return True  # a partition does not answer, so nobody knows whose the topic is
        if (position := partition.valid_position) is None:
            is_unusual = (
                bounds.high_watermark > 0 or topic.rule.at != AT_EARLIEST or not topic.is_ours
            )
        else:
            next_target = position.next_target
            is_unusual = position.topic_id == NO_TOPIC_ID or (
                next_target is not None and bounds.high_watermark > next_target
            )
        if not is_unusual and self._due_reversal(partition) is None:
            return False
        partition.find_start()
        self._searches.put_nowait((partition, partition.request_id, bounds))
        return True

    def is_superseded(self, partition: Partition) -> bool:
        """Tell whether a reversal is about to replace a partition's position."""
        return self._due_reversal(partition) is not None

    def stranded_end(self, partition: Partition) -> int:
        """Return where a partition's log ended at its reversal; 0 if it was not reversed."""
        begun = self._begun_reversal(partition)
        return begun.target_end if begun else 0

    def may_get_replays(self, partition: Partition) -> bool:
        """Tell whether a failback may send it copies of records beyond its position."""
        begun = self._begun_reversal(partition)
        return begun is not None and any(not stray.is_reconciled for stray in begun.strays)

    def _begun_reversal(self, partition: Partition) -> ReversedPartition | None:
        topic = partition.topic
        reversal = self._context.rules.reversals.get(f"{topic.rule.source}/{topic.name}")
        return begun_reversal(reversal, partition.number, partition.valid_position)

    async def run(self) -> None:
        """Search until cancelled."""
        async with asyncio.TaskGroup() as tasks:
            for _ in range(WORKERS):
                tasks.create_task(self._work())

    async def _work(self) -> None:
        while True:
            partition, request_id, bounds = await self._searches.get()
            if partition.request_id != request_id:
                continue
            reversal = self._due_reversal(partition)
            try:
                outcome = await self._find(partition, bounds)
            except LogError as error:
                outcome = Problem(Cause.FINDING_START, str(Problem.of(error)))
            if partition.request_id != request_id:
                continue
            if self._due_reversal(partition) != reversal:  # `reverse` came during the search
                partition.rewind()
            elif isinstance(outcome, Seam):
                log.info("mirror.begins", partition=partition.target, **outcome._asdict())
                partition.begin_at(outcome, now_s())
            elif isinstance(outcome, Decision):
                log.info("mirror.continues", partition=partition.target, offset=outcome.offset)
                partition.continue_at(outcome)
            elif isinstance(outcome, Match):
                self._ordinary[partition] = request_id
                self._likely_offsets[partition] = outcome.offset
                self._matched_ends[partition] = bounds.high_watermark
                partition.note_match(outcome.offset)
            elif outcome is None:
                self._ordinary[partition] = request_id
                partition.begin_at(None, now_s())
            else:
                self._likely_offsets[partition] = outcome.resume_offset
                partition.fail(outcome, now_s())
            self._on_done(partition)

    async def _find(self, partition: Partition, bounds: PartitionOffsets) -> Outcome | Decision:
        topic = partition.topic
        if (reversal := self._due_reversal(partition)) is not None:
            return await self._after_reversal(partition, reversal)
        if (position := partition.valid_position) is not None:
            if position.topic_id == NO_TOPIC_ID and not self._is_mute(topic.rule.source):
                return await self._without_id(partition, position, bounds)
            return await self._after_position(partition, position, bounds)
        is_local = topic.has_records and not topic.is_ours
        if (is_local or bounds.high_watermark > 0) and (
            outcome := await self._context.find_takeover(partition, bounds)
        ):
            return outcome
        if is_local or topic.rule.at == AT_EARLIEST or await self._has_records(partition, 0):
            return None
        return await self._at_time(partition, bounds)

    def _due_reversal(self, partition: Partition) -> ReversedPartition | None:
        topic = partition.topic
        reversal = self._context.rules.reversals.get(f"{topic.rule.source}/{topic.name}")
        ids = (topic.source.info.topic_id, topic.target_id)
        return due_reversal(reversal, ids, partition.number, partition.valid_position)

    async def _after_reversal(self, partition: Partition, planned: ReversedPartition) -> Outcome:
        name = "{}/{}".format(*partition.target)
        if await self._has_records(partition, planned.target_end):
            text = (
                f"{name} was written to after `dwcp mirror reverse`: stop its producers here, "
                "remove the rule and reverse it again"
            )
            return Problem(Cause.UNKNOWN_POSITION, text)
        warn_of_reversal(partition, planned)
        return planned.seam

    async def _without_id(
        self, partition: Partition, position: Position, bounds: PartitionOffsets
    ) -> Outcome | Decision:
        """Stop if the source topic is another one now; adopt an id that an upgrade has given it."""
        topic, region = partition.topic, partition.topic.rule.source
        topic_id = topic.source.info.topic_id
        spans = self._context.stores.of(region).offset_map(partition.tp).spans
        last = next((span for span in reversed(spans) if span.record_count), None)
        if (
            last is not None
            and last.source_end <= position.offset
            and await holds_other_records(
                self._inspector, region, partition.tp, partition.target, last
            )
        ):
            text = (
                f"{topic.name}/{partition.number} holds other records before offset "
                f"{last.source_end} than were copied: it was deleted and created again, or "
                "was truncated"
            )
            return Problem(Cause.TOPIC_RECREATED, text)
        if topic_id == NO_TOPIC_ID:
            return await self._after_position(partition, position, bounds)
        if (await self._inspector.bounds(region, *partition.tp)).high_watermark < position.offset:
            text = f"{topic.name}/{partition.number} has an id now, and ends before its position"
            return Problem(Cause.TOPIC_RECREATED, text)
        adopted = position._replace(topic_id=topic_id)
        outcome = await self._after_position(partition, adopted, bounds)
        return outcome or Decision(position.offset, topic_id)

    def _is_mute(self, region: str) -> bool:
        return self._is_linked() and not self._inspector.queries.reaches(region)

    async def _after_position(
        self, partition: Partition, position: Position, bounds: PartitionOffsets
    ) -> Outcome | Decision:
        """Pass the records that were copied beyond the position; in doubt, repeat them."""
        if position.next_target is None or bounds.high_watermark <= position.next_target:
            return None
        if bounds.last_stable_offset < bounds.high_watermark:
            text = "a transaction is open in {}/{}".format(*partition.target)
            return Problem(Cause.FINDING_START, text)
        request_id = partition.request_id
        tail = LogRange(*partition.target, position.next_target, bounds.high_watermark)
        records = (await self._inspector.window(self._inspector.region, tail, 1)).records
        pairing = await self._pair(partition, position, tail) if records else Pairing()
        if pairing.last is None:
            decision, extras = None, records
        else:
            end = await self._end_after(tail._replace(start=pairing.last[1]))
            decision = Decision(pairing.last[0] + 1, position.topic_id, target_end=end)
            extras = [record for _, record in pairing.extras[:1]]
        if extras and partition.request_id == request_id:
            partition.warn(foreign_records(partition.target, extras[0].offset, may_be_repeats=True))
        return decision

    async def _pair(self, partition: Partition, position: Position, tail: LogRange) -> Pairing:
        """Pair nothing if the source cannot be asked, or no longer has the position."""
        topic, tries = partition.topic, self._tries.pop(partition, 0) + self._is_linked()
        region = topic.rule.source
        if self._is_mute(region) or position.topic_id != topic.source.info.topic_id:
            return Pairing()
        try:
            source = LogRange(*partition.tp, position.offset)
            pairing = await pair(self._inspector, region, source, tail)
            start = (await self._inspector.bounds(region, *partition.tp)).start_offset
        except LogError:
            if tries >= TRIES_MAX:
                return Pairing()
            self._tries[partition] = tries
            raise
        return pairing if start <= position.offset else Pairing()

    async def _end_after(self, range_: LogRange) -> EpochOffset:
        """Return the end of the record here at which a range starts."""
        async with contextlib.aclosing(self._inspector.batches(range_)) as batches:
            async for batch in batches:
                return EpochOffset(range_.start + 1, read_header(batch).leader_epoch)
        raise LogUnavailableError(f"{range_.topic}/{range_.partition} has just lost records")

    async def _at_time(self, partition: Partition, bounds: PartitionOffsets) -> Outcome:
        """Look up `at`. `latest` is a time too, so that later topics and partitions come whole."""
        rule, tp = partition.topic.rule, partition.tp
        if rule.at == AT_LATEST:
            end = (await self._inspector.bounds(rule.source, *tp)).last_stable_offset
            first_use = self._context.rule_store.first_use
            added_ms = rule.added_ms or await first_use(rule, self._created_ms)
            times_ms = [added_ms, wall_ms() + CLOCK_SKEW_MS]
            offset, future = await self._inspector.offsets_at(rule.source, *tp, times_ms)
            if offset == future:  # no record is that new, or its timestamp cannot be true
                offset = end
        elif start_time_ms(rule.at) > wall_ms():
            return Problem(Cause.FINDING_START, f"its rule begins at {rule.at}")
        else:
            (offset,) = await self._inspector.offsets_at(rule.source, *tp, [start_time_ms(rule.at)])
        return Seam(Before.LEFT_OUT, offset, bounds.last_stable_offset)

    async def _has_records(self, partition: Partition, start: int) -> bool:
        range_ = LogRange(*partition.target, start)
        return bool((await self._inspector.window(self._inspector.region, range_, 1)).records)
