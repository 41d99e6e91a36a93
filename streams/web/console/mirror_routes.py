"""Handlers behind the console's mirror pages and `dwcp mirror readiness`."""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable
from typing import Any, Final, cast

from aiohttp import web

from connectors.timing import wall_ms
from schemas.errors import InvalidChangeError, LogError, NodeError
from streams.mirror.answers.groups import ConsumerLag, ConsumerLags, RegionViews
from streams.mirror.model.readiness_rows import (
    FailoverReadiness,
    RegionView,
    ServiceView,
    empty_view,
    no_services,
)
from streams.mirror.model.topic_rows import TopicRow
from streams.mirror.rules.rules import rule_for
from streams.mirror.status.readiness import readiness
from streams.web.api import mirror as api
from streams.web.api import mirror_groups as groups_api
from streams.web.console.consumer_lag import commits, joined_lags, lags
from streams.web.console.federation import Federation
from streams.web.console.mirror_survey import SHARED_S, MirrorSurvey
from streams.web.console.topic_detail import topic_detail
from streams.web.console.topic_history import joined_columns, times
from streams.web.server.call import Call
from streams.web.server.dispatcher import bind
from streams.web.server.forwarding import KNOWN_S, Forwarder
from transport.aio.shared_question import SharedQuestion

KAFKA_S: Final = 1.5  # for offsets and settings, here or over the link
REGIONS_S: Final = KNOWN_S + 1.0  # another region waits for its nodes; the CLI gives us 5 s

Json = dict[str, Any]
AskServices = Callable[[], Awaitable[ServiceView]]


class ReadinessRoute:
    """Served by every node, also by one that does not run the mirror (`survey` is None)."""

    def __init__(
        self,
        region: str,
        survey: MirrorSurvey | None,
        forwarder: Forwarder,
        others: Federation,
        services: AskServices | None,
    ) -> None:
        self._region = region
        self._services = services
        self._survey = survey
        self._forwarder = forwarder
        self._others = others
        self._own = SharedQuestion(self._own_view, age_s=SHARED_S)
        self._all = SharedQuestion(self._all_views, age_s=SHARED_S)

    def add_to(self, app: web.Application) -> None:
        """Add it to the node's web application."""
        bind(app, groups_api.READINESS, self._show)

    async def _show(self, call: Call[groups_api.FailoverReadinessQuery]) -> object:
        scope = call.query.scope
        if self._survey is None and (scope == "node" or call.query.passed_on):
            raise web.HTTPNotFound
        if self._survey is not None and scope == "node":
            return self._survey.own_groups()
        if scope == "region":
            return await self._own()
        views, silent = await self._all()
        if scope == "views":  # for a client that joins the answers of several regions
            return RegionViews(views=views, silent=silent)
        return _limited(readiness(views, silent), call.query.limit)

    async def _own_view(self) -> RegionView:
        if self._survey is not None:
            view, services = await asyncio.gather(self._survey.view(), self._own_services())
            return {**view, "services": services}
        views, silent = await self._forwarder.survey(
            groups_api.READINESS, {"scope": "region", "passed_on": True}, within_s=REGIONS_S
        )
        if silent and not views:
            raise NodeError(f"no node that runs the mirror answers: {', '.join(silent)}")
        if views:
            return cast("RegionView", views[0])
        return {**empty_view(self._region), "services": await self._own_services()}

    async def _own_services(self) -> ServiceView:
        return await self._services() if self._services else no_services()

    async def _all_views(self) -> tuple[list[RegionView], list[str]]:
        own, others = await asyncio.gather(self._own(), self._others.others("/mirror/readiness"))
        theirs = cast("list[RegionView]", others)
        views = {view["region"]: view for view in (*theirs, own)}
        return [*views.values()], sorted(self._others.regions.keys() - views.keys())


def _limited(result: FailoverReadiness, limit: int) -> FailoverReadiness:
    result["omitted"] = {}
    for key in (
        "topics",
        "groups",
        "left_out",
        "left_out_groups",
        "vanished_acls",
        "logs",
        "state",
        "keys",
    ):
        result["omitted"][key] = len(result[key][limit:])
        del result[key][limit:]
    return result


