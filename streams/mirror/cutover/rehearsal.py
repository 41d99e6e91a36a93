"""Rehearses the loss of a source: reads from the offsets that a forced failover would leave.

It joins no group and commits nothing. A loss may come at any moment, so the counts are those of a
bad one: producers write for `WRITING_S` after the standby has last heard of the source, and
consumers commit for `READING_S`. Where nothing moves, they are exact.
"""

import asyncio
from collections.abc import Awaitable, Callable, Mapping, Sequence
from functools import partial
from typing import Final, NamedTuple

from connectors.log import TopicPartition
from connectors.topic_ids import may_be_same
from schemas.errors import LogError
from streams.mirror.cutover.reversal import Reverser
from streams.mirror.groups.rounds import check_each
from streams.mirror.inspection.alignment import Window, compare
from streams.mirror.inspection.inspector import LogRange
from streams.mirror.model.copy_status import CATCHING_UP_S, Row, total
from streams.mirror.model.problems import OFFSETS_INCOMPARABLE
from streams.mirror.model.timing import now_s
from streams.mirror.offset_sync.move_check import RECORDS_AHEAD
from streams.mirror.positions.records import Position
from streams.mirror.protocol.queries import Json

WRITING_S: Final = CATCHING_UP_S  # the lag up to which status says `up`
READING_S: Final = 10.0  # two automatic commits, which also covers the age of synced offsets
BUDGET_S: Final = 600.0


class Outcome(NamedTuple):
    """What a group would skip and repeat in a partition, and how many offsets were not compared."""

    skipped: int | None = None
    repeated: int | None = None
    not_compared: int = 0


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
        self._outcomes: dict[tuple[object, ...], Outcome] = {}
        self._later: dict[tuple[object, ...], int | None] = {}

    async def run(
        self,
        topics: Sequence[Row],
        groups: Sequence[Row],
        survey: Callable[[], Awaitable[Sequence[Row]]],
    ) -> None:
        """Compare; `survey` has just returned `groups`. Raises LogError."""
        began_s = now_s()
        self._positions = await self._reverser.positions(self._source)
        await asyncio.sleep(WRITING_S)
        ends = await self._inspector.partitions(self._source, [row["topic"] for row in topics])
        if groups:
            await asyncio.sleep(began_s + READING_S - now_s())
            self._later = {
                (row["group"], *_origin(entry)): entry["home_offset"]
                for row in await survey()
                if row["is_known"]
                for entry in row["partitions"]
            }
        entries = {_key(e): e for row in groups for e in row["partitions"] if _start(e) is not None}
        checks = [partial(self._count_lost, end) for end in ends]
        checks += (partial(self._read_as_group, entry) for entry in entries.values())
        self.planned = len(checks)
        await check_each(checks, self._attempt, BUDGET_S)
        if self.done < self.planned:
            self.errors.append(
                f"{self.planned - self.done:,} comparisons did not fit into {BUDGET_S:g} s"
            )

    def topic_result(self, row: Row) -> Json:
        """Return how many records of a topic the standby would lack."""
        numbers = [*map(int, row["partitions"])] or [0]
        is_comparable = row["cause"] not in OFFSETS_INCOMPARABLE
        lost = total(self._lost.get((row["topic"], number)) for number in numbers)
        return {
            "topic": row["topic"],
            "target": row["target"],
            "lost": lost if is_comparable else None,
        }

    def group_result(self, row: Row) -> Json:
        """Return what a group would skip and repeat."""
        outcomes = [self._outcomes.get(_key(entry), Outcome()) for entry in row["partitions"]]
        if not outcomes or row["error"] or not row["is_known"]:
            outcomes.append(Outcome())
        progress = (self._progress(row["group"], entry) for entry in row["partitions"])
        return {
            "group": row["group"],
            "would_skip": total(outcome.skipped for outcome in outcomes),
            "would_repeat": total((*(outcome.repeated for outcome in outcomes), *progress)),
            "not_compared": sum(outcome.not_compared for outcome in outcomes),
        }

    def _progress(self, group: str, entry: Row) -> int | None:
        if (key := (group, *_origin(entry))) not in self._later:
            return None
        return max(0, (self._later[key] or 0) - int(entry["home_offset"] or 0))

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
        tp, stable = (end["topic"], end["partition"]), end["last_stable_offset"]
        if (position := self._positions.get(tp)) is None:  # another replicator may have copied some
            if end["start_offset"] == end["high_watermark"]:
                self._lost[tp] = 0
        elif (
            may_be_same(position.topic_id, end["topic_id"])
            and position.offset <= end["high_watermark"]
        ):
            committed = await self._count(self._source, LogRange(*tp, position.offset, stable))
            self._lost[tp] = committed + end["high_watermark"] - stable

    async def _read_as_group(self, entry: Row) -> None:
        region, start = self._inspector.region, _start(entry) or 0
        tp, target_tp = (entry["topic"], entry["partition"]), (entry["target"], entry["partition"])
        position = self._positions.get(tp)
        if entry["region"] != self._source:  # at its home it reads a mirror topic
            wanted = entry["target_offset"]
            self._outcomes[_key(entry)] = Outcome(
                await self._count(region, LogRange(*target_tp, wanted, start)),
                await self._count(region, LogRange(*target_tp, start, wanted)),
            )
        elif position is not None:
            begin = position.seam.target if position.seam else None if position.offset else 0
            end = position.target_end.offset if position.target_end else begin
            self._outcomes[_key(entry)] = await self._compare(
                LogRange(*tp, entry["home_offset"] or 0, position.offset),
                LogRange(*target_tp, start, end),
            )

    async def _compare(self, at_source: LogRange, here: LogRange) -> Outcome:
        inspector = self._inspector
        unread = await inspector.window(self._source, at_source, RECORDS_AHEAD)
        ahead = await inspector.window(inspector.region, here, 2 * RECORDS_AHEAD)
        if here.topic not in self._compacted:
            settings = (await inspector.describe(inspector.region, here.topic))["settings"]
            self._compacted[here.topic] = "compact" in settings.get("cleanup.policy", "")
        outcome = outcome_of(unread, ahead, is_compacted=self._compacted[here.topic])
        if outcome.skipped and self._compacted[here.topic] and here.end is not None:
            # A record that was mirrored during the drill may have replaced them.
            later = await inspector.window(inspector.region, LogRange(*here[:2], here.end))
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
    not_compared, repeated = unread.unread_offsets + unmatched, len(leading)
    if is_compacted and is_cut:  # a later record may have replaced them
        not_compared, missing = not_compared + len(missing), []
    if not unread.records:
        repeated += ahead.unread_offsets
    elif not (is_cut or is_compacted):  # a copy without transactions may have repeats anywhere
        repeated = len(ahead.records) - (len(unread.records) - len(missing))
    return Outcome(len(missing), repeated, not_compared)


def _start(entry: Mapping[str, int | None]) -> int | None:
    """Return where a group would begin here; None if that offset means nothing."""
    committed, wanted = entry["committed"], entry["target_offset"]
    if wanted is None:
        return None
    return max(wanted, committed or 0) if entry.get("deferred") else committed


def _origin(entry: Row) -> tuple[object, ...]:
    return entry["region"], entry["topic"], entry["partition"]


def _key(entry: Row) -> tuple[object, ...]:
    """Groups at the same offsets share one comparison."""
    return *_origin(entry), entry["home_offset"], _start(entry)
