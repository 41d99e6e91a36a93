"""Rehearses the loss of a source: reads from the offsets that a forced failover would leave.

It joins no group and commits nothing. A loss may come at any moment, so the counts are those of a
bad one: producers write for `WRITING_S` after the standby has last heard of the source, and
consumers commit for `READING_S`. Where nothing moves, they are exact.
"""

import asyncio
from collections.abc import Awaitable, Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from connectors.log import TopicPartition
from connectors.timing import now_s
from connectors.topic_ids import may_be_same
from schemas.errors import LogError
from streams.links.io.queries import Json
from streams.mirror.cutover.reversal import Reverser
from streams.mirror.groups.rounds import check_each
from streams.mirror.inspection.alignment import Window, compare
from streams.mirror.inspection.inspector import LogRange
from streams.mirror.inspection.log_pair import LogPair
from streams.mirror.model.copy_status import CATCHING_UP_S, total
from streams.mirror.model.group_rows import GroupPartition, GroupRow
from streams.mirror.model.origin import Origin
from streams.mirror.model.problems import OFFSETS_INCOMPARABLE
from streams.mirror.model.readiness_rows import GroupOutcome, TopicLoss
from streams.mirror.model.topic_rows import TopicRow
from streams.mirror.offset_sync.move_check import RECORDS_AHEAD
from streams.mirror.positions.records import Position

WRITING_S: Final = CATCHING_UP_S  # the lag up to which status says `up`
READING_S: Final = 10.0  # two automatic commits, which also covers the age of synced offsets
BUDGET_S: Final = 600.0


class Outcome(NamedTuple):
    """What a group would skip and repeat in a partition, and how many offsets were not compared."""

    skipped: int | None = None
    repeated: int | None = None
    not_compared: int = 0


class _Start(NamedTuple):
    """Where a group would go on in a partition. Groups with equal ones share a comparison.

    Attributes:
        home_offset: Its committed offset at its home.
        translated: The offset in `target` that corresponds to it.
        offset: Where it would begin in `target`.
    """

    origin: Origin
    home_offset: int
    target: str
    translated: int
    offset: int


