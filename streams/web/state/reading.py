"""Reads of one entity that say how old they may be, and wait for what their reader has seen.

They take the parameters of `streams.web.state.freshness`, and `versions`: how many of the last
writes to show, at most 5.
"""

import math
from typing import Any

from aiohttp import web

from schemas.absence import Absence
from schemas.errors import PreconditionFailedError
from schemas.tokens import join_all, write_token
from streams.state.crdt.entity import Entity
from streams.state.crdt.expiry import Expiry
from streams.state.crdt.packing import PLACES_MAX
from streams.state.partitions.view import StateView
from streams.state.reads.documents import entity_detail, write_json
from streams.web.server.forwarding import Forwarder
from streams.web.state.freshness import Demands, Freshness, least_number


class EntityReader:
    """Answers `GET /state/{entity}`."""

    def __init__(self, view: StateView, forwarder: Forwarder) -> None:
        self._view = view
        self._forwarder = forwarder
        self._freshness = Freshness(view, forwarder)

    async def get(self, request: web.Request) -> web.Response:
        """Answer with one entity.

        Raises:
            NotYetError: The answer would be older than its reader allows.
            PreconditionFailedError: It has another ETag than `If-Match` names.
        """
        response = await self._forwarder.read(request, lambda: self._read(request))
        wanted = request.headers.get("If-Match", "*")
        etag = response.headers.get("ETag")
        if wanted != "*" and etag is not None and etag not in wanted:
            raise PreconditionFailedError(f"If-Match = {wanted!r:.200}: the ETag is now {etag}")
        # The ETag does not cover `versions`, which also lists writes that have lost.
        known = "" if "versions" in request.query else request.headers.get("If-None-Match", "")
        if etag is not None and etag in known:
            return web.Response(status=304, headers={"ETag": etag})
        return response

    async def _read(self, request: web.Request) -> web.Response:
        demands = Demands.of(request.query, self._view.store.partition_count)
        versions = int(min(least_number(request.query, "versions", 0), PLACES_MAX))
        entity_id = request.match_info["entity"]
        partition = self._view.store.partition_of(entity_id)
        if partition not in self._view.readable:
            return await self._forwarder.fetch(request, partition)
        if ahead := await self._freshness.meet([partition], demands, may_forward=True):
            if self._forwarder.residency.may_have(ahead, entity_id):
                return await self._forwarder.fetch_from(ahead, request)
            await self._freshness.meet([partition], demands)
        return await self._answer(entity_id, partition, demands, versions)

    async def _answer(
        self, entity_id: str, partition: int, demands: Demands, versions: int
    ) -> web.Response:
        state = self._freshness.state(partition)
        seen = join_all(demands.positions, {partition: state.vector})
        age_s = max(self._view.staleness.age_s(partition, region) for region in self._view.regions)
        common: dict[str, Any] = {
            "token": write_token(seen),
            "staleness_s": round(age_s, 3) if age_s < math.inf else None,
        }
        entity = state.entities.get(entity_id)
        if versions and entity is not None:
            writes = await self._view.last_writes(entity, versions)
            common["versions"] = [write_json(write, self._view) for write in writes]
        if entity is None or not state.shown(entity).is_visible:
            text = f"there is no entity {entity_id!r} in this region"
            if entity is not None:
                common |= _absence_json(state.shown(entity), state.expiry)
            if silent := common.get("unheard_regions"):
                names = " or ".join(silent)
                text += f", but {names} may have renewed it: not heard since its deadline"
            return web.json_response(
                {"error": {"reason": "NotFound", "message": text}, **common}, status=404
            )
        detail = entity_detail(entity, state, self._view)
        return web.json_response(detail | common, headers={"ETag": detail["etag"]})


def _absence_json(entity: Entity, expiry: Expiry) -> dict[str, Any]:
    if entity.version is None and not entity.exists:  # only refused changes have named it
        return {}
    absence = expiry.absence(entity)
    if absence is Absence.UNHEARD:
        return {"absence": absence, "unheard_regions": expiry.unheard_regions(entity)}
    return {"absence": absence}
