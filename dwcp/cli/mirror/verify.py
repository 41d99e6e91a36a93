"""`dwcp mirror verify`: is a mirror topic the same as its source?"""

import asyncio
import time
from collections.abc import Iterator, Sequence
from operator import itemgetter
from typing import Any, Final
from urllib.parse import urlencode

import click
from rich.progress import track

from dwcp.cli.client import access_options, named_url, region_url, region_url_option
from dwcp.cli.far_region import explains_far_region
from dwcp.cli.output import FAILED, console, emit_json, json_option, progress_console
from dwcp.client.http import NodeAccess, get_json
from schemas.errors import ConfigError, NodeError
from streams.mirror.positions.overruns import is_service_log, may_be_purged

POLL_S: Final = 1.0
TABLES_AT_ONCE: Final = 20  # their names must fit into a URL
RUN_OFFSETS: Final = 10_000
_PARTITION: Final = itemgetter("topic", "partition")
_START: Final = itemgetter("topic", "partition", "from_offset", "target_from")
_END: Final = itemgetter("topic", "partition", "to_offset", "target_to")
_RANGE_FIELDS: Final = (
    "topic",
    "target",
    "partition",
    "from_offset",
    "to_offset",
    "target_from",
    "target_to",
)
_FAULTS: Final = ("different", "known_differences", "not_copied", "silent")
_STALLED: Final = ("stopped", "down", "waiting")

Json = dict[str, Any]


@click.command(
    epilog="""\b
Example:
  dwcp mirror verify orders --from eu-west --to us-east

Exit code 1: records differ or are not copied yet, the mirror is stalled, or there is nothing to
compare."""
)
@click.argument("topic")
@click.option("--from", "source", required=True, help="Source region.")
@click.option("--to", "target", required=True, help="Region of the mirror topic.")
@click.option(
    "--wait",
    "wait_s",
    type=click.FloatRange(min=0),
    default=10.0,
    show_default=True,
    help="Seconds that the mirror gets to copy what the source holds at the start.",
)
@region_url_option
@click.option("--source-url", help="A node of the source region. Default: ask over the link.")
@access_options
@json_option
@explains_far_region
def verify(topic: str, source: str, target: str, access: NodeAccess, **options: Any) -> None:
    """Compare TOPIC with its mirror topic by record count and checksum, range by range.

    * and ? are wildcards. Only checksums cross the WAN. Ranges that retention has deleted on either
    side are left out.
    """
    urls = (options["source_url"], region_url(target, options["url"]))

    async def run() -> Json:
        await _check_region("--url", urls[1], target, access)
        if urls[0]:
            await _check_region("--source-url", urls[0], source, access)
        return await _verify(topic, source, urls, access, options["wait_s"])

    result = asyncio.run(run())
    if options["as_json"]:
        emit_json(result)
    else:
        for line in _lines(result):
            console.print(line)
    if not result["ok"]:
        raise SystemExit(FAILED)


async def _verify(
    topic: str, source: str, urls: tuple[str | None, str], access: NodeAccess, wait_s: float = 0
) -> Json:
    """Compare all ranges; `urls` are those of the source, or None for the link, and the target."""
    source_url, url = urls
    path = "/mirror/ranges?" + urlencode({"from": source, "topic": topic})
    plan = await get_json(url, path, access)
    source_url = source_url or await _way_to_source(plan, source, url, access)
    ends, deadline_s = _source_ends(plan), time.monotonic() + wait_s
    while time.monotonic() < deadline_s and any(
        partition["state"] not in ("stopped", "paused") for partition in _not_copied(plan, ends)
    ):
        await asyncio.sleep(POLL_S)
        plan = await get_json(url, path, access)
        ends = _source_ends(plan) | ends
    await _finish_tables(plan, url, path, access)

    async def checksum(url: str, range_: Json, **query: object) -> Any:
        query["partition"] = range_["partition"]
        if range_["schema_ids"]:  # each region's registry has its own
            query["schema_ids"] = "without"
        return await get_json(url, f"/mirror/checksum?{urlencode(query)}", access)

    result: Json = {"topic": topic, "records": 0, "gone": 0, "different": []}
    id_faults: list[str] = []

    async def compare(ranges: list[Json]) -> None:
        """Compare consecutive ranges as one, and each on its own only if that fails."""
        range_ = ranges[0] | {name: ranges[-1][name] for name in ("to_offset", "target_to")}
        there = {name: range_[name] for name in ("topic", "from_offset", "to_offset")}
        here = {"from_offset": range_["target_from"], "to_offset": range_["target_to"]}
        original, copy = await asyncio.gather(
            checksum(source_url, range_, region=source, **there),
            checksum(url, range_, topic=range_["target"], **here),
        )
        sums = original["sum"], copy["sum"]
        id_faults.extend(copy.get("known_differences", ()))
        if None not in sums and sums[0] == sums[1]:
            result["records"] += sums[0][0]
        elif len(ranges) > 1:
            for single in ranges:
                await compare([single])
        elif None in sums:
            result["gone"] += 1
        else:
            result["different"].append({**range_, "source": sums[0], "copy": sums[1]})

    is_quiet = not progress_console.is_terminal
    runs = _runs(plan["ranges"])
    for run in track(runs, "comparing", console=progress_console, transient=True, disable=is_quiet):
        await compare(run)
    result |= await _without_repeats(result, plan, source, url, access)
    result |= {"not_copied": [*_not_copied(plan, ends)], "silent": plan["silent"]}
    result |= _before_the_ranges(plan["partitions"])
    result["known_differences"] = [*dict.fromkeys((*result["known_differences"], *id_faults))]
    return result | _verdict(result, plan, ends)


