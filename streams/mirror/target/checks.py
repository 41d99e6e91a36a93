"""Compares mirror partitions with their stored positions: before they start, and from then on.

After a change of leader, only the last transaction is checked. A loss in an earlier or compacted
one shows only in `dwcp mirror verify`.
"""

import asyncio
import contextlib
from collections.abc import Callable, Collection, Iterator, Sequence
from itertools import islice
from typing import Final

import structlog

from connectors.batches.record_batch import read_records
from connectors.errors import LogDivergedError, OpenTransactionError, TopicIdChangedError
from connectors.log import Log, LogRecord, PartitionOffsets, TopicPartition, is_held_back
from connectors.stalls import stall_timeout
from connectors.timing import now_s, wall_ms
from schemas.errors import LogError, LogUnavailableError, NoLeaderError, UnknownPartitionError
from streams.mirror.inspection.hashing import WHOLE, WITHOUT_POSSIBLE_IDS
from streams.mirror.model.problems import Cause, Problem
from streams.mirror.positions.store import PositionStores
from streams.mirror.target.evidence import BeyondPosition, EndCheck, Scanned, foreign_records
from streams.mirror.target.partition import Partition, Phase
from streams.mirror.target.start_finder import StartFinder
from streams.security.kafka_access import group_of

log = structlog.get_logger(__name__)

WATCH_S: Final = 3.0  # between checks of the mirror partitions' ends
SCAN_S: Final = 10.0  # for reading a range of a mirror partition up to its first record
SCAN_ROUND_S: Final = 1.0  # after this, further scans wait for the next round
SCANS_MAX: Final = 8  # at a time
COMPARED_MAX: Final = 100  # records; more than one, because compaction may have removed some


