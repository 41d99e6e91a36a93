"""Commits here, for one group at a time, the positions that it has at its home."""

import asyncio
import contextlib
from collections.abc import Callable, Collection, Iterable, Mapping
from dataclasses import dataclass
from typing import Final, NamedTuple

from connectors.log import ConsumerGroups, GroupCommit, Log, PartitionOffsets, TopicPartition
from connectors.timing import now_s
from schemas.errors import LogError
from streams.mirror.groups.home_positions import HomeGroup, HomePosition
from streams.mirror.inspection.inspector import Bounds, LogRange, or_raise
from streams.mirror.model.copy_status import STOPPED
from streams.mirror.model.group_rows import GroupPartition
from streams.mirror.model.origin import Origin
from streams.mirror.offset_sync.copy_wait import CopyWait
from streams.mirror.positions.overruns import loss_ahead
from streams.mirror.translation.translator import (
    KNOWN_MAX,
    Copy,
    NotTranslatableError,
    Topics,
    Translator,
    described,
    is_compacted,
)

COUNTED_MAX: Final = 100  # records; more are estimated from offsets
NEAR_END: Final = 1_000  # offsets; a group that is further back is taken to have records to read


@dataclass(slots=True)
class Carried:
    """One partition of a group that is at home elsewhere.

    Attributes:
        target: The topic here; empty if it is not mirrored.
        copy: None if the topic here is the origin.
        translated: The offset here that corresponds to the home's.
        wanted: The offset to commit: lower, if other producers' records lie in between.
        skipped: How much a consumer that starts here would miss.
        may_repeat: At most so many records would be read again; None until that is checked.
        error: Why the position cannot be carried.
        warning: Why a move is not known to be exact.
        is_deferred: `wanted` is committed only by a failover.
        may_rewind: The commit here is from before the region was lost, so `wanted` replaces it.
        is_arriving: It `is_ahead`, but the copy keeps up. Never set for a failover.
    """

    origin: Origin
    home: HomePosition
    target: str
    commit: GroupCommit | None
    copy: Copy | None = None
    is_compacted: bool = False
    translated: int = 0
    wanted: int | None = None
    lag: int | None = None
    skipped: int = 0
    may_repeat: int | None = None
    error: str = ""
    warning: str = ""
    is_deferred: bool = False
    may_rewind: bool = False
    is_arriving: bool = False

    @property
    def tp(self) -> TopicPartition:
        """The partition here."""
        return self.target, self.origin.partition

    @property
    def is_ahead(self) -> bool:
        """Whether the group has read records that the copy lacks."""
        return self.copy is not None and (self.home.offset or 0) > self.copy.position.offset

    def to_json(self) -> GroupPartition:
        """Return its entry in `GET /mirror/groups`."""
        entry: GroupPartition = {
            **self.home.to_row(self.origin),
            "home_offset": self.home.committed,
            "metadata": self.home.metadata,
            "target": self.target,
            "target_offset": self.wanted,
            "committed": self.commit.offset if self.commit else None,
            "copied_to": self.copy.position.offset if self.copy else None,
            "lag": self.lag,
            "skipped": self.skipped,
            "may_repeat": self.may_repeat,
            "error": self.error,
            "warning": self.warning,
        }
        if self.is_deferred:
            entry["deferred"] = True
        if self.is_arriving:
            entry["arriving"] = True
        return entry


class _Synced(NamedTuple):
    """An offset here that is the sync's own, and what it stood for."""

    offset: int
    home_offset: int
    topic_ids: object


class _Gap(NamedTuple):
    """Where a run of offsets without records ends: at a record, or where the log ended then."""

    end: int
    is_closed: bool


async def inspect_partitions(log_: Log, tps: set[TopicPartition]) -> tuple[Topics, Bounds]:
    """Describe the topics of these partitions, and bound those that exist; raises LogError."""
    topics = await log_.inspect_topics(sorted({tp[0] for tp in tps})) if tps else {}
    existing = [tp for tp in tps if tp[0] in topics]
    return topics, await log_.partition_offsets(existing) if existing else {}


