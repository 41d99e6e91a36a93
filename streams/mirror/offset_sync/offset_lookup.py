"""Translates offsets that no consumer group holds, such as those of Flink or Spark."""

import asyncio
import contextlib
from collections.abc import Mapping
from typing import Final

from connectors.log import Log, TopicDescription
from schemas.errors import InvalidChangeError, LogError
from streams.mirror.groups.home_positions import HomePosition
from streams.mirror.groups.rounds import check_each
from streams.mirror.model.origin import Origin
from streams.mirror.model.problems import OFFSETS_INCOMPARABLE, Cause
from streams.mirror.offset_sync.carrier import Carried
from streams.mirror.offset_sync.move_check import check_move
from streams.mirror.positions.overruns import loss_ahead, read_loss
from streams.mirror.rules.naming import target_name
from streams.mirror.rules.rules import Rules, match_rules
from streams.mirror.translation.partition_offsets import TranslatedOffset
from streams.mirror.translation.translator import (
    Copy,
    Located,
    NotTranslatableError,
    Translator,
    described,
    is_compacted,
)

BUDGET_S: Final = 25.0  # for all partitions: the node that asks us waits 30 s
SEARCH_S: Final = 5.0  # for an exact offset, which a lost source must not hold up
_COARSE: Final = "the offset map is not exact there, so some records may be read again"


