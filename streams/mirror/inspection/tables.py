"""Compares a compacted partition of two regions as tables: the last value of each key.

Compaction leaves different records in each log, so the logs themselves cannot be compared. Each
region sums up its own table, and only the sums cross the link. Where a registry cannot be asked
for its schema ids, the other region sends its records instead.
"""

import asyncio
from collections.abc import AsyncGenerator, Awaitable, Callable, Sequence
from functools import partial
from typing import Final, NamedTuple

from connectors.log import LogRecord, TopicPartition
from connectors.timing import now_s, wall_ms
from schemas.errors import LogError, LogUnavailableError, SchemaRegistryError, first_error
from streams.mirror.inspection.hashing import WHOLE
from streams.mirror.inspection.inspector import Inspector, LogRange
from streams.mirror.inspection.log_pair import LogPair
from streams.mirror.inspection.table_scans import RemoteScan, TableScan, Unfinished, own_records
from streams.mirror.inspection.table_sum import TableSum, Terms
from streams.mirror.model.retention import limit, limits_in_force
from streams.mirror.registry.schema_translator import LookedUp, TranslatedBatches
from streams.mirror.rules.rule import Rule
from streams.mirror.rules.rules import Rules

COMPARE_S: Final = 15.0  # for all tables of one request
PARTITIONS_AT_ONCE: Final = 4  # each takes round trips, and holds its keys in memory

Translate = Callable[[Rule, str, Sequence[bytes], LookedUp | None], Awaitable[TranslatedBatches]]
"""See `SchemaTranslator.translated`."""


class TablePair(NamedTuple):
    """A partition here and in `region`, with the offsets up to which they should be equal."""

    region: str
    tp: TopicPartition
    their_end: int
    our_end: int


class TableSums(NamedTuple):
    """The result of a comparison."""

    ours: TableSum
    theirs: TableSum

    @property
    def are_equal(self) -> bool:
        """Whether the tables are."""
        return self.ours == self.theirs


class Tables:
    """A node's comparisons of tables."""

    def __init__(self, inspector: Inspector, rules: Rules, translate: Translate) -> None:
        self._inspector = inspector
        self._rules = rules
        self._translate = translate
        self._comparisons = Unfinished[_Comparison]()

    async def compare(self, pair: TablePair, deadline_s: float) -> TableSums | None:
        """Return None if time has run out; the next call goes on from there. Raises LogError."""
        comparison = self._comparisons.take(pair)
        if comparison is None:
            rule = self._rules.rule_of(pair.region, pair.tp[0])
            comparison = _Comparison(self._inspector, pair, rule, self._translate)
            await comparison.begin(COMPARE_S)
        sums = await comparison.advance(deadline_s)
        if sums is None:
            self._comparisons.keep(pair, comparison)
        return sums

    def forget(self, pair: TablePair) -> None:
        """Free the memory of an unfinished comparison."""
        self._comparisons.take(pair)


class _Comparison:
    """The comparison of one pair of tables.

    Kafka may remove records while they are read: old ones by retention, and ours by compaction once
    producers write here. If that may explain a difference, a second attempt leaves those keys out.
    The mirror makes the rewritten ones equal in any case.
    """

    _terms: Terms
    _ours: TableScan
    _theirs: TableScan | RemoteScan | None
    _reads_records: bool

    def __init__(
        self, inspector: Inspector, pair: TablePair, rule: Rule | None, translate: Translate
    ) -> None:
        self._inspector = inspector
        self._pair = pair
        self._rule = rule
        self._translate = translate
        self._looked_up: LookedUp = {}
        self._began_s = now_s()
        self._is_second_attempt = False

    async def begin(self, duration_s: float) -> None:
        """Begin an attempt that is expected to take so long."""
        region, tp, _, our_end = self._pair
        hashing = await LogPair(self._inspector, region, tp, tp[0]).hashing()
        self._reads_records = not hashing.is_exact
        since_ms = await self._retained_since_ms(duration_s)
        if self._is_second_attempt and since_ms >= wall_ms():  # it would leave out every key
            raise LogUnavailableError("retention removes their records faster than they are read")
        self._terms = Terms(WHOLE if self._reads_records else hashing, since_ms)
        range_ = LogRange(*tp, 0, None if self._is_second_attempt else our_end)
        self._ours = TableScan(partial(own_records, self._inspector), range_, self._terms, our_end)
        self._theirs = None

    async def advance(self, deadline_s: float) -> TableSums | None:
        """See `Tables.compare`."""
        # Only the end of our scan shows which keys theirs has to leave out.
        if self._is_second_attempt and await self._ours.advance(deadline_s) is None:
            return None
        self._theirs = self._theirs or self._their_scan()
        try:
            async with asyncio.TaskGroup() as tasks:
                scans = [
                    tasks.create_task(scan.advance(deadline_s))
                    for scan in (self._theirs, self._ours)
                ]
        except* LogError as errors:
            raise first_error(errors) from None
        theirs, ours = (scan.result() for scan in scans)
        if ours is None or theirs is None:
            return None
        if ours == theirs or self._is_second_attempt or not await self._may_have_changed():
            return TableSums(ours, theirs)
        self._is_second_attempt = True
        await self.begin(COMPARE_S + 3 * (now_s() - self._began_s))
        return await self.advance(deadline_s)

    def _their_scan(self) -> TableScan | RemoteScan:
        range_ = LogRange(*self._pair.tp, 0, self._pair.their_end)
        terms = self._terms._replace(left_out=frozenset(self._ours.rewritten))
        if self._reads_records:
            return TableScan(self._their_records, range_, terms)
        return RemoteScan(self._inspector, self._pair.region, range_, terms)

    async def _their_records(self, range_: LogRange) -> AsyncGenerator[list[LogRecord], None]:
        """Yield them as the mirror would write them here."""
        while True:
            page = await self._inspector.page(self._pair.region, range_)
            if self._rule is not None and self._rule.schema_ids:
                try:
                    batches, _ = await self._translate(
                        self._rule, range_.topic, page.batches, self._looked_up
                    )
                except SchemaRegistryError as error:
                    raise LogUnavailableError(str(error)) from error
                page = page._replace(batches=batches)
            for records in page.records():
                yield records
            if page.is_last:
                return
            range_ = range_._replace(start=page.next_offset)

    async def _may_have_changed(self) -> bool:
        if self._terms.since_ms >= 0 and now_s() - self._began_s > COMPARE_S:
            return True
        later = LogRange(*self._pair.tp, self._pair.our_end)
        return bool((await self._inspector.window(self._inspector.region, later, 1)).records)

    async def _retained_since_ms(self, duration_s: float) -> float:
        """Return the timestamp before which either region may drop records within a duration."""
        since_ms = -1.0
        for region in (self._inspector.region, self._pair.region):
            settings = (await self._inspector.describe(region, self._pair.tp[0]))["settings"]
            if "retention.ms" in limits_in_force(settings):
                end_ms = wall_ms() + 1_000 * duration_s
                since_ms = max(since_ms, end_ms - limit(settings, "retention.ms"))
        return since_ms
