"""Finds where a takeover from MirrorMaker 2 begins, from its offsets and the ends of both logs.

The same search serves without its offsets, as when DWCP's own topics were deleted. Equal records do
not make a topic ours, so that result is only offered to the operator.

If MirrorMaker had crashed, and was resending more than the longest of `TAILS`, the rest is copied
twice. A clean stop after it has caught up avoids that.
"""

import asyncio
import contextlib
import math
from collections.abc import Sequence
from typing import Final
from weakref import WeakKeyDictionary

from connectors.batches.record_batch import read_records
from connectors.log import Log, PartitionOffsets
from connectors.records import records_until
from connectors.timing import now_s
from schemas.errors import LogError, LogUnavailableError
from streams.mirror.inspection.alignment import Digest
from streams.mirror.inspection.inspector import Inspector, LogRange
from streams.mirror.inspection.log_pair import LogPair
from streams.mirror.mirrormaker.resume_offset import (
    AmbiguousError,
    StoredOffsets,
    find_resume_offset,
    first_gap,
    is_offsets_topic,
    offset_of_source,
    read_offsets,
)
from streams.mirror.model.problems import Cause, Problem
from streams.mirror.model.seams import Before, Seam
from streams.mirror.rules.rule import Rule
from streams.mirror.target.context import Match, Outcome
from streams.mirror.target.partition import Partition
from streams.mirror.topics.topic import MirroredTopic

TAILS: Final = (1_000, 10_000, 100_000)  # offsets compared; the next size if one does not settle it
PAGE: Final = 10_000  # records per query
SEARCHED_MAX: Final = 2_000_000  # source records before the first one of the tail
MATCH_SEARCHED_MAX: Final = 100_000  # the same where the topic may well be unrelated
MATCH_TRIES: Final = 3  # after which the partition stops without an offset
CACHE_S: Final = 2.0
QUIET_S: Final = 5.0  # without a write to a mirror partition, before MirrorMaker counts as stopped