class OffsetLookup:
    """Answers for this node's partitions, also while their source is unreachable."""

    def __init__(self, log_: Log, rules: Rules, translator: Translator) -> None:
        self._log = log_
        self._rules = rules
        self._translator = translator
        self._inspector = translator.inspector

    def target_of(self, source: str, topic: str) -> str:
        """Return the name of a mirror topic; raises InvalidChangeError."""
        rule = match_rules(self._rules.of(source), [topic]).get(topic)
        if rule is None:
            remedy = (
                f"it is not mirrored from {source}: give its name there, see `dwcp mirror list`"
            )
            raise InvalidChangeError("topic", topic, remedy)
        return target_name(rule, topic)

    async def translate(
        self, source: str, topic: str, offsets: Mapping[int, int], *, back: bool
    ) -> dict[int, TranslatedOffset]:
        """Translate offsets of the source or, if `back`, of the mirror topic.

        Raises:
            InvalidChangeError: The topic or a partition is not mirrored.
            LogError: This region's Kafka is unavailable.
        """
        name, workload = self.target_of(source, topic), self._translator.workload
        descriptions = await self._log.inspect_topics([name])
        if not descriptions:
            remedy = f"its mirror topic {name} does not exist: see `dwcp mirror status`"
            raise InvalidChangeError("topic", topic, remedy)
        target = described(descriptions, name)
        if max(offsets) >= (count := target.info.partition_count):
            remedy = f"{name} has the partitions 0 to {count - 1}"
            raise InvalidChangeError("partition", max(offsets), remedy)
        await workload.refresh()
        late = TranslatedOffset(None, reason="it took too long: ask for fewer partitions")
        results = {number: late for number in offsets if workload.owns(source, topic, number)}

        async def translate_partition(number: int) -> None:
            try:
                copy = await self._copy(Origin(source, topic, number), target)
                if back:
                    result = await self._to_source(copy, offsets[number])
                else:
                    result = await self._to_target(copy, offsets[number], target)
                age_s = None if copy.status is None else copy.status.stored_age_s
                results[number] = result._replace(stored_age_s=age_s)
            except LogError as error:
                results[number] = TranslatedOffset(None, reason=str(error))

        await check_each(results, translate_partition, BUDGET_S)
        return results

    async def _copy(self, origin: Origin, target: TopicDescription) -> Copy:
        copy = await self._translator.copy(origin, target)
        if copy.status is None and copy.end is not None:  # nothing has checked it since the start
            region = self._inspector.region
            bounds = await self._inspector.bounds(region, copy.name, origin.partition)
            if bounds.high_watermark < copy.end:
                raise NotTranslatableError(f"{copy.name} has lost records that were mirrored to it")
        status = copy.status
        if status and status.cause in OFFSETS_INCOMPARABLE:
            raise NotTranslatableError(status.reason)
        if status and status.topic_id not in ("", copy.position.topic_id):
            raise NotTranslatableError("the source topic was recreated: see `dwcp mirror status`")
        return copy

    async def _to_target(
        self, copy: Copy, offset: int, target: TopicDescription
    ) -> TranslatedOffset:
        origin, translator = copy.origin, self._translator
        if await translator.left_out(copy, offset, is_final=self._source_answers(origin)):
            first = copy.position.seam and copy.position.seam.source
            text = f"records would be skipped: {copy.name} begins at source offset {first} (--at)"
            raise NotTranslatableError(text)
        bounds = await self._inspector.bounds(self._inspector.region, copy.name, origin.partition)
        translated, is_exact = await self._retained(copy, offset, bounds.start_offset)
        foreign = await translator.first_foreign(copy, bounds.start_offset, translated)
        carried = Carried(
            origin,
            HomePosition(offset, origin.topic, offset, is_compacted=is_compacted(target)),
            copy.name,
            commit=None,
            copy=copy,
            is_compacted=is_compacted(target),
            translated=translated,
            wanted=translated,
            is_deferred=True,
        )
        if self._source_answers(origin):
            await check_move(self._inspector, [(origin.region, carried)])
        if carried.skipped:
            raise NotTranslatableError(carried.error)
        reason = "" if is_exact or carried.may_repeat == 0 else _COARSE
        if foreign is not None:
            translated = foreign
            reason = f"{copy.name} has records that are not from the source from here on"
        elif offset > copy.position.offset:
            reason = (
                f"only offsets before {copy.position.offset} are mirrored: "
                "the others will be read again when they arrive"
            )
        elif carried.may_repeat:
            reason = f"up to {carried.may_repeat:,} records are read again"
        elif carried.may_repeat is None or carried.warning:  # not all was compared
            _refuse_known_gaps(copy, offset)
        reason = loss_ahead(copy.position.warnings, offset) or reason
        return TranslatedOffset(translated, not reason, reason)

    async def _retained(self, copy: Copy, offset: int, start: int) -> Located:
        """Translate to an offset that still exists: from a deleted one, a reader may jump ahead."""
        located = await self._locate(copy, offset, in_copy=False)
        if located.offset >= start:
            return located
        oldest = await self._locate(copy, start, in_copy=True)
        if not oldest.is_exact or oldest.offset > offset:
            text = f"records may be skipped: {copy.name} has deleted those before offset {start}"
            raise NotTranslatableError(text)
        return located._replace(offset=start)

    async def _to_source(self, copy: Copy, offset: int) -> TranslatedOffset:
        origin, inspector = copy.origin, self._inspector
        end = (await inspector.bounds(inspector.region, copy.name, origin.partition)).high_watermark
        if offset > end:
            raise NotTranslatableError(f"{copy.name} ends at offset {end}")
        translated, is_exact = await self._locate(copy, offset, in_copy=True)
        if self._source_answers(origin):
            start = (await inspector.bounds(*origin)).start_offset
            if translated < start:
                text = f"records may be skipped: the source has deleted those before offset {start}"
                raise NotTranslatableError(text)
        if await self._translator.first_foreign(copy, offset, end) is not None:
            reason = f"{copy.name} has later records that the source lacks"
            return TranslatedOffset(translated, reason=reason)
        if copy.position.is_at_least_once and offset > (copy.position.next_target or 0):
            reason = f"{copy.name} has no position for its last records: they may be read again"
            return TranslatedOffset(translated, reason=reason)
        return TranslatedOffset(translated, is_exact, "" if is_exact else _COARSE)

    async def _locate(self, copy: Copy, offset: int, *, in_copy: bool) -> Located:
        # The position pairs both ends, even where the map lacks its last entries.
        if copy.end is not None and offset >= (copy.end if in_copy else copy.position.offset):
            return Located(copy.position.offset if in_copy else copy.end, is_exact=True)
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(SEARCH_S):
                return await self._translator.locate(copy, offset, in_copy=in_copy, is_final=True)
        return await self._translator.locate(copy, offset, in_copy=in_copy, is_final=False)

    def _source_answers(self, origin: Origin) -> bool:
        status = self._translator.status(origin)
        is_read = status is not None and status.lag_records is not None
        return is_read and self._inspector.queries.reaches(origin.region)


def _refuse_known_gaps(copy: Copy, offset: int) -> None:
    """Raise if records were left out of the mirror topic, perhaps after this source offset."""
    last_run = copy.map.spans[-1].source if copy.map.spans else copy.position.offset
    for warning in copy.position.warnings:
        if read_loss(warning):  # it says where the gaps are, and the source lacks them too
            continue
        if warning.cause == Cause.RECORDS_SKIPPED and offset < last_run:
            raise NotTranslatableError(f"records may be skipped: {warning}")
