"""Examines one flow, partition by partition, while producers and a replicator may be running.

The order of reading keeps their progress from looking like a fault: first stored positions and
group offsets, then the end of a copy, and then the end of its source.
"""

import asyncio
import contextlib
import math
from collections import defaultdict
from collections.abc import Callable, Sequence
from dataclasses import asdict
from typing import Final

from connectors.log import PartitionOffsets, TopicPartition
from connectors.timing import now_s, wall_ms
from connectors.topic_ids import may_be_same
from schemas.errors import LogError, LogUnavailableError
from schemas.wording import counted
from streams.links.io.queries import Json
from streams.links.query_kind import QueryKind
from streams.mirror.doctor.comparison import CopyComparison, Counts, IncomparableError
from streams.mirror.doctor.excerpts import PartitionPair, Side
from streams.mirror.doctor.groups import read_groups
from streams.mirror.doctor.preview import Flow, Preview
from streams.mirror.doctor.report import (
    Finding,
    FlowReport,
    GroupPosition,
    PartitionReport,
    Start,
)
from streams.mirror.inspection.gated_queries import GatedQueries
from streams.mirror.inspection.inspector import Inspector
from streams.mirror.inspection.purges import confirm_purges
from streams.mirror.mirrormaker.takeover import Takeover
from streams.mirror.model.copy_status import total
from streams.mirror.model.problems import Cause, Problem
from streams.mirror.model.retention import policies
from streams.mirror.model.seams import Before, Seam
from streams.mirror.positions.records import Position
from streams.mirror.rules.rule import AT_EARLIEST
from streams.mirror.target.partition import Partition, Transitions
from streams.mirror.topics.topic import MirroredTopic
from streams.security.io.lease import Lease
from streams.settings_topic import SettingsView

WORKERS: Final = 8
SHARED_WINDOW: Final = 500_000  # offsets; by default a flow's partitions share them
WINDOW_MIN: Final = 1_000
WINDOW_MAX: Final = 100_000
STATE_S: Final = 120.0  # to read topics, positions and groups; a log's `tail` waits for ever

OnProgress = Callable[[int, int], None]
"""Told how many partitions are done, and how many there are."""


def _no_refusal(*_: object) -> str:
    """The doctor reads both clusters with the operator's own logins, and stores nothing."""
    return ""


class _LocalQueries(GatedQueries):
    """Asks an inspector in this process."""

    def __init__(self, answerer: Inspector) -> None:
        super().__init__(Lease.within_process(), _no_refusal)
        self._answerer = answerer

    async def ask(
        self, region: str, kind: QueryKind, arguments: Json, timeout_s: float = 0
    ) -> Json:
        del timeout_s
        return await self._answerer.queries.answer(region, kind, arguments)


