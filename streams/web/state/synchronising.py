"""HTTP routes of what regions have of each other.

================================  ======================================================
route                             answer
================================  ======================================================
GET  /federation/metrics          the node's counters, and five figures of each cluster
GET  /federation/sync/{entity}    waits until the regions named in `regions` (none: all) have
                                  applied the newest write of an entity that is known here; 503
                                  `NotYet` after `wait_s` (10), with those who lack it
================================  ======================================================
"""

import asyncio
import time
from collections.abc import Callable, Iterable, Mapping
from typing import Any, Final

from aiohttp import web

from connectors.log import Log
from schemas.changes import DRIFT_MS_MAX
from schemas.clocks import stamp_wall_ms
from schemas.errors import DwcpError, InvalidChangeError, NotYetError
from schemas.tokens import join_positions
from streams import topics
from streams.federation.figures import figures
from streams.federation.peers import Peers
from streams.state.crdt.entity import Entity
from streams.state.crdt.locations import unpack_location
from streams.state.gossip.origins import PRESENT
from streams.state.gossip.remote import RemoteState
from streams.state.gossip.routes import OriginPartition
from streams.state.partitions.view import StateView
from streams.state.repair.digests import Gossip
from streams.web.server.access import json_error
from streams.web.server.forwarding import Forwarder

WAIT_S: Final = 10.0
WAIT_S_MAX: Final = 50.0  # clients give up a silent connection after a minute
_LOOK_S: Final = 0.1  # peers say what they hold with each heartbeat


class SyncRoutes:
    """The handlers.

    Attributes:
        remote: Reaches regions that are not neighbours.
    """

    def __init__(
        self,
        view: StateView,
        log_: Log,
        gossip: Gossip,
        peers: Peers,
        forwarder: Forwarder,
        status: Callable[[], dict[str, Any]],
    ) -> None:
        self.remote: RemoteState | None = None
        self._view = view
        self._store = view.store
        self._log = log_
        self._gossip = gossip
        self._peers = peers
        self._forwarder = forwarder
        self._status = status

    def add_to(self, app: web.Application) -> None:
        """Add the routes."""
        app.router.add_get("/federation/metrics", self.get_metrics)
        app.router.add_get(r"/federation/sync/{entity:[\s\S]+}", self.sync)

    async def get_metrics(self, _: web.Request) -> web.Response:
        """Answer with counters and figures."""
        return web.json_response(figures(self._status()))

    async def sync(self, request: web.Request) -> web.Response:
        """Wait until regions have what we have of an entity."""
        return await self._forwarder.read(request, lambda: self._sync(request))

    async def _sync(self, request: web.Request) -> web.Response:
        name = request.match_info["entity"]
        regions, wait_s = self._regions(request), _wait_s(request)
        partition = self._store.partition_of(name)
        if partition not in self._store.partitions:
            return await self._forwarder.fetch(request, partition)
        began_s = time.monotonic()
        await self._apply_all(partition, wait_s)
        entity = self._store.get_stored(name)
        if entity is None or entity.newest is None:
            return json_error(404, "NotFound", f"there is no entity {name!r} in this region")
        wanted = self._offsets_of(entity, partition)
        lacking = dict.fromkeys(regions, "")
        while True:
            causes = await asyncio.gather(*(self._lacks(r, partition, wanted) for r in lacking))
            lacking = {r: cause for r, cause in zip(lacking, causes, strict=True) if cause}
            if not lacking:
                break
            if time.monotonic() - began_s > wait_s:
                why = "; ".join(self._why([r]) or f"{r}, {cause}" for r, cause in lacking.items())
                raise NotYetError(f"{name} is not there after {wait_s:g} s: {why}")
            await asyncio.sleep(_LOOK_S)
        return web.json_response({"entity": name, "regions": regions})

    async def _apply_all(self, partition: int, wait_s: float) -> None:
        """Apply what was written here before; a mark of time follows within a second."""
        end = (await self._log.end_offsets(topics.STATE, [partition]))[partition]
        region = self._view.region

        def is_applied() -> bool:
            state = self._store.partitions.get(partition)
            return state is not None and state.vector.get(region, 0) >= end

        if not await self._view.progress.until(is_applied, wait_s):
            raise NotYetError(f"{region} itself has not applied all of partition {partition} yet")

    def _regions(self, request: web.Request) -> list[str]:
        standings = {} if self.remote is None else self.remote.exchange.standings
        present = [region for region, standing in standings.items() if standing in PRESENT]
        linked, given = sorted({*self._peers.linked, *present}), request.query.get("regions", "")
        regions = given.split(",") if given else linked
        for region in regions:
            if region not in linked:
                remedy = f"linked regions are {', '.join(linked) or 'none'}"
                raise InvalidChangeError("regions", region, remedy)
        return regions

    def _offsets_of(self, entity: Entity, partition: int) -> dict[str, int]:
        """Return the offsets that cover an entity's last write; a clock may hide which that is."""
        newest = entity.newest
        assert newest is not None, "it was written"
        if stamp_wall_ms(newest.stamp) > self._view.staleness.now_ms(partition) + DRIFT_MS_MAX:
            return dict(self._store.partitions[partition].vector)
        locations = map(unpack_location, entity.places or ())
        own_end = max((one.offset + 1 for one in locations if not one.is_copy), default=0)
        return join_positions({newest.region: newest.offset + 1}, {self._view.region: own_end})

    async def _lacks(self, region: str, partition: int, wanted: Mapping[str, int]) -> str:
        """Return why a region is not known to have reached some offsets; empty if it has."""
        digest = self._gossip.peers.get(region)
        known = None if digest is None else digest.partitions.get(partition)
        if known is not None and _covers(known.vector, wanted):
            return ""
        offsets: dict[str, int] = {}
        if self.remote and not self.remote.exchange.has_link(OriginPartition(region, partition)):
            try:
                offsets = await self.remote.offsets(region, partition)
            except DwcpError as error:
                return str(error)
        return "" if _covers(offsets, wanted) else "not applied yet"

    def _why(self, regions: Iterable[str]) -> str:
        links = self._status()["links_out"]
        return "; ".join(
            f"{region}, link {link['state']} {link['error']}".strip()
            for region in regions
            for link in links
            if link["peer"] == region
        )


def _covers(vector: Mapping[str, int], wanted: Mapping[str, int]) -> bool:
    return all(vector.get(region, 0) >= offset for region, offset in wanted.items())


def _wait_s(request: web.Request) -> float:
    given = request.query.get("wait_s", str(WAIT_S))
    try:
        wait_s = float(given)
    except ValueError:
        wait_s = -1.0
    if not 0 <= wait_s <= WAIT_S_MAX:
        raise InvalidChangeError("wait_s", given, f"write seconds, 0 to {WAIT_S_MAX:g}")
    return wait_s
