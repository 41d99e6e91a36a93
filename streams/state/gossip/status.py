"""Each origin's route, and why its changes do not arrive, for status and health.

No reason advises an eviction, which cannot be undone. A region that is silent here may be
restarting, or may be serving its users and other regions behind a firewall.
"""

import time
from collections import defaultdict
from collections.abc import Iterable, Iterator, Sequence
from typing import Any, Final, NamedTuple

from streams.federation.standings import Standing
from streams.monitoring.problems import Problem, ProblemKind, Severity, name_partitions
from streams.state.gossip.exchange import Exchange
from streams.state.gossip.routes import DOWN_S, Kind, OriginPartition, Route
from streams.state.partitions.open_transactions import HELD_BACK_S
from streams.state.repair.progress import Progress

SILENT_S: Final = 3.0  # an idle region still writes to each partition every second or two


class Reason(NamedTuple):
    """Why an origin's changes do not arrive."""

    cause: str
    remedy: str = ""
    kind: ProblemKind = ProblemKind.NO_ROUTE

    def __str__(self) -> str:
        """Return the cause and the remedy."""
        return f"{self.cause}: {self.remedy}" if self.remedy else self.cause


class OriginRoute(NamedTuple):
    """The way that some partitions of an origin take; only one that is `down` has a `reason`."""

    origin: str
    state: str
    route: str = ""
    path: tuple[str, ...] = ()
    reason: Reason | None = None
    partitions: tuple[int, ...] = ()


def origin_routes(exchange: Exchange) -> list[OriginRoute]:
    """Return one for each origin, or several if its partitions take different routes."""
    now_s = time.monotonic()
    groups = defaultdict[OriginRoute, list[int]](list)
    for origin in exchange.membership.standings:
        for partition in sorted(exchange.partitions.active):
            groups[_route_of(exchange, OriginPartition(origin, partition), now_s)].append(partition)
    return [route._replace(partitions=tuple(numbers)) for route, numbers in groups.items()]


def origins_json(exchange: Exchange) -> list[dict[str, Any]]:
    """Return `origins` of the status."""
    return [
        {
            "origin": route.origin,
            "state": route.state,
            "route": route.route,
            "path": list(route.path),
            "reason": str(route.reason or ""),
            "partitions": list(route.partitions),
            "is_peer": route.origin in exchange.membership.peers.linked,
        }
        for route in origin_routes(exchange)
    ]


def _route_of(exchange: Exchange, key: OriginPartition, now_s: float) -> OriginRoute:
    origin, route = key.origin, exchange.router.routes.get(key)
    if (standing := exchange.membership.standings[origin]) is not Standing.ACTIVE:
        return OriginRoute(origin, standing.value)
    if fork := exchange.histories.fork(key):
        return OriginRoute(origin, "down", reason=Reason(fork, kind=ProblemKind.LOG_FORKED))
    if blocked := exchange.transfers.blocked(*key):
        return OriginRoute(origin, "down", reason=Reason(blocked.text, blocked.remedy))
    if route and route.chosen and (path := route.path(now_s)):
        kind = route.chosen.kind.name.lower()
        reason = _silence(exchange, key)
        return OriginRoute(
            origin, "down" if reason else "up", kind, (*path, exchange.region), reason
        )
    return OriginRoute(origin, "down", reason=_reason(exchange, key, route, now_s))


def writes_marks(exchange: Exchange, origin: str) -> bool:
    """Tell whether an origin is known to have nodes, which write time marks."""
    return origin in exchange.membership.directory.entries


def silence(exchange: Exchange, key: OriginPartition) -> str:
    """Tell a waiting reader why an origin's changes do not come; empty if they do."""
    origin, route = key.origin, exchange.router.routes.get(key)
    if route is not None and not route.path(time.monotonic()):
        return f"there is no route from {origin} at present: see `dwcp status`"
    if reason := _silence(exchange, key):
        return str(reason)
    if not _is_silent(exchange, key, SILENT_S):
        return ""
    # A link takes longer than this to notice a cut.
    cause = (
        f"nothing has come from {origin} for over {SILENT_S:g} s; the network may be cut, or an "
        "open transaction may hold back its log"
    )
    remedy = f"see `dwcp status` here and in {origin}"
    return str(_transfer(exchange, origin) or Reason(cause, remedy))


def _silence(exchange: Exchange, key: OriginPartition) -> Reason | None:
    """Say that a working route has brought nothing for `HELD_BACK_S`."""
    if not _is_silent(exchange, key, HELD_BACK_S):
        return None
    return _transfer(exchange, key.origin) or Reason(
        f"its route works, but has brought nothing for over {HELD_BACK_S:g} s; a state transfer or "
        "an open transaction may hold back its log",
        f"see `dwcp status` in {key.origin}",
    )