class Examination:
    """`run` fills `report`; `preview` has the topics."""

    def __init__(self, flow: Flow, window: int | None = None) -> None:
        self.report = FlowReport(window or 0)
        self.preview = Preview(flow, self.report)
        self._flow = flow
        source_queries = GatedQueries(Lease.within_process(), _no_refusal)
        self._source = Inspector(flow.source, flow.source_log, source_queries)
        queries = _LocalQueries(self._source)
        self._target = Inspector(flow.settings.region, flow.target_log, queries)
        self._takeover = Takeover(flow.target_log, self._target, cache_s=math.inf)
        self._readers: dict[TopicPartition, list[GroupPosition]] = defaultdict(list)

    async def run(self, on_progress: OnProgress = lambda *_: None) -> None:
        """Raises LogError if a whole cluster fails; a partition's error is a finding."""
        report = self.report
        try:
            async with asyncio.timeout(STATE_S):
                await self.preview.select()
                groups = await read_groups(
                    self._flow, self.preview.homes, self.preview.topics, report
                )
                for rule in {t.rule.mm2_offsets: t.rule for t in self.preview.topics}.values():
                    with contextlib.suppress(LogError):  # reported where a takeover needs them
                        await self._takeover.stored_offsets(rule)
        except TimeoutError:
            raise LogUnavailableError(f"offsets were not read within {STATE_S:.0f} s") from None
        for position in (position for positions in groups.values() for position in positions):
            self._readers[position.topic, position.partition].append(position)
        rows = {
            topic: [*map(PartitionReport, range(topic.source.info.partition_count))]
            for topic in self.preview.topics
        }
        await self._examine_all([(t, row) for t in rows for row in rows[t]], on_progress)
        for topic, partitions in rows.items():
            keys = ("compared", "missing", "repeated", "foreign", "lag")
            sums = {key: total(getattr(row, key) for row in partitions) for key in keys}
            is_unknown = topic.target is None and (topic.blocker or topic.check_error)
            has_copy = None if is_unknown else topic.target is not None
            names = {"topic": topic.name, "target": topic.target_name, "has_copy": has_copy}
            report.topics.append({**names, **sums, "partitions": [*map(asdict, partitions)]})
        for name, positions in groups.items():
            report.add_group(name, positions)
        await self.preview.plan()

    async def _examine_all(
        self, partitions: Sequence[tuple[MirroredTopic, PartitionReport]], on_progress: OnProgress
    ) -> None:
        share = SHARED_WINDOW // max(1, len(partitions))
        self.report.window = self.report.window or min(max(share, WINDOW_MIN), WINDOW_MAX)
        waiting, done_count = iter(partitions), 0

        async def work() -> None:
            nonlocal done_count
            for topic, row in waiting:
                try:
                    if not (topic.refusal or topic.blocker or topic.check_error):
                        await self._examine(topic, row)
                except (LogError, IncomparableError) as error:
                    text = f"{topic.target_name}/{row.partition} was not compared: {error}"
                    self.report.add(Finding.UNKNOWN, text)
                done_count += 1
                on_progress(done_count, len(partitions))

        await asyncio.gather(*(work() for _ in range(WORKERS)))

    async def _examine(self, topic: MirroredTopic, row: PartitionReport) -> None:
        partition = Partition(topic, row.partition, Transitions(), now_s())
        if topic.target is None:
            row.start = Start.RULE
            return
        position = self.preview.position(topic, row.partition)
        passed = 0
        if position is None:
            with contextlib.suppress(LogError):  # `_find_takeover` reports it
                passed = await self._takeover.stored_offset(topic, row.partition) or 0
        bounds = PartitionOffsets(0, 0, 0, -1)
        if row.partition < topic.target.partition_count:
            bounds = await self._target.bounds(self._target.region, *partition.target)
        is_compacted = topic.tombstone_ms is not None
        is_copy_compacted = is_compacted and "compact" in policies(topic.target.settings)
        copy = Side(
            self._target, partition.target, bounds, is_copy_compacted, topic.rule.schema_ids
        )
        source_bounds = await self._source.bounds(self._source.region, *partition.tp)
        source = Side(
            self._source, partition.tp, source_bounds, is_compacted, topic.rule.schema_ids
        )
        if position is not None:
            passed = await self._check_position(partition, row, position, source_bounds, bounds)
        # A transaction's markers reach the position and the copy at different times.
        is_writing = bounds.last_stable_offset < bounds.high_watermark
        owed_to = 0 if is_writing or passed > source_bounds.high_watermark else passed
        owed = range(await _owed_from(topic, source, bounds), owed_to)
        pair = PartitionPair(source, copy, owed, self.report.window, _reversed_at(position))
        try:
            comparison = await pair.compare_end()
        except IncomparableError:
            if position is None:
                await self._find_takeover(partition, row, source_bounds, bounds)
            raise
        if position is None and await self._shows_takeover(topic, comparison, copy, passed):
            row.start, row.continues_at = Start.TAKEOVER, comparison.copied_to
            self.preview.taken_over.add(topic)
        elif position is None:
            await self._find_takeover(partition, row, source_bounds, bounds)
        self._report_copy("{}/{}".format(*partition.target), row, comparison)
        await self._check_readers(partition.tp, pair, comparison, bounds)

    async def _check_readers(
        self,
        tp: TopicPartition,
        pair: PartitionPair,
        comparison: CopyComparison,
        bounds: PartitionOffsets,
    ) -> None:
        for reader in sorted(self._readers[tp], key=lambda reader: reader.offset):
            reader.counts, reader.doubt = await _fail_over(reader, pair, comparison, bounds)
            if reader.offset < comparison.source_offsets.start and not reader.doubt:
                text = "has a backlog before the window, of which only the start was compared"
                self.report.notes.append(f"group {reader.group} {text}")

    async def _check_position(
        self,
        partition: Partition,
        row: PartitionReport,
        position: Position,
        source: PartitionOffsets,
        copy: PartitionOffsets,
    ) -> int:
        """Report whether DWCP could go on; return the source offset that it has passed."""
        tp, offset = partition.tp, position.offset
        name = "{}/{}".format(*tp)
        self.report.notes += (str(each) for each in position.warnings if not each.is_table_doubt)
        self.report.problems += (each for each in position.warnings if each.is_table_doubt)
        if not may_be_same(position.topic_id, partition.topic.source.info.topic_id):
            self.report.add(Cause.TOPIC_RECREATED, f"{tp[0]} is not the topic that was copied")
            return 0
        if offset > source.high_watermark:
            self.report.add(Cause.LOG_TRUNCATED, f"{name} ends before its position, {offset}")
        elif position.target_end and position.target_end.offset > copy.high_watermark:
            self.report.add(Cause.TARGET_TRUNCATED, f"the copy of {name} has lost its end")
        elif offset < source.start_offset and not await self._is_purged(tp, source.start_offset):
            text = f"{name} begins at {source.start_offset}, after its position, {offset}"
            self.report.add(Cause.RETENTION_OVERRUN, text)
        else:
            row.start, row.continues_at = Start.POSITION, max(offset, source.start_offset)
        return offset

    async def _is_purged(self, tp: TopicPartition, start: int) -> bool:
        """Ask only if the source is known to have groups: see `read_groups`."""
        starts = {tp: start} if self._readers[tp] else {}
        return (await confirm_purges(SettingsView(self._flow.source_log), starts)).get(tp) is True

    async def _shows_takeover(
        self, topic: MirroredTopic, comparison: CopyComparison, copy: Side, stored: int
    ) -> bool:
        """Tell whether the takeover's search, which reads both logs again, could add nothing.

        It looks further back in case MirrorMaker has died while it was repeating records.
        """
        is_known = bool(stored)
        if not (stored or topic.rule.same_name or topic.is_ours):  # it stores them once a minute
            with contextlib.suppress(LogError):
                is_known = await self._takeover.stored_offsets(topic.rule) is not None
        if not (is_known and comparison.is_faithful and stored <= comparison.source_offsets.stop):
            return False
        return (
            not comparison.lag
            or comparison.copied_to - stored < comparison.compared // 2
            or await self._target.bounds(self._target.region, *copy.tp) != copy.bounds
        )

    async def _find_takeover(
        self,
        partition: Partition,
        row: PartitionReport,
        source: PartitionOffsets,
        copy: PartitionOffsets,
    ) -> None:
        """Report where a takeover would begin, or why it would not."""
        topic, name = partition.topic, "{}/{}".format(*partition.target)
        committed = copy._replace(high_watermark=copy.last_stable_offset)
        outcome, stored = None, None
        try:
            stored = await self._takeover.stored_offset(topic, row.partition)
            has_offsets = await self._takeover.stored_offsets(topic.rule) is not None
            if has_offsets and committed.high_watermark:
                outcome = await self._takeover.locate(partition, committed, source)
        except LogError as error:
            outcome = Problem(Finding.UNKNOWN, f"the takeover of {topic.target_name}: {error}")
        if isinstance(outcome, Seam):
            row.start, row.continues_at = Start.TAKEOVER, outcome.source
            self.preview.taken_over.add(topic)
        elif not committed.high_watermark or (
            topic.is_ours and copy.start_offset == copy.high_watermark
        ):
            row.start = Start.RULE
        elif topic.is_ours and await self._has_begun(partition):
            row.start = Start.POSITION
        elif source.last_stable_offset < source.high_watermark and stored:
            self.preview.taken_over.add(topic)
            self.report.notes.append(f"the takeover of {name} waits for an open transaction")
        elif outcome is not None:
            self.report.problems.append(outcome)
        else:
            cause = Finding.UNKNOWN if self.preview.has_hidden_state else Cause.UNKNOWN_POSITION
            text = "holds records, but no position of DWCP or MirrorMaker was found"
            text += ": without one, `mirror run` leaves it alone"
            if match := await self._takeover.match(partition, committed):
                text += f" until `dwcp mirror resume --at next` continues at offset {match.offset}"
            self.report.add(cause, f"{name} {text}")

    async def _has_begun(self, partition: Partition) -> bool:
        """A running DWCP may have stored a partition's first position since they were read."""
        await self.preview.read_positions()
        return self.preview.position(partition.topic, partition.number) is not None

    def _report_copy(self, name: str, row: PartitionReport, comparison: CopyComparison) -> None:
        row.missing, row.repeated = comparison.counts
        row.compared, row.foreign = comparison.compared, len(comparison.foreign)
        row.lag = comparison.lag
        row.source_offsets = comparison.source_offsets.start, comparison.source_offsets.stop
        row.target_offsets = comparison.copy_offsets.start, comparison.copy_offsets.stop
        if comparison.doubt:
            self.report.add(Finding.UNKNOWN, f"{name}: {comparison.doubt}")
        if comparison.stranded:
            text = f"{counted(len(comparison.stranded), 'record')} from before its last reversal"
            self.report.notes.append(f"{name} lacks {text}, as after a failback's replay or skip")
        if row.missing:
            first = f"from source offset {comparison.missing[0].offset} on"
            self.report.add(
                Finding.RECORDS_MISSING, f"{name} lacks {counted(row.missing, 'record')}, {first}"
            )
        if row.repeated:
            first = f"from offset {comparison.repeats[0].offset} on"
            text = f"{name} repeats {counted(row.repeated, 'record')}, {first}"
            self.report.add(Finding.RECORDS_REPEATED, text)
        if row.foreign:
            text = (
                f"{name} holds {counted(row.foreign, 'record')} of aborted transactions "
                f"or other producers, from offset {comparison.foreign[0].offset} on"
            )
            self.report.add(Cause.FOREIGN_RECORDS, text)


