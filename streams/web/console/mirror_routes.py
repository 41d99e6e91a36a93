"""HTTP routes behind the console's mirror pages and `dwcp mirror readiness`.

============================  ==========================================================
route                         answer
============================  ==========================================================
GET  /mirror/readiness        what would be lost with each region; ?limit= cuts the lists
GET  /mirror/topic            ?from=&to=&topic=: partitions, both ends, ways out of a stop
GET  /mirror/history          the same query and ?span_s=: lag and throughput over time
GET  /mirror/consumer-lag     of each group in each region; ?group= adds its partitions
============================  ==========================================================

With `scope=region` a node asks no other region, and with `scope=node` no other node.
"""

import asyncio
from collections import defaultdict
from collections.abc import Awaitable, Callable
from typing import Any, Final
from urllib.parse import urlencode

from aiohttp import web

from connectors.timing import now_s, wall_ms
from schemas.errors import InvalidChangeError, LogError, NodeError
from streams.mirror.model.older_rows import read_view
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
from streams.mirror.status.region_view import region_view
from streams.web.answers.failover import ConsumerLag, ConsumerLags, RegionViews
from streams.web.console.consumer_lag import commits, joined_lags, lags
from streams.web.console.federation import Federation
from streams.web.console.mirror_survey import SHARED_S, MirrorSurvey
from streams.web.console.topic_detail import topic_detail
from streams.web.console.topic_history import SPAN_S_MAX, Key, joined_columns, times
from streams.web.server.forwarding import KNOWN_S, Forwarder
from streams.web.server.paging import whole_number
from transport.aio.shared_question import SharedQuestion

KAFKA_S: Final = 1.5  # for offsets and settings, here or over the link
REGIONS_S: Final = KNOWN_S + 1.0  # another region waits for its nodes; the CLI gives us 5 s
_SPAN_S: Final = 900
_NO_LIMIT: Final = 1_000_000
_PASSED_ON: Final = "passed_on"  # by a sibling; the header would not tell it from another region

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
        app.router.add_get("/mirror/readiness", self._show)

    async def _show(self, request: web.Request) -> web.Response:
        scope, limit = (
            request.query.get("scope"),
            whole_number(request, "limit", _NO_LIMIT, _NO_LIMIT),
        )
        if self._survey is None and (scope == "node" or _PASSED_ON in request.query):
            raise web.HTTPNotFound
        if self._survey is not None and scope == "node":
            return web.json_response(self._survey.own_groups())
        if scope == "region":
            return web.json_response(await self._own())
        if scope not in (None, "views"):
            raise InvalidChangeError("scope", scope, "leave it out, or choose views or region")
        views, silent = await self._all()
        if scope == "views":  # for a client that joins the answers of several regions
            return web.json_response(RegionViews(views=views, silent=silent))
        return web.json_response(_limited(readiness(views, silent), limit))

    async def _own_view(self) -> RegionView:
        if self._survey is not None:
            view, services = await asyncio.gather(
                _surveyed_view(self._region, self._survey), self._own_services()
            )
            return {**view, "services": services}
        path = f"/mirror/readiness?scope=region&{_PASSED_ON}=true"
        views, silent = await self._forwarder.ask_mirrors(path, within_s=REGIONS_S)
        if silent and not views:
            raise NodeError(f"no node that runs the mirror answers: {', '.join(silent)}")
        if views:
            return read_view(views[0])
        return {**empty_view(self._region), "services": await self._own_services()}

    async def _own_services(self) -> ServiceView:
        return await self._services() if self._services else no_services()

    async def _all_views(self) -> tuple[list[RegionView], list[str]]:
        own, others = await asyncio.gather(self._own(), self._others.others("/mirror/readiness"))
        views = {view["region"]: view for view in (*map(read_view, others), own)}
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


