"""Compares the region's state with every other region's, and sums up what its nodes found."""

import asyncio
from typing import Any

from schemas.errors import DwcpError
from streams.state.gossip.remote import RemoteState
from streams.state.gossip.routes import OriginPartition
from streams.state.gossip.status import origins_json
from streams.state.partitions.view import StateView
from streams.state.repair.verifier import Verifier


def region_verdict(
    view: StateView, comparisons: list[dict[str, Any]], silent: list[str]
) -> dict[str, Any]:
    """Return a row for each peer. A partition that no node has compared never counts as equal."""
    wanted = frozenset(range(view.store.partition_count))
    rows = []
    for peer in sorted(view.regions - {view.region}):
        parts = [part for part in comparisons if part["peer"] == peer]
        parts += [_not_compared(peer, f"no answer from {node}") for node in silent]
        row = _joined(peer, parts)
        rows.append(row | {"not_compared": sorted(wanted.difference(row["partitions"]))})
    is_equal = bool(rows) and not any(row["not_compared"] or row["unsettled"] for row in rows)
    return {"region": view.region, "is_equal": is_equal, "peers": rows}


async def compare_all(verifier: Verifier, remote: RemoteState) -> list[dict[str, Any]]:
    """Compare this node's partitions with the neighbours, and let the other regions do likewise."""
    exchange = remote.exchange
    missing = [
        _not_compared(row["origin"], f"its changes do not arrive here: {row['reason']}")
        for row in origins_json(exchange)
        if row["state"] == "down"
        and not (row["is_peer"] or row["path"])
        and any(
            exchange.router.holders(OriginPartition(row["origin"], p)) for p in row["partitions"]
        )
    ]
    if missing:  # each comparison would wait in vain for us to catch up
        return missing
    comparisons = await verifier.verify()

    async def compare_remote(region: str) -> None:
        for partition in sorted(exchange.partitions.active):
            if not exchange.router.has_link(OriginPartition(region, partition)):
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