class Takeover:
    """Finds where MirrorMaker stopped. All coroutines raise `LogError`."""

    def __init__(self, log_: Log, inspector: Inspector, cache_s: float = CACHE_S) -> None:
        self._cache_s = cache_s
        self._log = log_
        self._inspector = inspector
        self._cache: dict[str, tuple[float, StoredOffsets | None]] = {}
        self._reading = asyncio.Lock()
        self._first_seen: WeakKeyDictionary[Partition, tuple[int, int, float]] = WeakKeyDictionary()
        self._failures: WeakKeyDictionary[Partition, int] = WeakKeyDictionary()

    async def find(self, partition: Partition, bounds: PartitionOffsets) -> Outcome:
        """See `FindTakeover`."""
        topic, end = partition.topic, bounds.high_watermark
        if await self.stored_offsets(topic.rule) is None:
            return await self._try_match(partition, bounds)
        if not end:
            text = f"the other partitions of {topic.target_name} are not taken over yet"
            return Problem(Cause.FINDING_START, text)
        name, region = "{}/{}".format(*partition.target), topic.rule.source
        is_written = Problem(
            Cause.FINDING_START,
            f"the takeover begins when nobody has written to {name} for {QUIET_S:.0f} s and no "
            "transaction is open: stop MirrorMaker",
        )
        source = await self._inspector.bounds(region, *partition.tp)
        seen = self._first_seen.get(partition)
        if seen is None or seen[0] != end:
            seen = self._first_seen[partition] = (end, source.high_watermark, now_s())
        _, source_end, seen_s = seen
        if now_s() - seen_s < QUIET_S or bounds.last_stable_offset < end:
            return is_written
        if source.last_stable_offset < min(source_end, source.high_watermark):
            text = f"MirrorMaker may have copied records of a transaction that is open in {region}"
            return Problem(Cause.FINDING_START, text)
        outcome = await self.locate(partition, bounds, source)
        current = await self._inspector.bounds(self._inspector.region, *partition.target)
        return outcome if current.high_watermark == end else is_written

    async def locate(
        self, partition: Partition, bounds: PartitionOffsets, source: PartitionOffsets
    ) -> Seam | Problem | None:
        """Return where to continue if MirrorMaker writes nothing beyond `bounds`."""
        topic, end = partition.topic, bounds.high_watermark
        name = "{}/{}".format(*partition.target)
        outcome: Seam | Problem | None
        try:
            offset = await self._resume_offset(partition, bounds, source)
            outcome = None if offset is None else Seam(Before.MIRRORMAKER, offset, end)
        except AmbiguousError as error:
            text = f"cannot tell where MirrorMaker stopped in {name}: {error}"
            outcome = Problem(Cause.UNKNOWN_POSITION, text, error.likely_offset)
        if not (topic.is_ours or await self._names(topic)):
            outcome = _without_offsets(partition, outcome)
        return outcome

    async def match(self, partition: Partition, bounds: PartitionOffsets) -> Match | None:
        """Find a mirror partition's last records in the source; None if they leave any doubt."""
        region, end = partition.topic.rule.source, bounds.high_watermark
        is_compacted = partition.topic.tombstone_ms is not None
        if bounds.last_stable_offset < end:
            raise LogUnavailableError("a transaction is open in {}/{}".format(*partition.target))
        logs = self._logs(partition)
        for start in dict.fromkeys(max(bounds.start_offset, end - size) for size in TAILS):
            tail_range = LogRange(*partition.target, start, end)
            tail, oldest_ms = await self._tail(logs, tail_range, has_times=True)
            if not tail:
                continue  # it holds only markers and aborted records
            first = 0
            if oldest_ms > 0:
                (first,) = await self._inspector.offsets_at(region, *partition.tp, [oldest_ms])
            source_range = LogRange(*partition.tp, first)
            records = await self._around(logs, source_range, tail, MATCH_SEARCHED_MAX)
            with contextlib.suppress(AmbiguousError):
                return Match(find_resume_offset(records, tail, None, is_compacted=is_compacted))
            break
        return None

    async def stored_offset(self, topic: MirroredTopic, partition: int) -> int | None:
        """Return the source offset at which MirrorMaker itself would continue."""
        return _stored_offset(await self.stored_offsets(topic.rule) or {}, topic, partition)

    async def stored_offsets(self, rule: Rule) -> StoredOffsets | None:
        """Return MirrorMaker's offsets; None if this cluster has no topic for them."""
        async with self._reading:
            read_s, offsets = self._cache.get(rule.mm2_offsets, (-math.inf, None))
            if now_s() - read_s >= self._cache_s:
                offsets = await self._read_offsets(rule.mm2_offsets)
                self._cache[rule.mm2_offsets] = (now_s(), offsets)
            return offsets

    async def _try_match(self, partition: Partition, bounds: PartitionOffsets) -> Match | None:
        """An error that lasts must not keep the operator from choosing another start."""
        tries = self._failures.pop(partition, 0) + 1
        try:
            return await self.match(partition, bounds)
        except LogError:
            if tries >= MATCH_TRIES:
                return None
            self._failures[partition] = tries
            raise

    async def _names(self, topic: MirroredTopic) -> bool:
        """Tell whether MirrorMaker has stored an offset for any partition of a topic."""
        offsets = await self.stored_offsets(topic.rule) or {}
        return any(
            _stored_offset(offsets, topic, number) is not None
            for number in range(topic.source.info.partition_count)
        )

    async def _resume_offset(
        self, partition: Partition, target: PartitionOffsets, source: PartitionOffsets
    ) -> int | None:
        """Return the source offset to continue at, given the bounds of both partitions.

        Returns:
            None if MirrorMaker has left neither a record nor an offset.

        Raises:
            AmbiguousError: The records do not tell.
        """
        stored = await self.stored_offset(partition.topic, partition.number)
        if stored is not None and stored > source.high_watermark:
            raise AmbiguousError(
                f"its stored offset {stored} is beyond the source's end, {source.high_watermark}: "
                "the source topic was recreated or truncated",
                None,
            )
        for size in TAILS:
            start = max(target.start_offset, target.high_watermark - size)
            is_last = start == target.start_offset or size == TAILS[-1]
            tail_range = LogRange(*partition.target, start, target.high_watermark)
            try:
                offset = await self._compare(partition, tail_range, source, stored)
            except AmbiguousError:
                if is_last:
                    raise
                continue
            # MirrorMaker may have died while it repeated the records since its stored offset.
            # Only a tail that reaches back beyond those shows how far its previous run came.
            if offset is not None and (is_last or offset - (stored or 0) < size // 2):
                return offset
        return stored  # retention has emptied the mirror partition

    async def _compare(
        self,
        partition: Partition,
        tail_range: LogRange,
        source: PartitionOffsets,
        stored: int | None,
    ) -> int | None:
        topic = partition.topic
        region = topic.rule.source
        logs = self._logs(partition)
        # MirrorMaker gives a record that has no timestamp, as in format v0, the time of its copy.
        for has_times in (True, False):
            tail, oldest_ms = await self._tail(logs, tail_range, has_times=has_times)
            if not tail:
                return None
            start = source.start_offset
            if oldest_ms > 0:  # Kafka's time index skips records without a timestamp
                (start,) = await self._inspector.offsets_at(region, *partition.tp, [oldest_ms])
            start = max(start, (stored or 0) - 4 * max(len(tail), TAILS[0]))
            source_range = LogRange(*partition.tp, start, source.last_stable_offset)
            if records := await self._around(logs, source_range, tail, SEARCHED_MAX):
                break
        if not records and stored == source.start_offset:
            return stored  # retention has removed exactly what was mirrored
        is_compacted = topic.tombstone_ms is not None
        offset = find_resume_offset(records, tail, stored, is_compacted=is_compacted)
        # Going back to it would repeat all that follows, so that is left to the operator.
        if not is_compacted and (gap := first_gap(records, tail, offset)) is not None:
            text = (
                f"MirrorMaker left records of {topic.name}/{partition.number} out, such as that "
                f"at offset {gap}; `dwcp mirror resume` clears this warning"
            )
            partition.warn(Problem(Cause.RECORDS_SKIPPED, text))
        return offset

    def _logs(self, partition: Partition) -> LogPair:
        topic = partition.topic
        return LogPair(self._inspector, topic.rule.source, partition.tp, topic.target_name)

    async def _tail(
        self, logs: LogPair, range_: LogRange, *, has_times: bool
    ) -> tuple[list[Digest], int]:
        """Return the records of a range here, and their lowest timestamp."""
        hashing = await logs.hashing()
        digests, times_ms = [], set()
        async with contextlib.aclosing(self._inspector.batches(range_)) as batches:
            async for batch in batches:
                for stored in (r for r in read_records(batch) if r.offset < (range_.end or 0)):
                    record = stored if has_times else stored._replace(record_time_ms=-1)
                    digests.append(hashing.digest(record))
                    times_ms.add(record.record_time_ms)
                await asyncio.sleep(0)  # hashing must not hold up heartbeats
        return digests, min(times_ms, default=0)

    async def _around(
        self, logs: LogPair, range_: LogRange, tail: Sequence[Digest], searched_max: int
    ) -> list[Digest]:
        """Return source records from the first that the tail holds until well after the last."""
        contents = {record.content for record in tail}
        margin = max(len(tail), TAILS[0])
        records: list[Digest] = []
        searched = since_match = 0
        while searched < searched_max and since_match < margin and len(records) < 4 * margin:
            page = await logs.theirs(range_, min(margin, PAGE))
            for record in page.records:
                if records or record.content in contents:
                    records.append(record)
                    since_match = 0 if record.content in contents else since_match + 1
                else:
                    searched += 1
            if not page.unread_offsets or not page.records:
                break
            range_ = range_._replace(start=page.records[-1].offset + 1)
        return records

    async def _read_offsets(self, named: str) -> StoredOffsets | None:
        names = [named] if named else [*filter(is_offsets_topic, await self._log.list_topics())]
        # Asked by name, Kafka reports a missing right instead of hiding the topic.
        existing = await self._log.inspect_topics(names) if names else {}
        newest = {}
        for name in existing:
            starts, ends = await self._log.start_offsets(name), await self._log.end_offsets(name)
            async for _, record in records_until(self._log, name, starts, ends):
                newest[name, record.key] = record
        records = sorted(newest.values(), key=lambda record: record.record_time_ms)
        return read_offsets(records) if existing else None


def _without_offsets(partition: Partition, outcome: Seam | Problem | None) -> Seam | Problem | None:
    """Judge a search in a topic for which MirrorMaker has stored no offset.

    Equal records show that a prefixed topic is a copy. A same-named one may be the original.
    """
    if isinstance(outcome, Problem) and outcome.resume_offset is None:
        return None  # nothing says that MirrorMaker ever wrote to it
    if not (isinstance(outcome, Seam) and partition.topic.rule.same_name):
        return outcome
    name, number = partition.target
    text = f"{name}/{number} holds records of its source, but MirrorMaker has no offset for it"
    return Problem(Cause.UNKNOWN_POSITION, text, outcome.source)


def _stored_offset(offsets: StoredOffsets, topic: MirroredTopic, partition: int) -> int | None:
    prefix = topic.target_name.removesuffix(topic.name)
    return offset_of_source(offsets.get((topic.name, partition), {}), topic.rule.source, prefix)