class GroupCarrier:
    """Call `survey` once, then `carry` for each group; one such round at a time."""

    def __init__(self, region: str, log_: Log, translator: Translator) -> None:
        self._region = region
        self._log = log_
        self._translator = translator
        self._turn = asyncio.Lock()
        self._topics: Topics = {}
        self._targets: dict[Origin, str] = {}
        self._bounds: Bounds = {}
        self._synced: dict[str, dict[TopicPartition, _Synced]] = {}
        self._waits: dict[str, dict[TopicPartition, CopyWait]] = {}
        self._counts: dict[tuple[str, LogRange], int] = {}
        self._gaps: dict[tuple[str, int, int], _Gap] = {}  # by topic id, partition and start

    def keep_only(self, groups: Collection[str]) -> None:
        """Forget all other groups."""
        self._synced = {name: synced for name, synced in self._synced.items() if name in groups}
        self._waits = {name: waits for name, waits in self._waits.items() if name in groups}

    async def survey(self, groups: Iterable[HomeGroup]) -> None:
        """Look up the present ids and bounds of the groups' topics here; raises LogError."""
        origins = {origin for group in groups for origin in group.positions}
        self._targets = {o: self._target(o) for o in origins if self._translator.workload.owns(*o)}
        partitions = {(target, o.partition) for o, target in self._targets.items() if target}
        self._topics, self._bounds = await inspect_partitions(self._log, partitions)

    def concerns(self, group: HomeGroup) -> bool:
        """Tell whether this node owns any partition of a group."""
        return any(self._translator.workload.owns(*origin) for origin in group.positions)

    async def carry(
        self,
        kafka: ConsumerGroups,
        name: str,
        group: HomeGroup,
        commits: Mapping[TopicPartition, GroupCommit],
        may_commit: Callable[[], bool],
    ) -> list[Carried]:
        """Translate and commit this node's partitions of a group; raises LogError."""
        owned = [origin for origin in group.positions if self._translator.workload.owns(*origin)]
        partitions = []
        # Translating seldom waits. One group for each pass of the event loop lets records pass.
        async with self._turn:
            await asyncio.sleep(0)
        for origin in owned:
            home = group.positions[origin]
            target = self._targets.get(origin) or self._target(origin)
            carried = Carried(origin, home, target, commits.get((target, origin.partition)))
            if home.committed is None and carried.commit is None:
                continue  # auto.offset.reset decides, here as there
            partitions.append(carried)
            try:
                if target:
                    await self._translate(carried, is_final=not group.has_members)
                    last = self._synced.get(name, {}).get(carried.tp)
                    is_idle = last is not None and last.home_offset == home.committed
                    await self._pass_markers(carried, may_read=is_idle or not group.has_members)
            except LogError as error:
                carried.error = str(error)
            if carried.may_rewind and home.committed is None:
                partitions.pop()  # it has read nothing there since, so its old commit holds
        if may_commit():
            await self._commit(kafka, name, partitions)
        if not group.has_members:  # otherwise the translation is coarse, and may lie further back
            for carried in partitions:
                await self._count_skipped(carried)
        return partitions

    def mark_arriving(self, name: str, partitions: Iterable[Carried]) -> None:
        """Set `is_arriving` of a group's partitions, which have just been carried."""
        waits = self._waits.setdefault(name, {})
        for carried in partitions:
            if carried.copy is not None and carried.home.offset is not None:
                before = waits.get(carried.tp, CopyWait())
                wait = before.after(carried.home.offset, carried.copy.position.offset, now_s())
                waits[carried.tp] = wait
                carried.is_arriving = carried.is_ahead and wait.keeps_up

    def can_follow(self, carried: Carried) -> bool:
        """Tell whether a group was ahead of a partition's copy, and that has grown since."""
        if carried.copy is None or not carried.is_ahead:
            return False
        status = self._translator.status(carried.origin)
        return status is not None and (status.offset or 0) > carried.copy.position.offset

    def _target(self, origin: Origin) -> str:
        return origin.topic if origin.region == self._region else self._translator.target_of(origin)

    def _bounds_of(self, carried: Carried) -> PartitionOffsets:
        starting = NotTranslatableError("its mirror is starting")
        return or_raise(self._bounds.get(carried.tp, starting))

    async def _translate(self, carried: Carried, *, is_final: bool) -> None:
        origin, home = carried.origin, carried.home
        if home.offset is None:
            raise NotTranslatableError(home.error or "the node in charge at its home is silent")
        topic, bounds = described(self._topics, carried.target), self._bounds_of(carried)
        is_origin = origin.region == self._region
        copy = None if is_origin else await self._translator.copy(origin, topic, up_to=0)
        if home.topic_id not in ("", copy.position.topic_id if copy else topic.info.topic_id):
            raise NotTranslatableError("the source topic was recreated: see `dwcp mirror status`")
        carried.copy, carried.is_compacted = copy, is_compacted(topic)
        # A consumer that finds its offset deleted may jump to the end.
        start = bounds.start_offset
        if copy is None:
            if home.offset > bounds.high_watermark:
                raise NotTranslatableError("the source has lost records that the group has read")
            carried.lag = 0
            carried.wanted = carried.translated = max(start, home.offset)
            return
        offset, is_exact = await self._translator.locate(
            copy, home.offset, in_copy=False, is_final=is_final
        )
        is_old = carried.commit is not None and 0 < carried.commit.offset <= copy.reconciled_end
        carried.may_rewind = is_old and (is_exact or home.committed is None)
        if home.offset >= copy.position.offset:  # the map may have lost its end in a restart
            offset = max(offset, copy.end or 0)
        carried.translated = max(start, offset)
        if left_out := await self._translator.left_out(copy, home.offset, is_final=is_final):
            carried.skipped = left_out
            carried.error = (
                f"{left_out:,} records would be skipped: the group has not read up to where "
                f"{carried.target} begins (--at)"
            )
        passed = max(start, carried.commit.offset if carried.commit else 0)
        foreign = await self._translator.first_foreign(copy, passed, carried.translated)
        carried.wanted = carried.translated if foreign is None else foreign
        carried.warning = loss_ahead(copy.position.warnings, home.offset)
        if status := copy.status:
            carried.lag = status.lag_records
            if status.state == STOPPED:
                carried.warning = f"its mirror is stopped: {status.reason}"
        if foreign is not None:
            carried.warning = (
                f"{carried.target} has records that are not from the source topic; the group "
                f"stays at offset {foreign:,} so that it reads them"
            )

    async def _pass_markers(self, carried: Carried, *, may_read: bool) -> None:
        """Move on over offsets that hold no record, which Kafka's tools would count as lag.

        `may_read` is for positions that stay: each new one would cost a fetch in every round.
        """
        wanted, copy = carried.translated, carried.copy
        stable = self._bounds_of(carried).last_stable_offset
        if carried.wanted != wanted or wanted >= stable:
            return
        committed = carried.commit.offset if carried.commit else 0
        is_at_end = stable - wanted <= NEAR_END if copy is None else wanted >= (copy.end or 0)
        has_marker = copy is not None and not copy.position.is_at_least_once
        last = copy.map.spans[-1] if copy and has_marker and copy.map.spans else None
        if last and last.record_count and last.target_end == wanted == stable - 1:
            wanted = stable  # our last transaction is decided, so this is its marker
        elif may_read and (is_at_end or wanted < committed):
            with contextlib.suppress(LogError):  # it is only the lag that would be wrong
                gap_end = await self._gap_end(carried.tp, wanted, stable)
                wanted = next((at for at in (stable, committed) if wanted < at <= gap_end), wanted)
        carried.wanted = carried.translated = wanted

    async def _gap_end(self, tp: TopicPartition, start: int, stable: int) -> int:
        """Return the offset of the first committed record from `start` on, or else `stable`."""
        key = (described(self._topics, tp[0]).info.topic_id, tp[1], start)
        gap = self._gaps.get(key)
        if gap is None or gap.end > stable or (gap.end < stable and not gap.is_closed):
            range_ = LogRange(*tp, start, stable)
            records = (await self._translator.inspector.window(self._region, range_, 1)).records
            if len(self._gaps) >= KNOWN_MAX:
                self._gaps.clear()
            gap = self._gaps[key] = _Gap(records[0].offset if records else stable, bool(records))
        return gap.end

    async def _commit(self, kafka: ConsumerGroups, name: str, partitions: list[Carried]) -> None:
        synced = self._synced.setdefault(name, {})
        changes, reached = {}, {}
        for carried in partitions:
            if carried.wanted is None or carried.home.committed is None:
                continue
            topic_ids = carried.copy and carried.copy.position.ids
            now = _Synced(carried.wanted, carried.home.committed, topic_ids)
            commit = carried.commit
            before = synced.get(carried.tp)
            if commit is None or carried.may_rewind or _may_replace(commit.offset, before, now):
                reached[carried.tp] = now
                if commit != (now.offset, carried.home.metadata):
                    changes[carried.tp] = GroupCommit(now.offset, carried.home.metadata)
        offsets = {tp: commit.offset for tp, commit in changes.items()}
        metadata = {tp: commit.metadata for tp, commit in changes.items()}
        if not changes or await kafka.commit(name, offsets, metadata):
            synced.update(reached)
            for carried in partitions:
                carried.commit = changes.get(carried.tp, carried.commit)

    async def _count_skipped(self, carried: Carried) -> None:
        """Count how far the group is ahead here. This needs no link."""
        commit, copy = carried.commit, carried.copy
        if carried.wanted is None or commit is None or commit.offset <= carried.translated:
            return
        end = self._bounds_of(carried).high_watermark
        between = LogRange(*carried.tp, carried.translated, min(commit.offset, end))
        carried.skipped = await self._count_records(between)
        if copy is not None and carried.skipped:  # only records of the source can be skipped
            reached, _ = await self._translator.locate(
                copy, commit.offset, in_copy=True, is_final=True
            )
            carried.skipped = min(carried.skipped, max(0, reached - (carried.home.offset or 0)))
        carried.skipped += max(0, commit.offset - end)

    async def _count_records(self, range_: LogRange) -> int:
        """Offsets would not do, because passing a transaction marker is no loss."""
        key = (described(self._topics, range_.topic).info.topic_id, range_)
        if key not in self._counts:
            if len(self._counts) >= KNOWN_MAX:
                self._counts.clear()
            window = await self._translator.inspector.window(self._region, range_, COUNTED_MAX)
            self._counts[key] = len(window.records) + window.unread_offsets
        return self._counts[key]


def _may_replace(offset: int, before: _Synced | None, now: _Synced) -> bool:
    """Go back only from the sync's own offset, after a reset at the home or a recreated topic."""
    if offset <= now.offset:
        return True
    if before is None or before.offset != offset:
        return False
    # Without ids the topic came from here. Its copy was promoted since, and nothing was recreated.
    is_recreated = before.topic_ids is not None and now.topic_ids != before.topic_ids
    return now.home_offset < before.home_offset or is_recreated