class DetailRoutes:
    """The routes of one topic, and of consumer lag."""

    def __init__(self, survey: MirrorSurvey, forwarder: Forwarder, others: Federation) -> None:
        self._survey = survey
        self._inspector = survey.mirror.inspector
        self._region = self._inspector.region
        self._forwarder = forwarder
        self._others = others

    def add_to(self, app: web.Application) -> None:
        """Add them to the node's web application."""
        bind(app, api.TOPIC, self._topic)
        bind(app, api.HISTORY, self._history)
        bind(app, groups_api.CONSUMER_LAG, self._consumer_lag)

    async def _topic(self, call: Call[api.MirrorTopicQuery]) -> object:
        if answer := await self._from_target(call):
            return answer
        row = await self._row(call.query)
        ends = await asyncio.gather(
            self._describe(row["from"], row["topic"]), self._describe(row["to"], row["target"])
        )
        rules = self._survey.mirror.rules.of(row["from"]) if row["to"] == self._region else []
        own = next((rule for rule in rules if rule.topic == row["topic"]), None)
        rule = own or rule_for(rules, row["topic"])
        return topic_detail(row, *ends, rule)

    async def _history(self, call: Call[api.MirrorHistoryQuery]) -> Json:
        if answer := await self._from_target(call):
            return answer
        query = call.query
        until_s = wall_ms() // 1_000 + 1 if query.until_s is None else query.until_s
        self._survey.sample()
        times_s = times(until_s, query.span_s)
        own = self._survey.history.columns((query.source, query.to, query.topic), times_s)
        if query.scope == "node":
            return own
        to_siblings = call.with_query(until_s=until_s, scope="node").url.query
        row, (others, _) = await asyncio.gather(
            self._row(query), self._forwarder.survey(api.HISTORY, to_siblings, within_s=KNOWN_S)
        )
        return {"at_s": times_s, **joined_columns([own, *others], len(row["partitions"]))}

    async def _consumer_lag(self, call: Call[groups_api.ConsumerLagQuery]) -> ConsumerLags:
        name = call.query.group
        if call.query.scope is not None:
            return ConsumerLags(lags=await self._own_lags(name))
        query: Json = {} if name is None else {"group": name}
        own, others = await asyncio.gather(
            self._own_lags(name), self._others.others(call.operation.path, **query)
        )
        return ConsumerLags(lags=joined_lags([own, *(other["lags"] for other in others)]))

    async def _own_lags(self, name: str | None) -> list[ConsumerLag]:
        groups = await self._survey.groups()
        known = [*commits((g for g in groups.rows if name in (None, g["group"])), self._region)]
        topics: dict[str, set[str]] = defaultdict(set)
        for commit in known:
            topics[commit.region].update(filter(None, [commit.topic]))
        answers = await asyncio.gather(*(self._ends(*wanted) for wanted in topics.items()))
        ends = {place: end for answer in answers for place, end in answer.items()}
        entries = lags(known, ends, with_partitions=name is not None)
        return [entry | {"lag": None} for entry in entries] if groups.doubt else entries

    async def _ends(self, region: str, topics: set[str]) -> dict[tuple[str, str, int], int]:
        try:
            async with asyncio.timeout(KAFKA_S):
                rows = await self._inspector.partitions(region, sorted(topics)) if topics else []
        except (LogError, TimeoutError):
            return {}  # the lag is unknown; the group's sync state says why
        return {(region, row["topic"], row["partition"]): row["high_watermark"] for row in rows}

    async def _describe(self, region: str, topic: str) -> Json:
        try:
            async with asyncio.timeout(KAFKA_S):
                return await self._inspector.describe(region, topic)
        except LogError as error:
            return {"error": str(error)}
        except TimeoutError:
            return {"error": f"{region} did not answer within {KAFKA_S:g} s"}

    async def _from_target(self, call: Call[api.MirrorTopicQuery]) -> Json | None:
        """Return the answer of the target region, which knows more, if that is another one."""
        if call.query.to == self._region or call.query.scope is not None:
            return None
        query = call.query.model_dump(by_alias=True, exclude_none=True)
        answers = await self._others.others(call.operation.path, (call.query.to,), **query)
        return answers[0] if answers else None

    async def _row(self, query: api.MirrorTopicQuery) -> TopicRow:
        for row in await self._survey.topics():
            if (row["from"], row["to"], row["topic"]) == (query.source, query.to, query.topic):
                return row
        remedy = f"it is not mirrored from {query.source} to {query.to}: see `dwcp mirror status`"
        raise InvalidChangeError("topic", query.topic, remedy)
