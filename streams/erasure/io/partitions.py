"""Removes the stale writes from the partitions that a node owns."""

import asyncio
from collections.abc import Collection, Mapping, Sequence
from dataclasses import replace
from typing import Final

import structlog

from schemas.clocks import pack_stamp
from schemas.errors import NotYetError, RecordTooLargeError
from streams.erasure.ages import Age, AgeOf, Judge
from streams.erasure.entries import Entry, Swept
from streams.erasure.finding import Finder
from streams.erasure.io.ledger import Ledger
from streams.erasure.io.regions import Regions
from streams.erasure.io.writing import write_scrubs
from streams.erasure.scrubbing import (
    Scrub,
    history,
    rescue,
    scrub,
    stale_origins,
    without,
    without_retired,
)
from streams.erasure.stamps import is_erasing, safe_level_ms
from streams.state.crdt.entity import Entity
from streams.state.partitions.owning.partition import OwnedPartition
from streams.state.partitions.view import StateView
from transport.aio.time_slices import in_time_slices

log = structlog.get_logger(__name__)

SETTLE_S: Final = 5.0  # for an open transaction; then the next round tries again
_WRITTEN_AT_ONCE: Final = 200


def repeatable_age(judge: Judge, regions: Regions, entity_id: str) -> AgeOf:
    """Return ages by which a write is fresh only if our log may repeat it."""

    def age(region: str, offset: int) -> Age:
        found = judge.age(region, offset)
        is_private = found is Age.FRESH and regions.would_spread(region, entity_id)
        return Age.UNKNOWN if is_private else found

    return age