class TargetChecks:
    """The checks of one task. Each asks Kafka about many partitions at once.

    A partition may change while Kafka answers. A result is used only if its request has not.
    `check_topics` has the mirror topics inspected soon, because one seems gone, or ours.
    """

    def __init__(
        self,
        log_: Log,
        region: str,
        stores: PositionStores,
        finder: StartFinder,
        check_topics: Callable[[], None],
    ) -> None:
        self._check_topics = check_topics
        self._finder = finder
        self._log = log_
        self._offsets = log_.watch_offsets()
        self._watched_s = 0.0
        self._id_prefix = f"{group_of(region)}-mirror-"
        self._stores = stores
        self._scans = asyncio.Semaphore(SCANS_MAX)

    async def start(
        self, partitions: Sequence[Partition], on_started: Callable[[], None] = lambda: None
    ) -> list[Partition]:
        """Start the idle partitions whose mirror partitions are as their positions say.

        Those that need no reading start first; `on_started` is called before the others are read.

        Returns:
            Those that have no position although their mirror partition holds records.

        Raises:
            LogError: Kafka is unavailable.
        """
        request_ids = {partition: partition.request_id for partition in partitions}
        bounds, _ = await asyncio.gather(
            self._log.partition_offsets([partition.target for partition in partitions]),
            self.check_ends(partitions),
        )
        if held_back := [p for p in partitions if is_held_back(bounds[p.target])]:
            errors = await self._end_hanging(held_back)
            bounds |= await self._log.partition_offsets([p.target for p in held_back])
            bounds |= errors
        beyond = {p: self._beyond_position(p, bounds[p.target]) for p in partitions}
        occupied = []

        async def start_each(ready: Sequence[Partition]) -> None:
            for partition in ready:
                if partition.request_id != request_ids[partition]:
                    continue
                try:
                    if not await self._start(partition, bounds[partition.target]):
                        occupied.append(partition)
                except LogError as error:
                    self.fail(partition, error)

        for partition in partitions:
            partition.note_check(BeyondPosition())
        await start_each([partition for partition in partitions if not beyond[partition]])
        if unread := [partition for partition in partitions if beyond[partition]]:
            on_started()
            await asyncio.gather(*(self._read_beyond(p, beyond[p]) for p in unread))
            await start_each(unread)
        return [
            partition for partition in occupied if partition.request_id == request_ids[partition]
        ]

    async def check_ends(self, partitions: Sequence[Partition]) -> None:
        """Fail the partitions whose mirror partitions may have lost records; raises LogError."""
        request_ids = {partition: partition.request_id for partition in partitions}
        ends = {
            partition.target: end
            for partition in partitions
            if (end := partition.target_end) and not self._finder.is_superseded(partition)
        }
        errors = await self._log.check_positions(ends) if ends else {}
        diverged = {
            name for (name, _), error in errors.items() if isinstance(error, LogDivergedError)
        }
        topic_ids = await self._log.topic_ids(sorted(diverged)) if diverged else {}
        for partition, request_id in request_ids.items():
            error, topic = errors.get(partition.target), partition.topic
            if error is None or partition.request_id != request_id:
                continue
            if not isinstance(error, LogDivergedError):
                self.fail(partition, error)
            elif topic_ids[topic.target_name] != topic.target_id:
                self.fail(
                    partition, UnknownPartitionError(f"{topic.target_name} was created again")
                )
            else:
                offset_map = self._stores.of(topic.rule.source).offset_map(partition.tp)
                first_lost = offset_map.to_source(error.diverged_at) or None
                partition.fail(Problem(Cause.TARGET_TRUNCATED, str(error), first_lost), now_s())

    async def _end_hanging(self, partitions: Sequence[Partition]) -> dict[TopicPartition, LogError]:
        """Restore lost markers as the stored positions say; return who must not write yet."""
        ends = {partition.target: _committed_end(partition) for partition in partitions}
        try:
            first_offsets = await self._log.end_hanging_transactions(ends, self._id_prefix)
        except LogError as error:
            log.warning("mirror.markers_not_restored", error=str(error))
            return dict.fromkeys(ends, error)
        return {
            tp: OpenTransactionError(*tp, offset)
            for tp, offset in first_offsets.items()
            if offset < (ends[tp] or 0)
        }

    async def keep_watching(self, partitions: Collection[Partition]) -> None:
        """Renew the evidence that the mirror partitions are intact, until cancelled."""
        try:
            while True:
                await asyncio.sleep(WATCH_S)
                copying = [
                    partition for partition in partitions if partition.phase is Phase.COPYING
                ]
                try:
                    if copying:
                        await self._watch(copying)
                except LogError as error:
                    for partition in copying:
                        partition.note_check(Problem.of(error))
        finally:
            await self._offsets.close()

    async def _watch(self, partitions: Sequence[Partition]) -> None:
        asked_s = now_s()
        asked = [(p, p.target, p.request_id, p.target_end) for p in partitions]
        since_s, self._watched_s = self._watched_s, asked_s
        written = [p.target for p in partitions if p.queue or (p.evidence.checked_s or 0) > since_s]
        bounds = await self._offsets.offsets([target for _, target, _, _ in asked], written)
        answered, suspects = [], []
        for partition, target, request_id, end in asked:
            offsets, last = bounds[target], partition.evidence.bounds
            if isinstance(offsets, LogError):
                partition.note_check(Problem.of(offsets))
                if isinstance(offsets, UnknownPartitionError):
                    self._check_topics()
                continue
            answered.append((partition, request_id, EndCheck(target, offsets, end, asked_s)))
            has_new_leader = last is None or last.leader_epoch != offsets.leader_epoch
            if end is not None and (has_new_leader or offsets.high_watermark < end.offset):
                suspects.append(partition)
        if stuck := [p for p, _, check in answered if p.evidence.is_stuck(check.bounds)]:
            await self._end_hanging([p for p in stuck if p.phase is Phase.COPYING])
        await self.check_ends(suspects)
        for partition, request_id, check in answered:
            if partition.request_id == request_id:
                partition.note_check(check)
        deadline_s = now_s() + SCAN_ROUND_S
        for partition in partitions:
            if partition.evidence.unexplained:
                await self._find_foreign_records(partition, deadline_s)

    async def _find_foreign_records(self, partition: Partition, deadline_s: float) -> None:
        """Read offsets that we did not write. Mostly they hold only an aborted transaction."""
        bounds = partition.evidence.bounds
        if any(warning.cause == Cause.FOREIGN_RECORDS for warning in partition.warnings):
            partition.note_check(Scanned(partition.evidence.unexplained))
        while bounds and partition.evidence.unexplained and now_s() < deadline_s:
            gap = partition.evidence.unexplained[0]
            if gap.stop > bounds.last_stable_offset or partition.evidence.problem:
                return
            start = max(gap.start, bounds.start_offset)
            try:
                records = await self._first_records(partition.target, start, gap.stop)
            except LogError as error:
                partition.note_check(Problem.of(error))
                return
            if gap not in partition.evidence.unexplained:
                return
            partition.note_check(Scanned([gap]))
            if records:
                offset, may_repeat = records[0].offset, partition.is_at_least_once
                partition.warn(foreign_records(partition.target, offset, may_be_repeats=may_repeat))

    async def look_for_echoes(self, partitions: Sequence[Partition]) -> None:
        """Before the first records of a same-named partition, note what it holds by now.

        Flows that keep names can form a ring of empty topics which no mark shows. The first record
        that anybody writes then comes back, and `stop_repeats` opens the ring.
        """
        firsts = {
            partition: partition.request_id
            for partition in partitions
            if partition.topic.rule.same_name
            and partition.target_end is None
            and partition.decision is None
            and partition.queue
            and partition.queue[0].batches
        }
        try:
            bounds = await self._log.partition_offsets([p.target for p in firsts]) if firsts else {}
        except LogError as error:
            for partition in firsts:
                self.fail(partition, error)
            return
        for partition, request_id in firsts.items():
            if partition.request_id != request_id:
                continue
            if isinstance(offsets := bounds[partition.target], LogError):
                self.fail(partition, offsets)
            else:
                start = max(offsets.start_offset, self._mapped_end(partition))
                await self._read_beyond(partition, range(start, offsets.last_stable_offset))

    def stop_repeats(self, partitions: Sequence[Partition]) -> bool:
        """Stop the partitions whose next records are already mirrored; returns whether any are.

        Equal content and timestamps tell our own records from those of other producers.
        """
        repeating = [
            partition
            for partition in partitions
            if _would_repeat(partition) and not self._finder.may_get_replays(partition)
        ]
        for partition in repeating:
            name, number = partition.target
            text = (
                f"{name}/{number} already holds the records after its stored position: dwcp.mirror "
                "lost data, or another tool copies them too; delete the topic to refill it"
            )
            if partition.topic.rule.same_name and partition.target_end is None:
                text = (
                    f"{name}/{number} already holds the records that it would get: they came from "
                    "here, which is a loop, or another tool copies them too; exclude the topic"
                )
            partition.fail(Problem(Cause.UNKNOWN_POSITION, text), now_s())
        return bool(repeating)

    def fail(self, partition: Partition, error: LogError) -> None:
        """Have a partition retried after an error of this region's Kafka."""
        problem = Problem.of(error)
        if problem.needs_decision:  # Kafka named no record, so none can be left out
            problem = problem._replace(cause="BatchRefused")
        partition.fail(problem, now_s())
        if type(error) in (NoLeaderError, LogUnavailableError):
            partition.retry_soon(now_s())  # it asks the source for nothing until a broker answers
        if isinstance(error, UnknownPartitionError | TopicIdChangedError):
            self._check_topics()

    async def _start(self, partition: Partition, bounds: PartitionOffsets | LogError) -> bool:
        if isinstance(bounds, LogError):
            raise bounds
        if self._finder.defers(partition, bounds):
            return True
        request_id = partition.request_id
        if partition.valid_position is None and partition.decision is None:
            is_local = partition.topic.has_records and not partition.topic.is_ours
            start, end = bounds.start_offset, bounds.last_stable_offset
            if is_local or await self._first_records(partition.target, start, end):
                return False
        if not partition.topic.is_ours:
            self._check_topics()
            return True
        if partition.request_id == request_id and partition.is_due(now_s()):
            partition.start(bounds.last_stable_offset, now_s(), wall_ms())
        return True

    def _beyond_position(self, partition: Partition, offsets: PartitionOffsets | LogError) -> range:
        """Return the offsets of a mirror partition beyond its stored position."""
        position = partition.valid_position
        if position is None or partition.decision or isinstance(offsets, LogError):
            return range(0)
        if position.is_at_least_once or self._finder.is_superseded(partition):
            return range(0)
        if position.target_end is not None:
            start = position.target_end.offset
        elif position.caught_up_ms:  # no record was written with it
            start = self._mapped_end(partition)
        else:  # stored by release 0.1.0
            return range(0)
        if offsets.last_stable_offset <= start + 1:  # only our commit marker
            return range(0)
        return range(max(start, offsets.start_offset), offsets.last_stable_offset)

    def _mapped_end(self, partition: Partition) -> int:
        """Return where the offset map places the stored position in the mirror partition."""
        if (position := partition.valid_position) is None:
            return 0
        store = self._stores.of(partition.topic.rule.source)
        mapped = store.offset_map(partition.tp).to_target(position.offset)
        return max(mapped, self._finder.stranded_end(partition))  # a replay is no echo

    async def _read_beyond(self, partition: Partition, offsets: range) -> None:
        """Note the records beyond the stored position for `stop_repeats`, or fail the partition."""
        request_id = partition.request_id
        try:
            async with self._scans:
                records = await self._first_records(partition.target, offsets.start, offsets.stop)
        except LogError as error:
            if partition.request_id == request_id:
                self.fail(partition, error)
        else:
            hashes = {_content(partition, record) for record in records}
            partition.note_check(BeyondPosition(partition.evidence.hashes_beyond_position | hashes))

    async def _first_records(self, target: TopicPartition, start: int, end: int) -> list[LogRecord]:
        """Return the first committed records in a range, from one fetch."""
        if start >= end:
            return []
        name, number = target
        reader = await self._log.open_batches()
        try:
            reader.follow(name, number, start)
            async with stall_timeout(SCAN_S):
                while start < end:
                    for fetched in await reader.read():
                        if records := [r for r in _leading(fetched.batches) if r.offset < end]:
                            return records
                        if fetched.error is not None and start < end:
                            raise fetched.error
                        start = fetched.to_offset
        except TimeoutError:
            raise LogUnavailableError(f"{name}/{number} cannot be read") from None
        finally:
            await reader.close()
        return []


def _leading(batches: Sequence[bytes]) -> Iterator[LogRecord]:
    return islice((record for batch in batches for record in read_records(batch)), COMPARED_MAX)


def _committed_end(partition: Partition) -> int | None:
    """Return where the stored position says that our records end; None if it does not say."""
    if partition.decision is not None:
        return None
    if (position := partition.valid_position) is None:
        return 0
    return None if position.target_end is None else position.target_end.offset


def _content(partition: Partition, record: LogRecord) -> str:
    """Another replicator may have written the record, with the source's schema ids."""
    hashing = WITHOUT_POSSIBLE_IDS if partition.topic.rule.schema_ids else WHOLE
    return hashing.digest(record).content


def _would_repeat(partition: Partition) -> bool:
    if (hashes := partition.evidence.hashes_beyond_position) and partition.queue:
        with contextlib.suppress(LogError):  # Kafka judges a batch that we cannot open
            queued = _leading(partition.queue[0].batches)
            return any(_content(partition, record) in hashes for record in queued)
    return False
