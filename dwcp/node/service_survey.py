"""Gathers what failover readiness shows beside the topics: a region's logs, state and keys."""

import asyncio
from collections import defaultdict
from collections.abc import Iterator, Sequence
from typing import Final, NamedTuple

from dwcp.node.module import Json, Node
from schemas.errors import LogError
from streams import topics
from streams.consensus.io.region_keys import RegionKeys
from streams.consensus.scopes import Scope
from streams.federation.standings import Standing
from streams.mirror.model.copy_status import longest, total
from streams.mirror.model.readiness_rows import (
    Finding,
    KeyCount,
    LogReadiness,
    ServiceView,
    StateReadiness,
    Verdict,
    finding,
)
from streams.monitoring.ages import AGE_S_MAX
from streams.service_logs.io.readiness import PromotionCheck
from streams.service_logs.io.service import ServiceLogs
from streams.state.gossip.exchange import Exchange
from streams.state.gossip.status import origins_json
from streams.web.api.console import OVERVIEW
from streams.web.server.forwarding import KNOWN_S, Forwarder

ANSWER_S: Final = KNOWN_S - 0.5  # the mirror's part of the view takes no longer
CURRENT_S: Final = 10.0  # an older count of keys is unknown


class _Arrival(NamedTuple):
    """How some partitions of an origin arrive at one of our nodes."""

    partitions: Sequence[int]
    is_up: bool
    reason: str
    age_s: float | None


class ServiceSurvey:
    """A node without the mirror has no `logs`."""

    def __init__(
        self,
        node: Node,
        exchange: Exchange,
        keys: RegionKeys,
        logs: ServiceLogs | None,
        forwarder: Forwarder,
    ) -> None:
        self._node = node
        self._exchange = exchange
        self._keys = keys
        self._logs = logs
        self._forwarder = forwarder

    async def view(self) -> ServiceView:
        """Return it within `ANSWER_S`, whoever is silent."""
        logs, arrivals, keys = await asyncio.gather(
            self._log_rows(), self._arrivals(), self._key_counts()
        )
        return ServiceView(logs=logs, state=list(self._state_rows(arrivals)), keys=keys)

    async def _log_rows(self) -> list[LogReadiness]:
        return await PromotionCheck(self._logs.member).run(ANSWER_S) if self._logs else []

    async def _arrivals(self) -> defaultdict[str, list[_Arrival]]:
        """Return those of all nodes that answer, by origin; the others' partitions are unknown."""
        siblings, _ = await self._forwarder.survey(OVERVIEW, {"scope": "node"}, within_s=ANSWER_S)
        routes: list[Json] = [route for sibling in siblings for route in sibling.get("routes", ())]
        view = self._exchange.view
        ages_s = view.staleness.by_region(view.store.partitions, view.regions)
        own_routes = origins_json(self._exchange)
        routes += ({**route, "staleness_s": ages_s.get(route["origin"])} for route in own_routes)
        arrivals = defaultdict(list)
        for route in routes:
            is_up = route["state"] == "up"
            arrival = _Arrival(route["partitions"], is_up, route["reason"], route["staleness_s"])
            arrivals[route["origin"]].append(arrival)
        return arrivals

    def _state_rows(self, arrivals: defaultdict[str, list[_Arrival]]) -> Iterator[StateReadiness]:
        exchange = self._exchange
        region = exchange.region
        others = exchange.membership.others()
        if self._forwarder.lacks_state_nodes:
            reason = f"no running node of {region} has state.enabled"
            for origin in others:
                yield self._row(finding(origin, region, Verdict.NOT_MIRRORED, reason))
            return
        if not others:
            yield self._row(finding(region, None, Verdict.NOT_MIRRORED, "it has no peers"))
        for other in others:
            yield self._incoming(other, arrivals[other])
            yield self._outgoing(other)

    def _incoming(self, origin: str, arrivals: Sequence[_Arrival]) -> StateReadiness:
        region = self._exchange.region
        standing = self._exchange.membership.standings[origin]
        if standing is not Standing.ACTIVE:
            reason = f"{origin} has left" if standing is Standing.LEFT else _kept(origin)
            return self._row(finding(origin, region, Verdict.NOT_MIRRORED, reason))
        unreported = set(range(self._node.config.state.partition_count))
        unreported.difference_update(*(arrival.partitions for arrival in arrivals))
        age_s = None if unreported else longest(arrival.age_s for arrival in arrivals)
        if reasons := [arrival.reason for arrival in arrivals if not arrival.is_up]:
            verdict, reason = Verdict.AT_RISK, reasons[0]
        elif unreported:
            numbers = ", ".join(map(str, sorted(unreported)))
            verdict, reason = Verdict.UNKNOWN, f"no node of {region} reports partitions {numbers}"
        elif age_s is None:
            verdict, reason = Verdict.UNKNOWN, f"its age is unknown: see `dwcp status` in {region}"
        elif age_s > AGE_S_MAX:
            verdict, reason = Verdict.AT_RISK, f"it lags: see `dwcp status` in {region}"
        else:
            verdict, reason = Verdict.READY, ""
        return self._row(finding(origin, region, verdict, reason), age_s)

    def _outgoing(self, target: str) -> StateReadiness:
        """Stands in for the target's own row: only that region knows what it has applied."""
        exchange = self._exchange
        if not exchange.membership.is_replicated:
            verdict, reason = Verdict.NOT_MIRRORED, _kept(exchange.region)
        elif exchange.membership.standings[target] is Standing.LEFT:
            verdict, reason = Verdict.NOT_MIRRORED, f"{target} has left"
        else:
            verdict, reason = Verdict.UNKNOWN, f"no node of {target} has reported it"
        return self._row(finding(exchange.region, target, verdict, reason))

    def _row(self, judged: Finding, age_s: float | None = None) -> StateReadiness:
        entry = self._exchange.membership.directory.entries.get(judged["from"])
        target = judged["to"]
        withheld = sorted(entry.residency.kept_from(target)) if entry and target else []
        return {**judged, "seconds_at_risk": age_s, "withheld": withheld}

    async def _key_counts(self) -> list[KeyCount]:
        counts: defaultdict[str, list[int | None]] = defaultdict(list)
        for group in self._keys.groups():
            is_recent = group["age_s"] is not None and group["age_s"] <= CURRENT_S
            is_known = is_recent and not group["trouble"]
            counts[group["scope"]].append(group["keys"] if is_known else None)
        if not counts and await self._may_have_keys():
            counts[Scope.REGIONAL].append(None)
        return [KeyCount(scope=scope, keys=total(keys)) for scope, keys in counts.items()]

    async def _may_have_keys(self) -> bool:
        """Consensus may be on in other nodes of the region."""
        try:
            async with asyncio.timeout(ANSWER_S):
                return topics.LOG in await self._node.log.list_topics()
        except (LogError, TimeoutError):
            return True


def _kept(region: str) -> str:
    return f"{region} has state.replicated: false"
