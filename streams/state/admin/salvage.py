"""Saves the writes that only a restored region's log has; for `dwcp topics salvage`.

The other regions keep the history that they had. What the restored log has instead is written to
one of them as its own changes, with their first timestamps.

An encrypted value stays readable only if its encryption key had reached that region.
"""

import contextlib
from collections.abc import AsyncGenerator, Collection
from dataclasses import dataclass, field
from typing import Final

from connectors.broker_clock import BrokerClock
from connectors.log import Log, LogRecord, RecordRange
from connectors.records import records_until
from connectors.regions import region_of, state_partition_count
from schemas.changes import StateChange
from schemas.errors import (
    ConfigError,
    EventError,
    InvalidChangeError,
    MissingOriginError,
    WrongRegionError,
)
from schemas.input_forms import form_of
from schemas.partitioning import partition_of
from schemas.registry import Record, decode_event, encode_event
from schemas.state_records import changes_of
from streams import topics
from streams.federation.directory import RegionEntry
from streams.federation.io.directory_store import read_published
from streams.security.residency import Residency
from streams.state.admin.resending import Resender
from streams.state.crdt.entity_records import positions, vector_of
from streams.state.records.conversion import original_offset
from streams.state.records.dead_letters import Place
from streams.state.records.previews import PREVIEW_OFFSET
from streams.state.records.replication import read_copied
from streams.state.records.rerouting import RESENT_HEADER, resent_source
from streams.state.records.whole_changes import WholeChanges
from streams.state.snapshots.format import MANIFEST_KEY

_UNCONVERTED: Final = "not converted yet: resume the partition with `dwcp topics accept`, and retry"
_UNROUTED: Final = (
    "misplaced: replay its dead letter, or resume the partition with `dwcp topics accept`; "
    "then retry"
)


@dataclass(slots=True)
class Salvaged:
    """What became of one partition.

    Attributes:
        from_offset: The first offset of the restored log that the target lacks, if any.
        is_forked: The target has records that the restored log lacks.
        saved: Changes that were written now.
        unsaved: Why a change was not, by its place in the restored log.
    """

    partition: int
    from_offset: int | None = None
    is_forked: bool = False
    saved: int = 0
    unsaved: dict[str, str] = field(default_factory=dict)


@dataclass(slots=True)
class _Held:
    """What the target has of one partition of the restored region's log.

    Attributes:
        end: The next offset that it lacks.
        times_ms: Of the copies in its replica topic, by offset.
        converted_end: Originals before this offset have their converted record there.
        resent: The sources of the rerouted and replayed changes there.
    """

    end: int = 0
    times_ms: dict[int, int] = field(default_factory=dict)
    converted_end: int = 0
    resent: set[bytes] = field(default_factory=set)

    def has(self, record: LogRecord) -> bool | None:
        """Tell whether the target has a record; None if only a state transfer's entities say."""
        if record.offset >= self.end:
            return False
        if not self.times_ms or record.offset > next(reversed(self.times_ms)):
            return None
        first, first_ms = next(iter(self.times_ms.items()))
        if record.offset < first:  # its copy has expired; a restore is later than any old record
            return record.record_time_ms <= first_ms
        return self.times_ms.get(record.offset) == record.record_time_ms


