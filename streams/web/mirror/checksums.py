"""HTTP routes that let a copy be compared with its source.

============================  ==========================================================
route                         answer
============================  ==========================================================
GET  /mirror/ranges           ?from=REGION&topic=TOPIC, or a pattern: offsets of topics, and of
                              their copies here, between which the same records have to stand;
                              each partition's progress; and the source's ends, over the link;
                              &unfinished=TOPIC/0 goes on comparing a table after a failback
GET  /mirror/checksum         ?topic=TOPIC&partition=0&from_offset=0&to_offset=9: number and
                              checksum of the records of a topic here; null: some are gone;
                              with &schema_ids=without, ids of schemas do not count;
                              with &region=REGION, of that region's topic, over the link
GET  /mirror/repeats          ?from=REGION and the fields of a range with "may_repeat": how many
                              repeats the copy has there; null: it differs in something else
============================  ==========================================================
"""

from fnmatch import fnmatchcase
from typing import Any

from aiohttp import web

from schemas.errors import InvalidChangeError
from streams.links.io.queries import QueryError
from streams.mirror.inspection.inspector import LogRange
from streams.mirror.inspection.pairing import count_repeats
from streams.mirror.mirror import Mirror
from streams.web.answers.mirror_offsets import RangeChecksum, RangeDuplicates
from streams.web.mirror.failback_checks import add_failback_checks
from streams.web.server.forwarding import FORWARDED, Forwarder


def add_checksum_routes(app: web.Application, mirror: Mirror, forwarder: Forwarder) -> None:
    """Add the routes.

    Args:
        app: The node's web application.
        mirror: The node's mirror.
        forwarder: Asks the region's other nodes.
    """

    async def ranges(request: web.Request) -> web.Response:
        source, topic = _text(request, "from"), _text(request, "topic")
        plan: dict[str, Any] = await mirror.verification_plan(source, topic)
        plan["topics"] = [  # also those without a plan, which the source no longer lists
            {name: row[name] for name in ("topic", "state", "reason")}
            for row in mirror.to_json()
            if row["from"] == source and fnmatchcase(row["topic"], topic)
        ]
        if FORWARDED in request.headers:
            return web.json_response(plan)
        answers, plan["silent"] = await forwarder.ask_mirrors(str(request.rel_url))
        for answer in answers:
            plan["ranges"] += answer["ranges"]
            plan["partitions"] += answer.get("partitions", ())
            plan["topics"] += answer.get("topics", ())
        only = request.query.getall("unfinished", [])
        plan["ranges"] += await add_failback_checks(mirror, source, plan["partitions"], only)
        topics = sorted({partition["topic"] for partition in plan["partitions"]})
        try:
            plan["source"] = await mirror.inspector.partitions(source, topics)
        except QueryError as error:
            plan |= {"source": None, "source_error": str(error)}
        return web.json_response(plan)

    async def checksum(request: web.Request) -> web.Response:
        numbers = (_number(request, name) for name in ("partition", "from_offset", "to_offset"))
        range_ = LogRange(_text(request, "topic"), *numbers)
        region = request.query.get("region", mirror.inspector.region)
        if region not in mirror.regions:
            raise InvalidChangeError(
                "region", region, f"known: {', '.join(sorted(mirror.regions))}"
            )
        without_ids = request.query.get("schema_ids") == "without"
        result = await mirror.inspector.checksum(region, range_, without_ids=without_ids)
        return web.json_response(RangeChecksum(sum=result, region=region))

    async def repeats(request: web.Request) -> web.Response:
        def log_range(topic: str, *bounds: str) -> LogRange:
            numbers = (_number(request, name) for name in ("partition", *bounds))
            return LogRange(_text(request, topic), *numbers)

        source = log_range("topic", "from_offset", "to_offset")
        copy = log_range("target", "target_from", "target_to")
        count = await count_repeats(mirror.inspector, _text(request, "from"), source, copy)
        return web.json_response(RangeDuplicates(repeats=count))

    app.router.add_get("/mirror/repeats", repeats)
    app.router.add_get("/mirror/ranges", ranges)
    app.router.add_get("/mirror/checksum", checksum)


def _text(request: web.Request, name: str) -> str:
    if not (value := request.query.get(name, "")):
        raise InvalidChangeError(name, value, "name it in the query")
    return value


def _number(request: web.Request, name: str) -> int:
    value = _text(request, name)
    if not value.isdecimal():
        raise InvalidChangeError(name, value, "a number from 0 on is needed")
    return int(value)
