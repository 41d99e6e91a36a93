"""Keeps what was written after an erasure from the stale writes and scrubs that arrive later.

A region's writes are fresh only once it has carried the request out, and are judged stale if it is
evicted before another region learns of that. A late region's delete or put still removes the fresh
adds and inserts that it would remove without an erasure. The fresh document stays.
"""

import math
from collections.abc import Iterable, Iterator, Sequence
from dataclasses import replace
from typing import Final, NamedTuple

import structlog

from connectors.log import LogRecord
from connectors.timing import now_s
from schemas.changes import DRIFT_MS_MAX, overwrites
from schemas.clocks import pack_stamp
from schemas.errors import EventError, RecordTooLargeError
from schemas.registry import Record
from streams.erasure.ages import Age, Judge
from streams.erasure.io.ledger import Ledger
from streams.erasure.io.partitions import repeatable_age
from streams.erasure.io.regions import Regions
from streams.erasure.io.spreading import Spreading
from streams.erasure.io.writing import write_scrubs
from streams.erasure.scrubbing import Scrub, history, rescue
from streams.erasure.stamps import is_erasing, safe_level_ms
from streams.state.crdt.outcomes import changes_of
from streams.state.partitions.owning.manager import PartitionManager
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.records.previews import PREVIEW_OFFSET

log = structlog.get_logger(__name__)

_SCRUB_IDS: Final = "dwcp.erasure/"  # begin the ids of scrubs that were logged under merge rules 1
LINGER_S: Final = 600.0  # after the last request has finished: scrubs may be on their way


class _Arrival(NamedTuple):
    """A write that may replace values; `is_erasing` if it may be a scrub or a rescue."""

    entity_id: str
    region: str
    offset: int
    stamp: int
    is_erasing: bool


class FreshGuard:
    """An `ArrivalGuard`. It opens a log's records only while some request is unfinished."""

    def __init__(
        self, partitions: PartitionManager, ledger: Ledger, regions: Regions, spreading: Spreading
    ) -> None:
        self._partitions = partitions
        self._ledger = ledger
        self._regions = regions
        self._spreading = spreading
        self._active_until_s = math.inf

    def follow(self, *, has_unfinished: bool) -> None:
        """Note whether some request is unfinished."""
        until_s = min(self._active_until_s, now_s() + LINGER_S)
        self._active_until_s = math.inf if has_unfinished else until_s

    async def before_records(
        self, partition: int, origin: str, records: Iterable[LogRecord]
    ) -> None:
        """See `ArrivalGuard`."""
        if self._is_active():
            await self._protect(partition, _in_records(origin, records))

    async def before_entities(self, partition: int, entities: Iterable[Record]) -> None:
        """See `ArrivalGuard`."""
        if self._ledger.entries:  # a looser rule brings withheld scrubs long after the request
            await self._protect(partition, _in_entities(entities))

    def _is_active(self) -> bool:
        return bool(self._ledger.entries) and now_s() < self._active_until_s

    async def _protect(self, partition: int, arrivals: Iterable[_Arrival]) -> None:
        threats = [one for one in arrivals if self._may_threaten(partition, one)]
        if not threats:
            return
        owned = self._partitions.get(partition)
        await owned.catch_up()
        threats = [threat for threat in threats if self._rescues(owned, [threat])]
        if not threats:
            return
        # A region may have carried the request out since we last heard: then its write is to win.
        for region in sorted({t.region for t in threats if self._is_doubtful(partition, t)}):
            entries = {e.id: e for t in threats for e in self._ledger.of_entity(t.entity_id)}
            await self._spreading.ask(region, entries.values())
        threats = [one for one in threats if self._may_threaten(partition, one)]
        try:
            await write_scrubs(owned, self._regions.own, self._rescues(owned, threats))
        except RecordTooLargeError as error:  # the link must not stop for ever
            log.warning("erasure.not_rescued", partition=partition, reason=error.reason)

    def _judge(self, partition: int, entity_id: str) -> Judge:
        return Judge(self._ledger.of_entity(entity_id), partition, self._regions.evicted())

    def _may_threaten(self, partition: int, arrival: _Arrival) -> bool:
        entries = self._ledger.of_entity(arrival.entity_id)
        own = self._regions.own
        if not entries or any(partition not in entry.report(own).cuts for entry in entries):
            return False
        if arrival.is_erasing:
            return True
        age = Judge(entries, partition).age(arrival.region, arrival.offset)
        return age in (Age.STALE, Age.UNKNOWN)

    def _is_doubtful(self, partition: int, arrival: _Arrival) -> bool:
        age = self._judge(partition, arrival.entity_id).age(arrival.region, arrival.offset)
        return age is Age.UNKNOWN and not arrival.is_erasing

    def _rescues(self, owned: OwnedPartition, threats: Sequence[_Arrival]) -> list[Scrub]:
        levels_ms: dict[str, int] = {}
        for threat in threats:
            level_ms = safe_level_ms(threat.stamp)
            levels_ms[threat.entity_id] = max(level_ms, levels_ms.get(threat.entity_id, 0))
        plans = []
        for entity_id, level_ms in levels_ms.items():
            judge = self._judge(owned.number, entity_id)
            judge = replace(judge, history=history(owned.state, entity_id))
            age = repeatable_age(judge, self._regions, entity_id)
            entity = owned.entity(entity_id).unpacked()
            plans.append(rescue(entity, age, self._regions.own, level_ms))
        return [plan for plan in plans if plan is not None]


def _in_records(origin: str, records: Iterable[LogRecord]) -> Iterator[_Arrival]:
    for record in records:
        try:
            changes = changes_of(record.value, origin)[1]
        except EventError:  # it changes nothing
            continue
        appended = pack_stamp(record.record_time_ms)
        latest = pack_stamp(record.record_time_ms + DRIFT_MS_MAX + 1)
        for change in filter(overwrites, changes):
            stamp = change["hybrid_timestamp"] or appended
            if stamp >= latest and "steps" not in change:  # no region takes it at its word
                stamp = appended
            # A producer's own stamp can have any count.
            is_by_node = "steps" in change or change["change_id"].startswith(_SCRUB_IDS)
            is_by_erasure = is_by_node and is_erasing(stamp)
            if record.offset != PREVIEW_OFFSET or is_by_erasure:
                yield _Arrival(change["entity_id"], origin, record.offset, stamp, is_by_erasure)


def _in_entities(entities: Iterable[Record]) -> Iterator[_Arrival]:
    for entity in entities:
        values = (field["version"] for field in entity["merged"] if field["type"] == "value")
        for write in (entity, *entity["fields"], *values):
            if (stamp := write["hybrid_timestamp"]) >= 0:
                region, offset = write["region"], write["offset"]
                yield _Arrival(entity["entity_id"], region, offset, stamp, is_erasing(stamp))
