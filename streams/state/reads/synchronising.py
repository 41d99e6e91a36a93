"""Waits until other regions have applied the newest write of an entity."""

import asyncio
import contextlib
import time
from collections.abc import Callable, Mapping
from typing import Any, Final

from connectors.log import Log
from schemas.changes import DRIFT_MS_MAX
from schemas.clocks import stamp_wall_ms
from schemas.errors import DwcpError, InvalidChangeError, NotYetError
from schemas.partitioning import key_space_of
from schemas.tokens import join_positions
from streams import topics
from streams.federation.peers import Peers
from streams.federation.standings import PRESENT
from streams.state.crdt.entity import Entity
from streams.state.crdt.entity_records import entity_record
from streams.state.crdt.locations import unpack_location
from streams.state.gossip.remote import RemoteState, covers
from streams.state.gossip.routes import OriginPartition
from streams.state.partitions.view import StateView
from streams.state.reads.entity import NotFoundError
from streams.state.repair.digests import Gossip
from streams.state.repair.filtering import clear_writes

_FIRST_PAUSE_S: Final = 0.01  # between questions to a region that does not wait for the write
_PAUSE_S_MAX: Final = 0.1
_NOT_APPLIED: Final = "not applied yet"


class EntitySync:
    """Counts a region as up to date only once it has reported offsets that cover the write."""

    def __init__(
        self,
        view: StateView,
        log_: Log,
        gossip: Gossip,
        peers: Peers,
        remote: RemoteState,
        status: Callable[[], dict[str, Any]],
    ) -> None:
        self._remote = remote
        self._membership = remote.exchange.membership
        self._view = view
        self._store = view.store
        self._log = log_
        self._gossip = gossip
        self._peers = peers
        self._status = status

    def _regions(self, named: list[str]) -> list[str]:
        """Return the named regions, or else all; raises `InvalidChangeError` for an unknown one."""
        membership = self._membership
        present = [
            region for region, standing in membership.standings.items() if standing in PRESENT
        ]
        linked = sorted({*self._peers.linked, *present})
        for region in named:
            if region not in linked:
                remedy = f"linked regions are {', '.join(linked) or 'none'}"
                raise InvalidChangeError("regions", region, remedy)
        return named or [region for region in linked if region not in membership.uncounted]

    async def wait(self, name: str, named: list[str], wait_s: float) -> list[str]:
        """Wait for an entity of this node, and return the regions that have its newest write.

        Raises `NotFoundError`, `NotYetError`, or `InvalidChangeError` for a named region that
        must not have it.
        """
        regions = self._regions(named)
        partition = self._store.partition_of(name)
        began_s = time.monotonic()
        await self._apply_all(partition, wait_s)
        entity = self._store.get_stored(name)
        if entity is None or entity.newest is None:
            raise NotFoundError(name, {})
        withheld = self._withheld_from(regions, entity, entity.newest.region)
        if named and withheld:
            raise InvalidChangeError("regions", *min(withheld.items()))
        wanted = self._offsets_of(entity, partition)
        waits = (self._wait_for(region, partition, wanted, began_s + wait_s) for region in regions)
        causes = zip(regions, await asyncio.gather(*waits), strict=True)
        if why := "; ".join(self._why(region, cause) for region, cause in causes if cause):
            raise NotYetError(f"{name} is not there after {wait_s:g} s: {why}")
        return [region for region in regions if region not in withheld]

    def _withheld_from(self, regions: list[str], entity: Entity, origin: str) -> dict[str, str]:
        """Return the regions whose offsets pass a write that they never get, each with a remedy."""
        if self._keeps_clear_text(entity):
            remedy = "clear text in an encrypted key-space stays here: put the entity again"
            return dict.fromkeys(regions, remedy)
        membership = self._membership
        key_space = key_space_of(entity.entity_id)
        is_ours = origin == self._view.region
        rules = membership.residency if is_ours else membership.residencies().get(origin)
        has_path = membership.directory.has_path
        withheld = {}
        for region in regions:
            if region != origin and rules is not None and key_space in rules.kept_from(region):
                withheld[region] = f"residency.key_spaces in {origin} forbids it: leave it out"
            elif not has_path(key_space, origin, region) and has_path("", origin, region):
                withheld[region] = f"residency.key_spaces stops it on the way: link with {origin}"
        return withheld

    def _keeps_clear_text(self, entity: Entity) -> bool:
        """Tell whether an entity has a value that was written here, and may not leave."""
        rules = self._membership.residency
        if key_space_of(entity.entity_id) not in rules.clear_text:
            return False
        writes = clear_writes(entity_record(entity, {}))
        return any(write.region == self._view.region for write in writes)

    async def _apply_all(self, partition: int, wait_s: float) -> None:
        """Apply what was written here before.

        The version vector would not tell: it passes a transaction's marker only with the next mark.
        """
        end = (await self._log.end_offsets(topics.STATE, [partition]))[partition]
        partitions = self._remote.exchange.partitions
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(wait_s):
                await self._view.progress.until(lambda: partition in partitions.active, None)
                if not (owned := partitions.get(partition)).has_reached(end):
                    await owned.catch_up(end)
                if owned.has_reached(end):  # unless it is paused
                    return
        region = self._view.region
        raise NotYetError(f"{region} itself has not applied all of partition {partition} yet")

    def _offsets_of(self, entity: Entity, partition: int) -> dict[str, int]:
        """Return the offsets that cover an entity's last write; a clock may hide which that is."""
        newest = entity.newest
        assert newest is not None, "it was written"
        if stamp_wall_ms(newest.stamp) > self._view.staleness.now_ms(partition) + DRIFT_MS_MAX:
            return dict(self._store.partitions[partition].vector)
        locations = map(unpack_location, entity.places or ())
        own_end = max((one.offset + 1 for one in locations if not one.is_copy), default=0)
        return join_positions({newest.region: newest.offset + 1}, {self._view.region: own_end})

    async def _wait_for(
        self, region: str, partition: int, wanted: Mapping[str, int], deadline_s: float
    ) -> str:
        """Return why a region is not known to reach some offsets in time; empty if it does."""
        cause = _NOT_APPLIED
        if not self._remote.exchange.router.has_link(OriginPartition(region, partition)):
            # No heartbeat tells of such a region, so it is asked once, however short the wait.
            cause = await self._lacks(region, partition, wanted, waits=False)
        pause_s = _FIRST_PAUSE_S
        with contextlib.suppress(TimeoutError):
            async with asyncio.timeout(deadline_s - time.monotonic()):
                while cause and (cause := await self._lacks(region, partition, wanted, waits=True)):
                    await asyncio.sleep(pause_s)
                    pause_s = min(2 * pause_s, _PAUSE_S_MAX)
        return "" if self._has_reported(region, partition, wanted) else cause

    async def _lacks(
        self, region: str, partition: int, wanted: Mapping[str, int], *, waits: bool
    ) -> str:
        """Return why a region is not known to have reached some offsets; empty if it has."""
        if self._has_reported(region, partition, wanted):
            return ""
        try:
            offsets = await self._remote.offsets(region, partition, wanted if waits else None)
        except DwcpError as error:
            return str(error)
        return "" if covers(offsets, wanted) else _NOT_APPLIED

    def _has_reported(self, region: str, partition: int, wanted: Mapping[str, int]) -> bool:
        """Tell whether a heartbeat has covered some offsets. It comes over a one-way link too."""
        digest = self._gossip.peers.get(region)
        known = None if digest is None else digest.partitions.get(partition)
        return known is not None and covers(known.vector, wanted)

    def _why(self, region: str, cause: str) -> str:
        links = [
            f"{region}, link {link['state']} {link['error']}".strip()
            for link in self._status()["links_out"]
            if link["peer"] == region
        ]
        causes = links or [f"{region}, {cause}"]
        if region in self._membership.unanswered:
            causes.append(f"{region} has never answered: check its address")
        return "; ".join(causes)
