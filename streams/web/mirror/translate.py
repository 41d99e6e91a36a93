"""The HTTP route that translates offsets.

============================  ==========================================================
route                         answer
============================  ==========================================================
GET  /mirror/translate        ?from=REGION&topic=TOPIC&offsets=0:1200,1:950: where a reader of
                              the source topic continues in its mirror topic here; with
                              &back=true, where a reader of the mirror topic continues there
============================  ==========================================================
"""

import asyncio
from typing import cast

from aiohttp import web

from schemas.errors import InvalidChangeError
from streams.mirror.mirror import Mirror
from streams.mirror.translation.partition_offsets import (
    PARTITIONS_MAX,
    TranslatedOffset,
    parse_offsets,
)
from streams.web.answers.mirror_offsets import TranslatedOffsets, TranslatedPartition
from streams.web.server.forwarding import FORWARDED, Forwarder

_UNANSWERED = TranslatedOffset(None, reason="the node that mirrors it does not answer: try again")


def add_translate_route(app: web.Application, mirror: Mirror, forwarder: Forwarder) -> None:
    """Add the route; each node of the region answers for its own partitions."""
    region, lookup = mirror.inspector.region, mirror.offset_lookup

    async def translate(request: web.Request) -> web.Response:
        source, topic, offsets, back = _read_query(request, region)
        target = lookup.target_of(source, topic)
        ours = lookup.translate(source, topic, offsets, back=back)
        if FORWARDED in request.headers:
            rows = [result.to_json(n, offsets[n]) for n, result in (await ours).items()]
            return web.json_response({"partitions": rows})
        results, (answers, _) = await asyncio.gather(
            ours, forwarder.ask_mirrors(str(request.rel_url))
        )
        theirs = {row["partition"]: row for answer in answers for row in answer["partitions"]}
        rows = [
            theirs.get(number) or results.get(number, _UNANSWERED).to_json(number, offset)
            for number, offset in sorted(offsets.items())
        ]
        is_exact = all(row["exact"] for row in rows)
        answer: TranslatedOffsets = {
            "from": source,
            "to": region,
            "topic": topic,
            "target": target,
            "back": back,
            "exact": is_exact,
            "partitions": cast("list[TranslatedPartition]", rows),
        }
        return web.json_response(answer)

    app.router.add_get("/mirror/translate", translate)


def _read_query(request: web.Request, region: str) -> tuple[str, str, dict[int, int], bool]:
    query = request.query
    for name in ("from", "topic", "offsets"):
        if not query.get(name):
            raise InvalidChangeError(name, query.get(name), "name it in the query")
    if query.get("to", region) != region:
        remedy = f"this node is in {region}: ask one of that region (--url)"
        raise InvalidChangeError("to", query["to"], remedy)
    if query.get("back", "false") not in ("true", "false"):
        raise InvalidChangeError("back", query["back"], "give true or false")
    offsets = parse_offsets(",".join(query.getall("offsets")))
    if len(offsets) > PARTITIONS_MAX:
        remedy = f"ask for at most {PARTITIONS_MAX} partitions at a time"
        raise InvalidChangeError("offsets", len(offsets), remedy)
    return query["from"], query["topic"], offsets, query.get("back") == "true"