async def _finish_tables(plan: Json, url: str, path: str, access: NodeAccess) -> None:
    """Ask again about the partitions of a failback for which the node had too little time."""
    while unfinished := [row for row in plan["partitions"] if row.get("is_unfinished")]:
        unfinished.sort(key=lambda row: not row["known_differences"])  # as the node has begun
        rows = {_PARTITION(row): row for row in unfinished[:TABLES_AT_ONCE]}
        query = urlencode([("unfinished", "{}/{}".format(*tp)) for tp in rows])
        answer = await get_json(url, f"{path}&{query}", access)
        answered = {_PARTITION(row): row for row in answer["partitions"] if _PARTITION(row) in rows}
        for tp, row in rows.items():
            del row["is_unfinished"]
            row.update(answered.get(tp, {}))
        plan["ranges"] = [each for each in plan["ranges"] if _PARTITION(each) not in answered]
        plan["ranges"] += (each for each in answer["ranges"] if _PARTITION(each) in answered)
        plan["silent"] = sorted({*plan["silent"], *answer["silent"]})


def _verdict(result: Json, plan: Json, ends: dict[tuple[str, int], Json]) -> Json:
    has_faults = any(result[name] for name in _FAULTS)
    is_compared = bool(result["records"]) or _is_purged(plan, ends)
    partitions = plan["partitions"]
    failed_back = [row for row in partitions if row.get("has_failed_back")]
    if not failed_back:
        return {"ok": is_compared and not has_faults}
    # An outage may have had no records.
    is_compared |= len(failed_back) == len(partitions) and not result["gone"]
    keys = sum(row.get("table_keys") or 0 for row in failed_back)
    return {"ok": is_compared and not has_faults, "table_keys": keys}


async def _without_repeats(
    result: Json, plan: Json, source: str, url: str, access: NodeAccess
) -> Json:
    """Accept the ranges that differ only by repeats, if they were written at least once."""
    records, repeated, different = result["records"], 0, []
    for range_ in result["different"]:
        count = None
        # This compares record by record, which needs the link.
        if range_.get("may_repeat") and plan["source"] is not None:
            fields = {name: range_[name] for name in _RANGE_FIELDS} | {"from": source}
            count = (await get_json(url, f"/mirror/repeats?{urlencode(fields)}", access))["repeats"]
        if count:
            records, repeated = records + range_["source"][0], repeated + count
        else:
            different.append(range_)
    return {"records": records, "repeated": repeated, "different": different}


def _is_purged(plan: Json, ends: dict[tuple[str, int], Json]) -> bool:
    """Tell whether nothing can be compared only because these topics are purged or trimmed."""
    starts = {tp: end["start_offset"] for tp, end in ends.items()}
    return (
        any(starts.values())
        and all(may_be_purged(topic) for topic, _ in starts)
        and all(
            r["from_offset"] < starts.get((r["topic"], r["partition"]), 0) for r in plan["ranges"]
        )
    )


def _before_the_ranges(partitions: Sequence[Json]) -> Json:
    """Return what is known of the offsets before `--at`, a takeover or a reversal."""
    return {
        "known_differences": [t for row in partitions for t in row.get("known_differences", ())],
        "not_compared": [
            {name: row[name] for name in ("topic", "partition", "before")}
            | {"to_offset": row["begins_at"]}
            for row in partitions
            if row.get("begins_at")
        ],
    }


def _runs(ranges: list[Json]) -> list[list[Json]]:
    """Group small ranges that continue each other: a request costs more than their records."""
    runs: list[list[Json]] = []
    for range_ in ranges:
        if (
            runs
            and _START(range_) == _END(runs[-1][-1])
            and range_["to_offset"] - runs[-1][0]["from_offset"] <= RUN_OFFSETS
        ):
            runs[-1].append(range_)
        else:
            runs.append([range_])
    return runs