def _reversed_at(position: Position | None) -> int:
    """A reversal that has left out any other than reconciled records has a warning."""
    if position is None or position.seam is None or position.seam.before != Before.REVERSED:
        return 0
    has_skipped = any(warning.cause == Cause.RECORDS_SKIPPED for warning in position.warnings)
    return 0 if has_skipped else position.seam.source


async def _owed_from(topic: MirroredTopic, source: Side, copy: PartitionOffsets) -> int:
    """Return the first source offset that neither the rule nor retention lets the copy lack."""
    if topic.rule.at != AT_EARLIEST or (copy.start_offset and topic.has_size_limit):
        return source.bounds.high_watermark
    if copy.start_offset and topic.retention_ms is not None:
        return await source.offset_at(wall_ms() - topic.retention_ms)
    return 0


async def _fail_over(
    reader: GroupPosition, pair: PartitionPair, end: CopyComparison, copy: PartitionOffsets
) -> tuple[Counts, str]:
    """Return what a group would skip and repeat in a partition, and why that is unknown."""
    if reader.doubt:
        return Counts(), reader.doubt
    offset = reader.target_offset
    if copy.start_offset == copy.high_watermark and offset is None:
        offset = copy.start_offset
    if offset is None:
        return Counts(), "it has no offset at the target, so its auto.offset.reset decides"
    if offset > copy.high_watermark:
        return Counts(), "its offset at the target is beyond the end of the copy"
    counts = await pair.failover(end, reader.offset, offset)
    doubt = "its two offsets are too far apart, or the records there are gone or too alike"
    return counts, doubt if None in counts else ""
