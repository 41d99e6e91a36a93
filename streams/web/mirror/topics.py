"""Handlers for the status, the rules and the offsets of mirrored topics."""

import asyncio
from collections.abc import Awaitable, Callable
from functools import partial
from typing import Any

from schemas.errors import InvalidChangeError
from streams.mirror.admin import rules
from streams.mirror.admin.ranges import own_ranges, region_ranges
from streams.mirror.admin.region import MirrorRegion
from streams.mirror.admin.status import mirror_rules, mirror_status
from streams.mirror.answers.offsets import NodeRanges, RangeChecksum, RangeDuplicates
from streams.mirror.answers.topics import MirrorRules, RuleChanged
from streams.mirror.inspection.inspector import LogRange
from streams.mirror.inspection.pairing import count_repeats
from streams.mirror.model.copy_status import joined_rows
from streams.mirror.model.topic_rows import Direction
from streams.mirror.translation.partition_offsets import (
    PARTITIONS_MAX,
    joined_translations,
    parse_offsets,
)
from streams.web.api import mirror as api
from streams.web.api.fields import Query
from streams.web.api.operation import AnyOperation
from streams.web.server.call import Call
from streams.web.server.forwarding import KNOWN_S, Forwarder

Handlers = dict[AnyOperation, Callable[[MirrorRegion, Call[Any, Any]], Awaitable[object]]]
KafkaLimits = Callable[[], dict[str, list[str]]]
"""Returns the guarantees that are weaker, for each cluster that has any."""


def handlers(forwarder: Forwarder, limits: KafkaLimits) -> Handlers:
    """Return the handler of each operation."""
    return {
        api.STATUS: partial(_status, forwarder, limits),
        api.RULES: _rules,
        api.ADD: _add,
        api.REMOVE: _remove,
        api.PAUSE: _pause,
        api.RESUME: _resume,
        api.SETTLED: _settled,
        api.RANGES: partial(_ranges, forwarder),
        api.CHECKSUM: _checksum,
        api.REPEATS: _repeats,
        api.TRANSLATE: partial(_translate, forwarder),
    }


async def _status(
    nodes: Forwarder, limits: KafkaLimits, region: MirrorRegion, call: Call[api.MirrorStatusQuery]
) -> object:
    if call.is_forwarded:
        rows = joined_rows([region.mirror.to_json()])
        return mirror_status(region.mirror, rows, (), limits())
    others, _ = await nodes.survey(api.STATUS, within_s=KNOWN_S)
    return mirror_status(region.mirror, region.joined_topics(others), others, limits())


async def _rules(region: MirrorRegion, _: Call) -> MirrorRules:
    return mirror_rules(region.mirror)


async def _add(region: MirrorRegion, call: Call[Query, api.NewRule]) -> RuleChanged:
    fields = {"from": call.body.source, "topic": call.body.topic, **(call.body.model_extra or {})}
    return await rules.add_rule(region, fields)


async def _remove(region: MirrorRegion, call: Call[Query, api.RuleRemoval]) -> RuleChanged:
    remove = rules.remove_override if call.body.override else rules.remove_rule
    return await remove(region, call.body.source, call.body.topic)


async def _pause(region: MirrorRegion, call: Call[Query, api.NamedRule]) -> RuleChanged:
    return await rules.pause(region, call.body.source, call.body.topic)


async def _resume(region: MirrorRegion, call: Call[Query, api.RuleResumption]) -> RuleChanged:
    return await rules.resume(region, call.body.source, call.body.topic, call.body.at)


async def _settled(region: MirrorRegion, call: Call[api.SourceQuery]) -> Direction:
    region.require_source(call.query.source, may_be_unlinked=True)
    await region.mirror.settler.settle(call.query.source)
    return {"from": call.query.source, "to": region.name}


async def _ranges(
    nodes: Forwarder, region: MirrorRegion, call: Call[api.RangesQuery]
) -> NodeRanges:
    query = call.query
    ours = await own_ranges(region.mirror, query.source, query.topic)
    if call.is_forwarded:
        return ours
    theirs = await nodes.survey(api.RANGES, {"from": query.source, "topic": query.topic})
    return await region_ranges(region.mirror, query.source, ours, theirs, query.unfinished)


async def _checksum(region: MirrorRegion, call: Call[api.ChecksumQuery]) -> RangeChecksum:
    query = call.query
    where = region.name if query.region is None else query.region
    region.require_region("region", where)
    range_ = LogRange(query.topic, query.partition, query.from_offset, query.to_offset)
    without_ids = query.schema_ids == "without"
    checksum = await region.mirror.inspector.checksum(where, range_, without_ids=without_ids)
    answer = RangeChecksum(sum=checksum.sum, region=where)
    if faults := await region.mirror.own_ids.faults_of_found(query.topic, checksum.value_ids):
        answer["known_differences"] = faults
    return answer


async def _repeats(region: MirrorRegion, call: Call[api.RepeatsQuery]) -> RangeDuplicates:
    query = call.query
    original = LogRange(query.topic, query.partition, query.from_offset, query.to_offset)
    copy = LogRange(query.target, query.partition, query.target_from, query.target_to)
    return {"repeats": await count_repeats(region.mirror.inspector, query.source, original, copy)}


async def _translate(
    nodes: Forwarder, region: MirrorRegion, call: Call[api.TranslationQuery]
) -> object:
    query = call.query
    if query.to is not None:
        region.require_own(query.to)
    offsets = parse_offsets(",".join(query.offsets))
    if len(offsets) > PARTITIONS_MAX:
        remedy = f"ask for at most {PARTITIONS_MAX} partitions at a time"
        raise InvalidChangeError("offsets", len(offsets), remedy)
    lookup = region.mirror.offset_lookup
    target = lookup.target_of(query.source, query.topic)

    async def own_rows() -> list[dict[str, Any]]:
        results = await lookup.translate(query.source, query.topic, offsets, back=query.back)
        return [result.to_json(number, offsets[number]) for number, result in results.items()]

    if call.is_forwarded:
        return {"partitions": await own_rows()}
    ours, (others, _) = await asyncio.gather(
        own_rows(), nodes.survey(api.TRANSLATE, call.url.query)
    )
    theirs = [row for other in others for row in other["partitions"]]
    rows = joined_translations(offsets, ours + theirs)
    return {
        "from": query.source,
        "to": region.name,
        "topic": query.topic,
        "target": target,
        "back": query.back,
        "exact": all(row["exact"] for row in rows),
        "partitions": rows,
    }