class Rehearsal:
    """One drill's reading of both clusters.

    Attributes:
        done: Comparisons that are finished, of `planned`.
        errors: Why counts are unknown.
    """

    def __init__(self, reverser: Reverser, source: str) -> None:
        self.done = self.planned = 0
        self.errors: list[str] = []
        self._reverser = reverser
        self._inspector = reverser.inspector
        self._source = source
        self._positions: dict[TopicPartition, Position] = {}
        self._compacted: dict[str, bool] = {}
        self._lost: dict[TopicPartition, int] = {}
        self._outcomes: dict[_Start, Outcome] = {}
        self._later_offsets: dict[tuple[str, Origin], int] = {}

    async def run(
        self,
        topics: Sequence[TopicRow],
        groups: Sequence[GroupRow],
        survey: Callable[[], Awaitable[Sequence[GroupRow]]],
    ) -> None:
        """Compare; `survey` has just returned `groups`. Raises LogError."""
        began_s = now_s()
        self._positions = await self._reverser.positions(self._source)
        await asyncio.sleep(WRITING_S)
        ends = await self._inspector.partitions(self._source, [row["topic"] for row in topics])
        if groups:
            await asyncio.sleep(began_s + READING_S - now_s())
            self._later_offsets = {
                (row["group"], _origin(entry)): entry["home_offset"] or 0
                for row in await survey()
                if row["is_known"]
                for entry in row["partitions"]
            }
        starts = dict.fromkeys(_start(entry) for row in groups for entry in row["partitions"])
        checks = [partial(self._count_lost, end) for end in ends]
        checks += (partial(self._read_as_group, start) for start in starts if start is not None)
        self.planned = len(checks)
        await check_each(checks, self._attempt, BUDGET_S)
        if self.done < self.planned:
            self.errors.append(
                f"{self.planned - self.done:,} comparisons did not fit into {BUDGET_S:g} s"
            )

    def topic_result(self, row: TopicRow) -> TopicLoss:
        """Return how many records of a topic the standby would lack."""
        numbers = [*map(int, row["partitions"])] or [0]
        is_comparable = row["cause"] not in OFFSETS_INCOMPARABLE
        lost = total(self._lost.get((row["topic"], number)) for number in numbers)
        return {
            "topic": row["topic"],
            "target": row["target"],
            "lost": lost if is_comparable else None,
        }

    def group_result(self, row: GroupRow) -> GroupOutcome:
        """Return what a group would skip and repeat."""
        outcomes = [self._outcome(entry) for entry in row["partitions"]]
        if not outcomes or row["error"] or not row["is_known"]:
            outcomes.append(Outcome())
        progress = (self._progress(row["group"], entry) for entry in row["partitions"])
        return {
            "group": row["group"],
            "would_skip": total(outcome.skipped for outcome in outcomes),
            "would_repeat": total((*(outcome.repeated for outcome in outcomes), *progress)),
            "not_compared": sum(outcome.not_compared for outcome in outcomes),
        }

    def _outcome(self, entry: GroupPartition) -> Outcome:
        start = _start(entry)
        return Outcome() if start is None else self._outcomes.get(start, Outcome())

    def _progress(self, group: str, entry: GroupPartition) -> int | None:
        """Return how far a group has moved during the drill: a loss would make those duplicates."""
        later_offset = self._later_offsets.get((group, _origin(entry)))
        if later_offset is None:
            return None
        return max(0, later_offset - (entry["home_offset"] or 0))

    async def _attempt(self, check: Callable[[], Awaitable[None]]) -> None:
        try:
            await check()
        except LogError as error:
            self.errors.append(str(error))
        self.done += 1

    async def _count(self, region: str, range_: LogRange) -> int:
        """Count records; offsets beyond one window count as records."""
        if range_.start >= (range_.end or 0):
            return 0
        window = await self._inspector.window(region, range_, RECORDS_AHEAD)
        return len(window.records) + window.unread_offsets

    async def _count_lost(self, end: Json) -> None:
        tp = (end["topic"], end["partition"])
        stable = end["last_stable_offset"]
        if (position := self._positions.get(tp)) is None:  # another replicator may have copied some
            if end["start_offset"] == end["high_watermark"]:
                self._lost[tp] = 0
        elif (
            may_be_same(position.topic_id, end["topic_id"])
            and position.offset <= end["high_watermark"]
        ):
            committed = await self._count(self._source, LogRange(*tp, position.offset, stable))
            self._lost[tp] = committed + end["high_watermark"] - stable

    async def _read_as_group(self, start: _Start) -> None:
        region = self._inspector.region
        tp = (start.origin.topic, start.origin.partition)
        target_tp = (start.target, start.origin.partition)
        position = self._positions.get(tp)
        if start.origin.region != self._source:  # at its home it reads a mirror topic
            self._outcomes[start] = Outcome(
                await self._count(region, LogRange(*target_tp, start.translated, start.offset)),
                await self._count(region, LogRange(*target_tp, start.offset, start.translated)),
            )
        elif position is not None:
            self._outcomes[start] = await self._compare(
                LogRange(*tp, start.home_offset, position.offset),
                LogRange(*target_tp, start.offset, _target_end(position)),
            )

    async def _compare(self, at_source: LogRange, here: LogRange) -> Outcome:
        inspector = self._inspector
        if here.topic not in self._compacted:
            settings = (await inspector.describe(inspector.region, here.topic))["settings"]
            self._compacted[here.topic] = "compact" in settings.get("cleanup.policy", "")
        is_compacted = self._compacted[here.topic]
        logs = LogPair(inspector, self._source, at_source[:2], here.topic)
        unread = await logs.theirs(at_source, RECORDS_AHEAD)
        ahead = await logs.ours(here, 2 * RECORDS_AHEAD)
        outcome = outcome_of(unread, ahead, is_compacted=is_compacted)
        if outcome.skipped and is_compacted and here.end is not None:
            # A record that was mirrored during the drill may have replaced them.
            later = await logs.ours(LogRange(*here[:2], here.end))
            keys = {record.key for record in later.records}
            kept = Window([record for record in unread.records if record.key not in keys])
            return outcome._replace(skipped=outcome_of(kept, ahead, is_compacted=True).skipped)
        return outcome


def outcome_of(unread: Window, ahead: Window, *, is_compacted: bool) -> Outcome:
    """Compare what a group has yet to read at the source with what it would read here."""
    is_cut = bool(unread.unread_offsets or ahead.unread_offsets)
    missing, leading, unmatched = compare(
        unread.records,
        ahead.records,
        same_end=not is_cut,
        is_partial=bool(ahead.unread_offsets),
        is_compacted=is_compacted,
    )
    if is_cut and unread.records and len(leading) == len(ahead.records):
        return Outcome()  # the two windows have no record in common
    not_compared = unread.unread_offsets + unmatched
    repeated = len(leading)
    if is_compacted and is_cut:  # a later record may have replaced them
        not_compared += len(missing)
        missing = []
    if not unread.records:
        repeated += ahead.unread_offsets
    elif not (is_cut or is_compacted):  # a copy without transactions may have duplicates anywhere
        repeated = len(ahead.records) - (len(unread.records) - len(missing))
    return Outcome(len(missing), repeated, not_compared)


def _start(entry: GroupPartition) -> _Start | None:
    """Return None if the group has no meaningful offset here."""
    translated = entry["target_offset"]
    if translated is None:
        return None
    offset = entry["committed"]
    if entry.get("deferred"):
        offset = max(translated, offset or 0)
    if offset is None:
        return None
    return _Start(_origin(entry), entry["home_offset"] or 0, entry["target"], translated, offset)


def _origin(entry: GroupPartition) -> Origin:
    return Origin(entry["region"], entry["topic"], entry["partition"])


def _target_end(position: Position) -> int | None:
    """Return where the mirror partition ended at this position, if that was stored."""
    if position.target_end is not None:
        return position.target_end.offset
    if position.seam is not None:  # nothing was copied since mirroring began
        return position.seam.target
    return 0 if position.offset == 0 else None