async def _way_to_source(plan: Json, source: str, target_url: str, access: NodeAccess) -> str:
    """Return the node to ask for the source's checksums: the target's, if it has a link."""
    if plan["source"] is not None:
        return target_url
    try:
        url = named_url(source)
    except ConfigError:
        why = plan["source_error"]
        raise NodeError(f"cannot ask {source}: {why}; name its node with --source-url") from None
    await _check_region("--source-url", url, source, access)
    return url


async def _check_region(option: str, url: str, region: str, access: NodeAccess) -> None:
    actual = (await get_json(url, "/status", access))["region"]
    if actual != region:
        raise ConfigError(option, url, f"this node is in {actual}: name a node of {region}")


def _source_ends(plan: Json) -> dict[tuple[str, int], Json]:
    """Return the bounds of each source partition; without a link, as the mirror's lag implies."""
    if plan["source"] is not None:
        return {(row["topic"], row["partition"]): row for row in plan["source"]}
    return {
        (row["topic"], row["partition"]): {
            "topic_id": row["topic_id"],
            "start_offset": 0,
            "high_watermark": row["copied_to"] + row["lag_records"],
        }
        for row in plan["partitions"]
        if None not in (row["copied_to"], row["lag_records"])
    }


def _not_copied(plan: Json, ends: dict[tuple[str, int], Json]) -> Iterator[Json]:
    """Yield each partition that is stalled or short of the source's end."""
    partitions = {(row["topic"], row["partition"]): row for row in plan["partitions"]}
    unreported = {"state": "starting", "reason": "no node mirrors it yet", "topic_id": None}
    for tp in sorted(partitions.keys() | ends.keys()):
        partition, offsets = partitions.get(tp, unreported), None
        if end := ends.get(tp):
            is_same_topic = partition["topic_id"] == end["topic_id"]
            reached = partition["copied_to"] if is_same_topic else end["start_offset"]
            offsets = max(0, end["high_watermark"] - reached)
        if offsets != 0 or partition["state"] in _STALLED:
            status = {name: partition[name] for name in ("state", "reason")}
            yield {"topic": tp[0], "partition": tp[1], "offsets": offsets, **status}
    listed = {topic for topic, _ in partitions}
    for topic, row in {row["topic"]: row for row in plan["topics"]}.items():
        if topic not in listed and row["state"] in _STALLED:
            yield {"partition": None, "offsets": None, **row}


def _lines(result: Json) -> Iterator[str]:
    for range_ in result["different"]:
        place = f"{range_['topic']}/{range_['partition']}, offsets {range_['from_offset']:,}"
        counts = f"{range_['source'][0]:,} records, {range_['copy'][0]:,} in the copy"
        yield f"{place} to {range_['to_offset']:,}: {counts}, and they differ"
    yield from result["known_differences"]
    for row in result["not_compared"]:
        place = f"{row['topic']}/{row['partition']}: offsets before {row['to_offset']:,}"
        yield f"{place} were not compared ({row['before']})"
    for row in result["not_copied"]:
        count = "an unknown number of" if row["offsets"] is None else f"{row['offsets']:,}"
        status = ": ".join(filter(None, (row["state"], row["reason"])))
        name = row["topic"] if row["partition"] is None else f"{row['topic']}/{row['partition']}"
        yield f"{name}: {count} offsets are not copied yet ({status})"
    for node in result["silent"]:
        yield f"node {node} did not answer: its partitions were not compared"
    yield f"{result['topic']}: {_summary(result)}"


def _summary(result: Json) -> str:
    text = f"{result['records']:,} records are the same"
    if result.get("table_keys"):
        text = f"{result['table_keys']:,} keys of compacted topics and {text}"
    if result["different"] or result["known_differences"]:
        text += ", but others differ" if result["different"] else ", but the warnings above remain"
    elif result["ok"] and "table_keys" in result:
        text += ", after the failback"
    elif result["ok"] and not result["records"] and is_service_log(result["topic"]):
        text = "no records to compare: the log was trimmed"
    elif result["ok"] and not result["records"]:
        text = "no records to compare: Kafka Streams has purged them"
    elif not result["records"]:
        text = "no records to compare: see `dwcp mirror status`"
    elif result["not_copied"]:
        text += ", but the copy is incomplete"
    if result.get("repeated"):
        text += (
            f"; the copy also has {result['repeated']:,} duplicates, as it is written at least once"
        )
    if result["gone"]:
        text += f"; {result['gone']} ranges skipped: deleted by retention"
    return text
