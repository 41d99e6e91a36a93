"""Reads a partition of both regions into a `Difference`, in the survivor.

A large table takes longer than a request may, so a comparison goes on where it has stopped. That
also keeps the fence short: the plan has read the table, and only its newest records are left.
"""

import asyncio
import math
from collections.abc import Awaitable, Callable, Sequence
from typing import Final, NamedTuple

from connectors.batches.record_batch import pieces, read_header
from connectors.log import LogRecord, TopicDescription
from streams.mirror.inspection.inspector import Inspector, LogRange, Page
from streams.mirror.model.retention import limit, limits_in_force, may_have_lost_tombstones
from streams.mirror.model.timing import now_s, wall_ms
from streams.mirror.positions.records import Position
from streams.mirror.rules.rule import BATCH_BYTES_MAX, Rule
from streams.mirror.stranded.difference import Difference
from streams.mirror.stranded.model import Divergence, Progress
from streams.topics import FOREIGN_TIMES

KEPT_S: Final = 600.0


Translate = Callable[[Rule, str, Sequence[bytes]], Awaitable[list[bytes]]]
"""See `SchemaTranslator.translated`."""


class Promoted(NamedTuple):
    """A partition's topic in the survivor, with the rule and last position of its old mirror."""

    topic: TopicDescription
    rule: Rule
    position: Position | None


class Comparison:
    """Of one partition.

    Args:
        translate: Gives the home's records our schema ids. Only then can keys be compared.

    Attributes:
        end: How far the survivor's log has been read.
        too_large: The offset of a stranded record that the survivor's topic would refuse.
    """

    def __init__(
        self,
        inspector: Inspector,
        divergence: Divergence,
        promoted: Promoted,
        translate: Translate,
    ) -> None:
        topic, rule, position = promoted
        self._translate = translate
        self.divergence = divergence
        self.rule = rule
        self.end = 0
        self.too_large: int | None = None
        self._inspector = inspector
        self._position = position
        self._stranded = LogRange(*divergence.tp, divergence.from_offset, divergence.to_offset)
        self._settings = settings = topic.effective_settings
        expires = "retention.ms" in limits_in_force(settings)
        expired_ms = wall_ms() - limit(settings, "retention.ms") if expires else -math.inf
        self.difference = Difference(divergence, expired_ms)
        self._next_offsets: dict[tuple[str, LogRange], int] = {}
        self._outage_records = 0
        self._expires_s = now_s() + KEPT_S

    def serves(self, divergence: Divergence, topic: TopicDescription) -> bool:
        """Tell whether what was read for an earlier request still holds."""
        asked = divergence.model_copy(update={"commits": self.divergence.commits})
        # The appends themselves change the timestamp settings.
        changed = {name for name, _ in topic.effective_settings.items() ^ self._settings.items()}
        is_unchanged = asked == self.divergence and changed <= FOREIGN_TIMES.keys()
        return is_unchanged and now_s() <= self._expires_s

    def discard(self) -> None:
        """Have the next request compare anew."""
        self._expires_s = -math.inf

    async def page(self, region: str, range_: LogRange) -> Page:
        """Read records of either region; raises LogError or SchemaRegistryError."""
        page = await self._inspector.page(region, range_)
        if not self.rule.schema_ids or region != self.rule.source:
            return page
        return page._replace(batches=await self._translate(self.rule, range_.topic, page.batches))

    async def advance(self, progress: Progress | None, deadline_s: float) -> bool:
        """Read until the survivor's present end; False if time has run out. Raises LogError."""
        divergence, difference = self.divergence, self.difference
        home, survivor, tp = self.rule.source, self._inspector.region, divergence.tp

        def add_survivor(records: Sequence[LogRecord]) -> None:
            self._outage_records += sum(r.offset >= divergence.promoted_at for r in records)
            difference.add_survivor(
                r for r in records if not (progress and progress.has_appended(r.offset))
            )

        scans: list[tuple[str, LogRange, Callable[[Sequence[LogRecord]], None]]] = []
        if divergence.records:
            scans.append((home, self._stranded, difference.add_stranded))
        if divergence.tables_in_doubt:
            scans.append((home, LogRange(*tp, 0, divergence.from_offset), difference.add_home))
            scans.append((home, LogRange(*tp, divergence.to_offset), difference.add_home))
        if is_table := divergence.is_compacted and divergence.may_differ:
            scans += (
                (survivor, LogRange(tp[0], *start), difference.add_other_partition)
                for start in divergence.other_partitions.items()
            )
            scans.append((survivor, LogRange(*tp, 0), add_survivor))
        self._expires_s = now_s() + KEPT_S
        for region, range_, add in scans:
            if not await self._scan(region, range_, add, deadline_s):
                return False
        if is_table:
            self.end = self._next_offsets[survivor, LogRange(*tp, 0)]
            difference.may_lack_writes = await self._may_lack_writes(progress)
            # After that, a key may have been deleted without a trace.
            tombstone_s = limit(self._settings, "delete.retention.ms") / 1_000
            self._expires_s = now_s() + min(KEPT_S, tombstone_s)
        return True

    async def _scan(
        self,
        region: str,
        range_: LogRange,
        add: Callable[[Sequence[LogRecord]], None],
        deadline_s: float,
    ) -> bool:
        offset = self._next_offsets.get((region, range_), range_.start)
        while range_.end is None or offset < range_.end:
            page = await self.page(region, range_._replace(start=offset))
            if range_ == self._stranded:
                self._check_sizes(page)
            for records in page.records():
                add(records)
                await asyncio.sleep(0)  # decoding must not hold up heartbeats
            offset = self._next_offsets[region, range_] = page.next_offset
            if page.is_last:
                break
            if now_s() >= deadline_s:
                return False
        return True

    def _check_sizes(self, page: Page) -> None:
        """The writer splits a batch, but not a record."""
        bytes_max = int(self._settings.get("max.message.bytes", BATCH_BYTES_MAX))
        for piece in (piece for batch in page.batches for piece in pieces(batch, bytes_max)):
            offset = read_header(piece).base_offset
            if len(piece) > bytes_max and offset < page.next_offset:
                self.too_large = offset

    async def _may_lack_writes(self, progress: Progress | None) -> bool:
        """Offsets without a record may have held a tombstone, unless they are our own markers."""
        divergence, position = self.divergence, self._position
        has_marker = bool(position and position.target_end and not position.is_at_least_once)
        bounds = await self._inspector.bounds(self._inspector.region, *divergence.tp)
        markers = has_marker + (progress.transactions if progress else 0)
        has_gaps = self.end - divergence.promoted_at > self._outage_records + markers
        age_ms = wall_ms() - (position.caught_up_ms if position else 0)
        is_old = may_have_lost_tombstones(self._settings, age_ms)
        is_trimmed = bounds.start_offset > divergence.promoted_at + has_marker
        return is_trimmed or (is_old and (has_gaps or bool(divergence.other_partitions)))
