"""HTTP route that compares the region's state with every other region's.

============================  ==========================================================
route                         answer
============================  ==========================================================
POST /state/verify            by peer: partitions compared and not, entities repaired and
                              why they differed, unsettled ones, bytes on the link
============================  ==========================================================
"""

import asyncio
from typing import Any

from aiohttp import web

from schemas.errors import DwcpError
from streams.state.gossip.remote import RemoteState
from streams.state.gossip.routes import OriginPartition
from streams.state.gossip.status import origins_json
from streams.state.partitions.view import StateView
from streams.state.repair.verifier import Verifier
from streams.web.server.forwarding import FORWARDED, Forwarder


def add_routes(
    app: web.Application,
    view: StateView,
    verifier: Verifier,
    forwarder: Forwarder,
    remote: RemoteState | None = None,
) -> None:
    """Add the route."""

    async def verify(request: web.Request) -> web.Response:
        found = await (verifier.verify() if remote is None else _compare_all(verifier, remote))
        if FORWARDED in request.headers:
            return web.json_response({"comparisons": found})
        for answer in await forwarder.ask_others("/state/verify", "POST"):
            found += answer["comparisons"]
        wanted = frozenset(range(view.store.partition_count))
        peers = sorted(view.regions - {view.region})
        rows = [_joined(peer, [one for one in found if one["peer"] == peer]) for peer in peers]
        for row in rows:
            row["not_compared"] = sorted(wanted.difference(row["partitions"]))
        is_equal = bool(rows) and not any(r["not_compared"] or r["unsettled"] for r in rows)
        return web.json_response({"region": view.region, "is_equal": is_equal, "peers": rows})

    app.router.add_post("/state/verify", verify)


async def _compare_all(verifier: Verifier, remote: RemoteState) -> list[dict[str, Any]]:
    """Compare this node's partitions with the neighbours, and let the other regions do likewise."""
    exchange = remote.exchange
    missing = [
        _not_compared(row["origin"], f"its changes do not arrive here: {row['reason']}")
        for row in origins_json(exchange)
        if row["state"] == "down"
        and not (row["is_peer"] or row["path"])
        and any(exchange.holders(OriginPartition(row["origin"], p)) for p in row["partitions"])
    ]
    if missing:  # each comparison would wait in vain for us to catch up
        return missing
    comparisons = await verifier.verify()

    async def compare_remote(region: str) -> None:
        for partition in sorted(exchange.partitions.active):
            if not exchange.has_link(OriginPartition(region, partition)):
                try:
                    comparisons.append(await remote.verify(region, partition))
                except DwcpError as error:
                    comparisons.append(_not_compared(region, str(error)))

    await asyncio.gather(*map(compare_remote, exchange.view.regions - {exchange.region}))
    return comparisons


def _not_compared(peer: str, reason: str) -> dict[str, Any]:
    return _joined(peer, []) | {"reason": reason}


def _joined(peer: str, found: list[dict[str, Any]]) -> dict[str, Any]:
    """Return what all sessions with a peer's nodes came to."""
    return {
        "peer": peer,
        "partitions": sorted({p for one in found for p in one["partitions"]}),
        "reason": "; ".join(sorted({part["reason"] for part in found if part.get("reason")})),
        "repaired": sum(one["repaired"] for one in found),
        "unsettled": sum(one["unsettled"] for one in found),
        "findings": [finding for one in found for finding in one["findings"]],
        "bytes": sum(one["bytes"] for one in found),
        "seconds": max((one["seconds"] for one in found), default=0.0),
    }
