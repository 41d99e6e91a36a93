"""Keeps a row of ours from being replaced by another region's much older record, or its snapshot.

That region has stamped it just inside the merge rules' limit, and had not heard of ours yet.
"""

from collections import defaultdict
from collections.abc import Iterable, Iterator, Mapping
from typing import Final

from connectors.log import LogRecord
from schemas.changes import StateChange
from schemas.errors import EventError
from schemas.partitioning import key_space_of
from schemas.registry import Record
from schemas.state_records import changes_of
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.tables.drops import Drop
from streams.state.tables.io.context import TableContext
from streams.state.tables.io.old_rows import RowAges
from streams.state.tables.io.partition import TablePartition
from streams.state.tables.rows import OLD_ROW, Row, row_change, row_type_of, state_records
from streams.state.tables.stamps import is_old, rescue_stamp

_OLD_ROW: Final = OLD_ROW.encode()
_PLUS: Final = _OLD_ROW[0]  # few records have it, and one byte is found ten times faster

_Arrival = tuple[int, str]  # a row's stamp, and its region


class OldRowGuard:
    """See `ArrivalGuard`. It also works for tables that this region has removed."""

    def __init__(self, context: TableContext) -> None:
        self._context = context

    async def before_records(
        self, partition: int, origin: str, records: Iterable[LogRecord]
    ) -> None:
        """See `ArrivalGuard`."""
        stamps = {
            change["entity_id"]: (change["hybrid_timestamp"] or 0, origin)
            for record in records
            if _PLUS in (value := record.value or b"") and _OLD_ROW in value
            for change in _changes(record, origin)
            if change["change_id"].endswith(OLD_ROW)
        }
        if stamps:
            await self._rescue(partition, stamps)

    async def before_entities(self, partition: int, entities: Iterable[Record]) -> None:
        """See `ArrivalGuard`."""
        stamps = {
            entity["entity_id"]: (entity["hybrid_timestamp"], entity["region"])
            for entity in entities
            if is_old(entity["hybrid_timestamp"]) and row_type_of(entity["entity_type"])
        }
        if stamps:
            await self._rescue(partition, stamps)

    async def _rescue(self, number: int, stamps: Mapping[str, _Arrival]) -> None:
        owned = self._context.manager.get(number)
        by_topic: defaultdict[str, dict[str, _Arrival]] = defaultdict(dict)
        for change in self._rescues(owned, stamps, now_ms=0):
            entity_id = change["entity_id"]
            by_topic[key_space_of(entity_id)][entity_id] = stamps[entity_id]
        for topic, threatened in by_topic.items():
            partition = TablePartition(
                self._context, topic, owned, RowAges(self._context, topic, ())
            )
            async with partition.writing():
                changes = self._rescues(owned, threatened, await partition.now_ms())
                if records := [*state_records(changes)]:
                    await owned.log_writer.append_fenced(records)
                    await partition.until_applied()

    def _rescues(
        self, owned: OwnedPartition, stamps: Mapping[str, _Arrival], now_ms: int
    ) -> Iterator[StateChange]:
        region = self._context.region
        for entity_id, (arriving, origin) in stamps.items():
            entity = owned.state.read(entity_id)
            if entity is None or (version := entity.version) is None or version.region != region:
                continue
            if self._context.erasures.is_pending(entity_id, owned.number):
                continue  # behind the cut, it would count as written after the erasure
            drop = self._context.drops.get(key_space_of(entity_id)) or Drop.shown_by(entity)
            if drop and drop.covers(version.stamp):
                continue
            stamp = rescue_stamp(version.stamp, arriving, now_ms, wins_tie=region > origin)
            if stamp is not None:
                row = Row(entity_id, entity.entity_type, entity.unpacked().document)
                yield row_change(row, stamp, region, "kept")


def _changes(record: LogRecord, origin: str) -> Iterable[StateChange]:
    try:
        return changes_of(record.value, origin)[1]
    except EventError:  # the applier writes its dead letter
        return ()