class PartitionSweeper:
    """Sweeps one partition while we own it. A sweep serves all requests that are due there."""

    def __init__(
        self, owned: OwnedPartition, view: StateView, ledger: Ledger, regions: Regions
    ) -> None:
        self._owned = owned
        self._state = owned.state
        self._number = owned.number
        self._view = view
        self._ledger = ledger
        self._regions = regions
        self._own = regions.own
        self._evicted: Collection[str] = ()  # as of the sweep's start
        self._finder = Finder(ledger.index)
        self._clock = view.staleness.clock(owned.number)

    async def sweep(self, entries: Sequence[Entry]) -> dict[str, Swept]:
        """Cut the partition for new requests, and cover the regions that can be covered now.

        Returns:
            By request, what is to be stored.

        Raises:
            DwcpError: Not all of that was done.
        """
        self._evicted = self._regions.evicted()
        new = {entry.id for entry in entries if not self._is_cut(entry)}
        # Before the scan, which would miss an entity that arrives behind it.
        due = {entry.id: self._due_regions(entry) for entry in entries}
        wanted = new | {request_id for request_id, regions in due.items() if regions}
        if not wanted:
            return {}
        await self._settle()
        if not self._clock.is_fresh:
            await self._owned.log_writer.mark()
        entity_ids = await self._find(wanted)
        cut = self._state.vector.get(self._own, 0)
        cut_ms = max(self._now_ms(), self._state.heard_ms.get(self._own, 0))
        await self._scrub_all(entity_ids, new)
        await in_time_slices(self._rescue_all(entity_ids, due))
        late_ms = await in_time_slices(self._late_times_ms(entity_ids, new, cut))
        cuts = dict.fromkeys(new, cut)
        unclean = await in_time_slices(self._unclean(entity_ids, cuts))
        return {
            entry.id: Swept(
                self._number,
                cuts.get(entry.id),
                due[entry.id].difference(unclean.get(entry.id, ())),
                cut_ms if entry.id in new else 0,
                late_ms.get(entry.id, 0),
                entry.work.losses.get(self._number, 0),
            )
            for entry in entries
            if entry.id in wanted
        }

    def _now_ms(self) -> int:
        """Return a time that the broker's clock has reached."""
        return int(self._clock.now().earliest_ms)

    def _is_cut(self, entry: Entry) -> bool:
        return self._number in entry.report(self._own).cuts

    def _due_regions(self, entry: Entry) -> set[str]:
        """Return the uncovered regions of which no more stale writes can arrive."""
        return {
            region
            for region in {self._own, *entry.reports, *self._evicted}
            if not entry.has_swept(self._own, self._number, region)
            and self._has_all_stale(entry, region)
        }

    def _has_all_stale(self, entry: Entry, region: str) -> bool:
        if region == self._own or region in self._evicted:
            return True
        cut = entry.report(region).cuts.get(self._number)
        if cut is None:
            return False
        has_reached = self._state.vector.get(region, 0) >= cut
        return has_reached or not self._regions.is_received(region, self._number)

    async def _settle(self) -> None:
        try:
            async with asyncio.timeout(SETTLE_S):
                await self._owned.settle(with_amendments=True)
        except TimeoutError:
            raise NotYetError(f"partition {self._number} has an open transaction") from None

    async def _find(self, request_ids: set[str]) -> list[str]:
        """Return the entities of these requests, as of the moment at which this returns."""
        entities = self._state.entities

        async def scan() -> None:
            for _ in self._finder.steps(entities, request_ids):
                await asyncio.sleep(0)

        await in_time_slices(scan())
        await self._settle()
        return self._finder.find(entities, request_ids)

    async def _scrub_all(self, entity_ids: Sequence[str], new: Collection[str]) -> None:
        """Return once the scrubs are durable and applied."""
        has_written = False
        for start in range(0, len(entity_ids), _WRITTEN_AT_ONCE):
            batch = entity_ids[start : start + _WRITTEN_AT_ONCE]
            plans = [plan for entity_id in batch if (plan := self._plan(entity_id, new))]
            has_written |= await write_scrubs(self._owned, self._own, plans)
            await asyncio.sleep(0)
        if has_written:
            await self._settle()
        await in_time_slices(self._drop_retired(entity_ids))
        if entity_ids and self._owned.has_unsaved_merges:  # no log holds what was dropped in place
            await self._owned.snapshot()
            if self._owned.has_unsaved_merges:
                raise NotYetError(f"partition {self._number} has yet to write its snapshot")

    async def _drop_retired(self, entity_ids: Sequence[str]) -> None:
        """No record empties a counter of merge rules 1, and collection would keep it for weeks.

        Retired fields do not count in the fingerprint, so each region drops them by itself. It
        must not while a write under those rules can still arrive, which would show them again.
        """
        if not self._state.has_switched(self._view.possible_origins):
            return
        for entity_id in entity_ids:
            stored = self._state.entities.get(entity_id)
            if stored is not None and (rest := without_retired(stored.unpacked())) is not None:
                self._replace(rest)
            await asyncio.sleep(0)

    async def _rescue_all(self, entity_ids: Sequence[str], due: Mapping[str, set[str]]) -> None:
        """Repeat fresh values above the stale writes that never come here, but go where ours do."""
        for entity_id in entity_ids:
            if plan := self._rescue_plan(entity_id, due):
                try:
                    await write_scrubs(self._owned, self._own, [plan])
                except RecordTooLargeError as error:  # the erasure must still finish
                    log.warning("erasure.not_rescued", partition=self._number, reason=error.reason)
            await asyncio.sleep(0)

    def _rescue_plan(self, entity_id: str, due: Mapping[str, set[str]]) -> Scrub | None:
        times_ms = [
            late_ms
            for entry in self._ledger.of_entity(entity_id)
            for region in due.get(entry.id, set()) - {self._own}
            if (late_ms := entry.report(region).late_ms) and self._is_cut_off(region, entity_id)
        ]
        if not times_ms or (entity := self._shown(entity_id)) is None:
            return None
        age = repeatable_age(self._judge(entity_id), self._regions, entity_id)
        return rescue(entity, age, self._own, max(times_ms) + 1)

    async def _late_times_ms(
        self, entity_ids: Sequence[str], new: Collection[str], cut: int
    ) -> dict[str, int]:
        """Return `Report.late_ms` by request, once the scrubs are applied."""
        times_ms: dict[str, int] = {}
        for entity_id in entity_ids if new else ():
            await asyncio.sleep(0)
            entity = self._shown(entity_id)
            if entity is None or (version := entity.version) is None:
                continue
            if is_erasing(version.stamp) or (version.region == self._own and version.offset < cut):
                time_ms = safe_level_ms(version.stamp) - 1
                for entry in self._ledger.of_entity(entity_id):
                    if entry.id in new and time_ms > entry.request.made_ms:
                        times_ms[entry.id] = max(time_ms, times_ms.get(entry.id, 0))
        return times_ms

    def _judge(self, entity_id: str, new: Collection[str] = ()) -> Judge:
        entries, cutting = self._ledger.of_entity(entity_id), {self._own: new}
        known = history(self._state, entity_id)
        origins = {origin for origin, _ in known.times_ms}
        withheld = {origin for origin in origins if self._regions.is_withheld(origin, entity_id)}
        known = known._replace(withheld=withheld)
        return Judge(entries, self._number, self._evicted, cutting, known)

    def _shown(self, entity_id: str) -> Entity | None:
        entity = self._state.read(entity_id)
        return None if entity is None else entity.unpacked()

    def _plan(self, entity_id: str, new: Collection[str]) -> Scrub | None:
        judge = self._judge(entity_id, new)
        if not judge.entries or entity_id not in self._state.entities:
            return None
        stored = self._state.entities[entity_id]
        self._drop_private(stored, judge)
        self._drop_cut_off_bases(stored)
        entity = self._shown(entity_id)
        assert entity is not None, "an emptied entity stays until it is collected"
        # As late as the request, so that it also beats earlier writes that have yet to arrive.
        made_ms = max(entry.request.made_ms for entry in judge.entries)
        lowest = pack_stamp(max(min(made_ms, self._now_ms()) - 1, 0))
        age = repeatable_age(judge, self._regions, entity_id)
        is_first = any(entry.id in new for entry in judge.entries)
        bases = stored.bases.of_nodes(self._own) if stored.bases and is_first else {}
        return scrub(entity, age, self._own, lowest, [base.stamp for base in bases.values()])

    def _is_cut_off(self, origin: str, entity_id: str) -> bool:
        return origin in self._regions.orphans() or self._regions.is_withheld(origin, entity_id)

    def _drop_cut_off_bases(self, stored: Entity) -> None:
        """A base holds a whole document, and only a record of its origin would end it."""
        origins = {origin for origin, _ in stored.bases or ()}
        cut_off = {origin for origin in origins if self._is_cut_off(origin, stored.entity_id)}
        with self._owned.lineage.kept():
            self._state.drop_bases(stored, cut_off)

    def _drop_private(self, stored: Entity, judge: Judge) -> None:
        """Drop stale writes in place if our delete would spread their id, or could not do it."""
        if not self._state.is_resident(stored):
            return
        regions, entity, entity_id = self._regions, stored.unpacked(), stored.entity_id
        origins = stale_origins(entity, judge.age) - {self._own}
        cut_off = {origin for origin in origins if self._is_cut_off(origin, entity_id)}
        private = {origin for origin in origins if regions.would_spread(origin, entity_id)}
        has_delete = entity.version is not None and entity.document is None
        # The others get a delete first, because a record may name their entity.
        dropped = private | (cut_off if has_delete or entity.fields else set())
        # A delete holds no clear text, so it would leave although these writes do not.
        unsent = regions.withheld_clear_offsets(entity)

        def is_dropped(region: str, offset: int) -> bool:
            is_unsent = region == self._own and offset in unsent
            return (region in dropped or is_unsent) and judge.age(region, offset) is Age.STALE

        if dropped or (unsent and self._own in stale_origins(entity, judge.age)):
            rest = without(entity, is_dropped, origins - cut_off)
            self._replace(rest)

    def _replace(self, rest: Entity) -> None:
        with self._owned.lineage.kept():
            entity = self._state.replace(rest)
        self._view.notify([entity])

    def _with_cut(self, entry: Entry, cut: int | None) -> Entry:
        return entry.join(entry.after(self._own, [Swept(self._number, cut, ())]), self._own)

    async def _unclean(
        self, entity_ids: Sequence[str], cuts: Mapping[str, int]
    ) -> dict[str, set[str]]:
        """Return, by request, the regions whose stale writes are left and can still be removed."""
        unclean: dict[str, set[str]] = {}
        orphans = self._regions.orphans()
        for entity_id in entity_ids:
            if (entity := self._shown(entity_id)) is None:
                continue
            entries = [self._with_cut(e, cuts.get(e.id)) for e in self._ledger.of_entity(entity_id)]
            judge = replace(self._judge(entity_id), entries=entries)
            origins = stale_origins(entity, judge.age)
            if (plan := scrub(entity, judge.age, self._own, 0)) is not None and not plan.writes:
                origins -= orphans  # nobody can empty their fields further
            for entry in judge.entries:
                unclean.setdefault(entry.id, set()).update(origins)
            await asyncio.sleep(0)
        return unclean
