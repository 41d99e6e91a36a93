"""Each origin's route, and why its changes do not arrive, for status and health."""

import time
from collections import defaultdict
from typing import Any

from streams.gossip.io.exchange import Exchange
from streams.gossip.origins import Standing
from streams.gossip.routes import DOWN_S, Kind, OriginPartition, Route


def origins_json(exchange: Exchange) -> list[dict[str, Any]]:
    """Return a row for each origin, or several if its partitions take different routes."""
    now_s, rows = time.monotonic(), []
    for origin, standing in exchange.standings.items():
        groups: defaultdict[tuple[str, str, tuple[str, ...], str], list[int]] = defaultdict(list)
        for partition in sorted(exchange.replica.held):
            key = OriginPartition(origin, partition)
            route = exchange.routes.get(key)
            if standing is not Standing.ACTIVE:
                groups[standing.value, "", (), ""].append(partition)
            elif route and route.chosen and (path := route.path(origin, now_s)):
                kind = min(route.chosen.kind, Kind.FORWARDED).name.lower()
                groups["up", kind, (*path, exchange.region), ""].append(partition)
            else:
                groups["down", "", (), _reason(exchange, key, route, now_s)].append(partition)
        rows += [
            {
                "origin": origin,
                "state": state,
                "route": kind,
                "path": list(path),
                "reason": reason,
                "partitions": partitions,
                "is_peer": origin in exchange.peers.linked,
            }
            for (state, kind, path, reason), partitions in groups.items()
        ]
    return rows


def directory_json(exchange: Exchange) -> list[dict[str, Any]]:
    """Return every other region that is known; `neighbours` is null where it has no entry."""
    entries = exchange.directory.entries
    routed = {key.origin for key, advertised in exchange.advertised.items() if advertised.path}
    return [
        {
            "region": region,
            "state": standing.value,
            "has_route": region in routed,
            "neighbours": list(entries[region].neighbours) if region in entries else None,
        }
        for region, standing in exchange.standings.items()
    ]


def _reason(exchange: Exchange, key: OriginPartition, route: Route | None, now_s: float) -> str:
    origin, region = key.origin, exchange.region
    if route is not None and route.refusal:
        return f"{route.refusal}: link {region} with {origin}, or with a region that has them"
    if route is not None and route.chosen is not None and route.stalled_s(now_s) >= DOWN_S:
        via = route.chosen.via
        return f"{via} has sent nothing for over {DOWN_S:g} s: see `dwcp status` in {via}"
    untrusted = sorted(region for region in exchange.holders(key) if not exchange.trusts(region))
    if untrusted:
        remedy = "set `gossip: {enabled: true}`"
        if exchange.settings.is_gossip_enabled:
            remedy = f"add {untrusted[0]} to `peers`"
        remedy += f" in {region}, or link with {origin}"
        return f"{untrusted[0]} has them but may not forward: {remedy}"
    return (
        f"no neighbour receives them: check the nodes, links and `gossip.enabled` on the way, or "
        f"run `dwcp federation evict {origin}` if it is gone for good"
    )
