"""Each origin's route, and why its changes do not arrive, for status and health.

No reason advises an eviction, which cannot be undone. A region that is silent here may be
restarting, or may be serving its users and other regions behind a firewall.
"""

import time
from collections import defaultdict
from typing import Any, Final

from streams.state.gossip.exchange import Exchange
from streams.state.gossip.origins import Standing
from streams.state.gossip.routes import DOWN_S, Kind, OriginPartition, Route
from streams.state.partitions.open_transactions import HELD_BACK_S

SILENT_S: Final = 3.0  # an idle region still writes to each partition every second or two


def origins_json(exchange: Exchange) -> list[dict[str, Any]]:
    """Return a row for each origin, or several if its partitions take different routes."""
    now_s, rows = time.monotonic(), []
    for origin, standing in exchange.standings.items():
        groups: defaultdict[tuple[str, str, tuple[str, ...], str], list[int]] = defaultdict(list)
        for partition in sorted(exchange.partitions.active):
            key = OriginPartition(origin, partition)
            route = exchange.routes.get(key)
            if standing is not Standing.ACTIVE:
                groups[standing.value, "", (), ""].append(partition)
            elif fork := exchange.fork(key):
                groups["down", "", (), fork].append(partition)
            elif route and route.chosen and (path := route.path(origin, now_s)):
                kind = min(route.chosen.kind, Kind.FORWARDED).name.lower()
                reason = silence(exchange, key, HELD_BACK_S)
                state = "down" if reason else "up"
                groups[state, kind, (*path, exchange.region), reason].append(partition)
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


def silence(exchange: Exchange, key: OriginPartition, limit_s: float = SILENT_S) -> str:
    """Say that a working route has brought nothing for `limit_s`; empty if that is not so.

    The origin's nodes cannot read past an open transaction either, so they report no lag. But their
    marks of time stop, and that shows over any number of hops.
    """
    now_s, origin, route = time.monotonic(), key.origin, exchange.routes.get(key)
    if route is None or route.chosen is None or not route.path(origin, now_s):
        return ""
    # Release 0.1.0 writes no marks, nor does a Kafka that is read while its nodes are down.
    is_marking = origin in exchange.directory.entries and origin not in exchange.legacy
    if not is_marking or route.chosen.kind is Kind.KAFKA or route.silent_s(now_s) < limit_s:
        return ""
    return _transfer(exchange, origin) or (
        f"its route works, but has brought nothing for over {limit_s:g} s; a state transfer or "
        f"an open transaction may hold back its log: see `dwcp status` in {origin}"
    )


def _transfer(exchange: Exchange, origin: str) -> str:
    """Describe a state transfer from or to an origin; empty if this node has none.

    A partition that has arrived waits for the others, so all of them count.
    """
    if taken := [row for row in exchange.transfers.to_json() if row["peer"] == origin]:
        left_count = sum(row["buckets_left"] for row in taken)
        return f"a state transfer from {origin} is under way: {left_count:,} buckets are left"
    givers = (giver for giver, peer in exchange.givers.items() if peer == origin)
    if given_count := sum(giver.given_count for giver in givers):
        return (
            f"a state transfer to {origin} is under way: {given_count:,} buckets were sent; "
            f"see `dwcp federation list` in {origin}"
        )
    return ""


def directory_json(exchange: Exchange) -> list[dict[str, Any]]:
    """Return every other region that is known; `neighbours` is null where it has no entry."""
    entries = exchange.directory.entries
    routed = {key.origin for key, advertised in exchange.advertised.items() if advertised.path}
    if not exchange.partitions.active:  # this node receives no state, but can reach them
        routed.update(exchange.distant_regions())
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
    if route is not None and (route.chosen or route.refusal):
        for neighbour in (origin, *sorted(exchange.holders(key))):
            if transfer := _transfer(exchange, neighbour):
                return transfer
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
    return _without_offer(exchange, origin)


def _without_offer(exchange: Exchange, origin: str) -> str:
    """Say why nobody offers an origin's changes."""
    region = exchange.region
    if origin in exchange.linked:
        return (
            f"its link is up, but it offers none yet: if that lasts, see `dwcp status` in {origin}"
        )
    if origin in exchange.givers.values():
        return (
            f"{origin} answers, but has no link to this node: check its `peers` and the firewall, "
            f"and see `dwcp status` in {origin}"
        )
    if origin in exchange.peers.linked and origin not in exchange.directory.entries:
        return f"it has not connected to {region} yet: check its nodes, and its `peers`"
    return (
        "no neighbour receives them: check the nodes, links and `gossip.enabled` on the way; "
        f"if {origin} is gone for good, see docs/state/federation.md"
    )