def _is_silent(exchange: Exchange, key: OriginPartition, limit_s: float) -> bool:
    """Tell whether a route that counts as working has brought nothing for `limit_s`.

    The origin's nodes cannot read past an open transaction either, so they report no lag. But their
    marks of time stop, and that shows over any number of hops.
    """
    now_s, route = time.monotonic(), exchange.router.routes.get(key)
    if route is None or route.chosen is None or not route.path(now_s):
        return False
    # A Kafka that is read while its nodes are down gets no marks.
    is_marking = writes_marks(exchange, key.origin) and route.chosen.kind is not Kind.KAFKA
    return is_marking and route.silent_s(now_s) >= limit_s


def _transfer(exchange: Exchange, origin: str) -> Reason | None:
    """Describe a state transfer from or to an origin, if this node has one.

    A partition that has arrived waits for the others, so all of them count.
    """
    if taken := [progress for progress in exchange.transfers.taking() if progress.peer == origin]:
        cause = f"a state transfer from {origin} is under way: {_describe(taken)}"
        return Reason(cause, kind=ProblemKind.STATE_TRANSFER)
    if given := [progress for progress in exchange.transfers.giving() if progress.peer == origin]:
        cause = f"a state transfer to {origin} is under way: {_describe(given)}"
        return Reason(cause, kind=ProblemKind.STATE_TRANSFER)
    return None


def _describe(partitions: Sequence[Progress]) -> str:
    left_count = sum(progress.buckets_left for progress in partitions)
    where = name_partitions([progress.partition for progress in partitions])
    return f"{left_count:,} buckets are left in {where}"


def transfer_warnings(exchange: Exchange, routes: Iterable[OriginRoute]) -> Iterator[Problem]:
    """Show what rules have left behind, and transfers that are no reason of one of `routes`."""
    yield from exchange.leftovers.problems()
    transfers, shown = exchange.transfers, {route.reason for route in routes}
    for peer in sorted({progress.peer for progress in (*transfers.taking(), *transfers.giving())}):
        if (reason := _transfer(exchange, peer)) and reason not in shown:
            yield Problem("state", reason.kind, Severity.WARNING, reason.cause)


def directory_json(exchange: Exchange) -> list[dict[str, Any]]:
    """Return every other region that is known; `neighbours` is null where it has no entry."""
    entries = exchange.membership.directory.entries
    routed = {
        key.origin for key, advertised in exchange.router.advertised.items() if advertised.path
    }
    if not exchange.partitions.active:  # this node receives no state, but can reach them
        routed.update(exchange.membership.distant_regions())
    return [
        {
            "region": region,
            "state": standing.value,
            "has_route": region in routed,
            "neighbours": list(entries[region].neighbours) if region in entries else None,
        }
        for region, standing in exchange.membership.standings.items()
    ]


def _reason(exchange: Exchange, key: OriginPartition, route: Route | None, now_s: float) -> Reason:
    origin, region = key.origin, exchange.region
    if route is not None and (route.chosen or route.refusal):
        for neighbour in (origin, *sorted(exchange.router.holders(key))):
            if transfer := _transfer(exchange, neighbour):
                return transfer
    if route is not None and route.refusal:
        return Reason(route.refusal, f"link {region} with {origin}, or with a region that has them")
    if route is not None and route.chosen is not None and route.stalled_s(now_s) >= DOWN_S:
        via = route.chosen.via
        return Reason(
            f"{via} has sent nothing for over {DOWN_S:g} s", f"see `dwcp status` in {via}"
        )
    untrusted = sorted(
        region for region in exchange.router.holders(key) if not exchange.membership.trusts(region)
    )
    if untrusted:
        remedy = "set `gossip: {enabled: true}`"
        if exchange.membership.trust.is_gossip_enabled:
            remedy = f"add {untrusted[0]} to `peers`"
        remedy += f" in {region}, or link with {origin}"
        return Reason(f"{untrusted[0]} has them but may not forward", remedy)
    return _without_offer(exchange, origin)


def _without_offer(exchange: Exchange, origin: str) -> Reason:
    """Say why nobody offers an origin's changes."""
    if origin in exchange.membership.callers:
        remedy = (
            f"if that lasts, see `dwcp status` in {origin}, or set `state.replicated: false` "
            "there if it keeps no state"
        )
        return Reason("its link is up, but it offers none yet", remedy)
    if origin in exchange.givers.values():
        remedy = f"check its `peers` and the firewall, and see `dwcp status` in {origin}"
        return Reason(f"{origin} answers, but has no link to this node", remedy)
    if (
        origin in exchange.membership.peers.linked
        and origin not in exchange.membership.directory.entries
    ):
        cause = f"it has not connected to {exchange.region} yet"
        return Reason(cause, "check its nodes, and its `peers`")
    return Reason(
        "no neighbour receives them", "check the nodes, links and `gossip.enabled` on the way"
    )