class Salvage:
    """From a restored region's Kafka to that of a region which has evicted it.

    Args:
        restored: The Kafka to read.
        target: The Kafka to write to.
        origin: The restored region.
        residency: Its rules.
        resender: Writes to the target.
    """

    def __init__(
        self, restored: Log, target: Log, origin: str, residency: Residency, resender: Resender
    ) -> None:
        self._restored = restored
        self._target = target
        self._origin = origin
        self._residency = residency
        self._resender = resender
        self._resent: dict[int, set[bytes]] = {}  # as in `_Held`, by partition of the restored log

    async def compare(self, partition: int) -> Salvaged:
        """Find where the two histories part.

        Raises:
            ConfigError: The target cannot tell.
        """
        return await self._compare(partition, await self._read_held(partition))

    async def save(self, partition: int) -> Salvaged:
        """Write the changes that the target lacks; raises as `compare`."""
        held = await self._read_held(partition)
        result = await self._compare(partition, held)
        if (fork := result.from_offset) is None:
            return result
        now_ms, whole = await BrokerClock(self._target, partition).mark(), WholeChanges()
        unconverted: list[int] = []
        async for record in _records(self._restored, topics.STATE, partition):
            original = original_offset(record)
            if form_of(record.value, record.headers):
                is_settled = record.offset < min(fork, held.converted_end)
                unconverted += [] if is_settled else [record.offset]
                continue
            if original is not None:
                unconverted = [offset for offset in unconverted if offset > original]
            is_converted_twice = original is not None and original < min(fork, held.converted_end)
            changes = self._changes(record, whole)
            is_resent_twice = dict(record.headers).get(RESENT_HEADER) in held.resent
            if record.offset < fork or is_converted_twice or is_resent_twice:
                continue
            for index, change in changes.items():
                place = f"{self._origin}/{partition}/{record.offset}/{index}"
                if isinstance(change, EventError):
                    result.unsaved[place] = f"{self._origin} refuses it: {change}"
                    continue
                try:
                    source = Place(topics.STATE, partition, record.offset, index)
                    if await self._is_rerouted(source, record, change):
                        continue
                    letter = self._letter(record, partition, change, fork)
                    result.saved += await self._resender.add(place, letter, now_ms)
                except InvalidChangeError as error:
                    result.unsaved[place] = str(error)
        await self._resender.flush()
        result.unsaved |= {f"{self._origin}/{partition}/{at}": _UNCONVERTED for at in unconverted}
        return result

    async def _is_rerouted(self, source: Place, record: LogRecord, change: StateChange) -> bool:
        """Tell whether a change is misplaced; raises `InvalidChangeError` if it has no copy."""
        home = partition_of(change["entity_id"], self._resender.partition_count)
        if home == source.partition:
            return False
        if home not in self._resent:
            copies = _records(self._restored, topics.STATE, home)
            self._resent[home] = {dict(c.headers).get(RESENT_HEADER, b"") async for c in copies}
        if resent_source(record.record_time_ms, source.key.decode(), 0) not in self._resent[home]:
            raise InvalidChangeError("entity_id", change["entity_id"], _UNROUTED)
        return True

    def _changes(
        self, record: LogRecord, whole: WholeChanges
    ) -> dict[int, StateChange | EventError]:
        """Return each change of a record by index, or why it is a dead letter in its region."""
        try:
            producer, changes = changes_of(record.value, self._origin)
        except EventError as error:
            return {-1: error}
        found: dict[int, StateChange | EventError] = {}
        for index, change in enumerate(changes):
            if "steps" in change:  # an amendment names offsets of its log; the target makes its own
                continue
            try:
                found[index] = whole.resolve(producer, change, record.record_time_ms)
            except EventError as error:
                found[index] = error
            if change["origin_region"] != self._origin:
                found[index] = WrongRegionError("wrong region: replay it there")
        return found

    def _letter(self, record: LogRecord, partition: int, change: StateChange, fork: int) -> Record:
        """Return a change as a dead letter of the target, which has our log only up to `fork`."""
        region = self._resender.region
        seen = {one["region"]: one["offset"] for one in change.get("seen") or []}
        seen[self._origin] = min(seen.get(self._origin, fork), fork)
        batch = {"producer": "salvage", "changes": [{**change, "seen": positions(seen)}]}
        value = encode_event("StateBatch", batch)
        part = RecordRange(partition, 0, 1, [record._replace(value=value)])
        if self._residency.log_refusal(region) or self._residency.withhold([part], region)[1]:
            remedy = f"residency keeps it from {region}: dump it in {self._origin}"
            raise InvalidChangeError("entity_id", change["entity_id"], remedy)
        return {
            "origin_region": region,
            "partition": partition,
            "offset": 0,
            "record_time_ms": record.record_time_ms,
            "value": value,
            "value_bytes": len(value),
        }

    async def _compare(self, partition: int, held: _Held) -> Salvaged:
        shared_end = 0
        records = _records(self._restored, topics.STATE, partition)
        async with contextlib.aclosing(records):
            async for record in records:
                if record.size_bytes > topics.SHIPPED_BYTES_MAX:
                    continue
                if (has := held.has(record)) is None:
                    remedy = (
                        f"{self._resender.region} has offset {record.offset} of {self._origin} but "
                        "no copy to compare: salvage this partition into another peer"
                    )
                    raise ConfigError("--partition", partition, remedy)
                if not has:
                    return Salvaged(partition, record.offset, is_forked=shared_end < held.end)
                shared_end = record.offset + 1
        return Salvaged(partition, is_forked=shared_end < held.end)

    async def _read_held(self, partition: int) -> _Held:
        held = _Held()
        async for record in _records(self._target, topics.SNAPSHOTS, partition):
            if record.key == MANIFEST_KEY and record.value:
                held.end = vector_of(decode_event(record.value)[1]["origins"]).get(self._origin, 0)
        async for record in _records(self._target, topics.REPLICA, partition):
            with contextlib.suppress(MissingOriginError):
                origin, copy, *_ = read_copied(record)
                if origin == self._origin and copy.offset != PREVIEW_OFFSET:
                    held.times_ms[copy.offset] = copy.record_time_ms
                    held.end = max(held.end, copy.offset + 1)
                    if (original := original_offset(copy)) is not None:
                        held.converted_end = max(held.converted_end, original + 1)
                    if source := dict(copy.headers).get(RESENT_HEADER):
                        held.resent.add(source)
        return held


async def _records(log_: Log, topic: str, partition: int) -> AsyncGenerator[LogRecord, None]:
    starts = await log_.start_offsets(topic, [partition])
    ends = await log_.end_offsets(topic, [partition])
    async with contextlib.aclosing(records_until(log_, topic, starts, ends)) as records:
        async for _, record in records:
            yield record


async def salvage(
    restored: Log, target: Log, partitions: Collection[int] = (), *, is_dry_run: bool = False
) -> list[Salvaged]:
    """Save some partitions, or all; a dry run only compares.

    Raises:
        ConfigError: The clusters are not a region and one that has evicted it.
        LogError: Kafka did not do its part.
    """
    origin, region = await region_of(restored), await region_of(target)
    if not origin or not region or origin == region:
        remedy = "give the Kafka of the restored region here, and that of a peer as --bootstrap"
        raise ConfigError("--from", origin, remedy)
    if not is_dry_run and origin not in (await _entry(target, region)).evicted:
        remedy = f"run `dwcp federation evict {origin}` in {region} first, or changes count twice"
        raise ConfigError("--from", origin, remedy)
    count = await state_partition_count(target)
    if (last := max(partitions, default=0)) >= count:
        raise ConfigError("--partition", last, f"{topics.STATE} has {count} partitions")
    residency = (await _entry(restored, origin)).residency
    work = Salvage(restored, target, origin, residency, await Resender.of(target))
    numbers = sorted(partitions or range(count))
    compared = [await work.compare(number) for number in numbers]  # refuse before writing any
    return compared if is_dry_run else [await work.save(number) for number in numbers]


async def _entry(log_: Log, region: str) -> RegionEntry:
    update = await read_published(region, log_)
    return RegionEntry.model_validate_json(update.entry) if update else RegionEntry()