async def _surveyed_view(region: str, survey: MirrorSurvey) -> RegionView:
    mirror, deadline_s = survey.mirror, now_s() + KNOWN_S
    topics, groups = await asyncio.gather(survey.topics(), survey.groups())
    strays = await mirror.stray_groups.recent(topics, groups.rows, deadline_s - now_s())
    view = region_view(
        region,
        topics,
        [*groups.rows, *strays.rows],
        groups.unmatched,
        groups.doubt,
        left_out=mirror.status.left_out(),
    )
    removed = {
        name for name, departure in mirror.status.departures().items() if departure.is_removal
    }
    removed.difference_update(mirror.settings.flows)  # those are read without a link
    for group in view["groups"]:  # each origin counts as a standby
        group["origins"] = [origin for origin in group["origins"] if origin not in removed]
    return {
        **view,
        "group_doubts": strays.doubts,
        "home_regions": sorted(mirror.homes.regions("*")),
        "rights": mirror.standby_rights.rows(topics, groups.rows),
        "vanished_acls": mirror.acl_watch.rows(),
        "acl_doubts": mirror.acl_watch.doubts(),
        "drills": mirror.journal.drills(),
        "cutovers": mirror.journal.recent_cutovers(),
    }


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
        app.router.add_get("/mirror/topic", self._topic)
        app.router.add_get("/mirror/history", self._history)
        app.router.add_get("/mirror/consumer-lag", self._consumer_lag)

    async def _topic(self, request: web.Request) -> web.Response:
        if answer := await self._from_target(request):
            return answer
        row = await self._row(_key(request))
        ends = await asyncio.gather(
            self._describe(row["from"], row["topic"]), self._describe(row["to"], row["target"])
        )
        rules = self._survey.mirror.rules.of(row["from"]) if row["to"] == self._region else []
        own = next((rule for rule in rules if rule.topic == row["topic"]), None)
        rule = own or rule_for(rules, row["topic"])
        return web.json_response(topic_detail(row, *ends, rule))

    async def _history(self, request: web.Request) -> web.Response:
        key, span_s = _key(request), whole_number(request, "span_s", _SPAN_S, SPAN_S_MAX)
        until_s = whole_number(request, "until_s", wall_ms() // 1_000 + 1, 1 << 40)
        if answer := await self._from_target(request):
            return answer
        self._survey.sample()
        times_s = times(until_s, span_s)
        own = self._survey.history.columns(key, times_s)
        if request.query.get("scope") == "node":
            return web.json_response(own)
        query = urlencode({**request.query, "until_s": until_s, "scope": "node"})
        row, (others, _) = await asyncio.gather(
            self._row(key), self._forwarder.ask_mirrors(f"{request.path}?{query}", within_s=KNOWN_S)
        )
        columns = joined_columns([own, *others], len(row["partitions"]))
        return web.json_response({"at_s": times_s, **columns})

    async def _consumer_lag(self, request: web.Request) -> web.Response:
        name = request.query.get("group")
        if "scope" in request.query:
            return web.json_response(ConsumerLags(lags=await self._own_lags(name)))
        query: Json = {} if name is None else {"group": name}
        own, others = await asyncio.gather(
            self._own_lags(name), self._others.others(request.path, **query)
        )
        return web.json_response(
            ConsumerLags(lags=joined_lags([own, *(one["lags"] for one in others)]))
        )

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

    async def _from_target(self, request: web.Request) -> web.Response | None:
        """Return the answer of the target region, which knows more, if that is another one."""
        _, target, _ = _key(request)
        if target == self._region or "scope" in request.query:
            return None
        query = {
            n: request.query[n] for n in ("from", "to", "topic", "span_s") if n in request.query
        }
        answers = await self._others.others(request.path, (target,), **query)
        return web.json_response(answers[0]) if answers else None

    async def _row(self, key: Key) -> TopicRow:
        for row in await self._survey.topics():
            if (row["from"], row["to"], row["topic"]) == key:
                return row
        remedy = f"it is not mirrored from {key[0]} to {key[1]}: see `dwcp mirror status`"
        raise InvalidChangeError("topic", key[2], remedy)


def _key(request: web.Request) -> Key:
    for name in ("from", "to", "topic"):
        if not request.query.get(name):
            raise InvalidChangeError(name, "", "name from, to and topic in the query")
    return request.query["from"], request.query["to"], request.query["topic"]
