"""`dwcp mirror verify`: is a copy the same as its source?"""

import asyncio
from typing import Any
from urllib.parse import urlencode

import click

from dwcp.cli.client import access_options, region_url, region_url_option
from dwcp.cli.output import FAILED, console, emit_json, json_option
from dwcp.client.http import NodeAccess, get_json


@click.command(
    epilog="""\b
Example:
  dwcp mirror verify orders --from eu-west --to us-east

Exit code 1: they differ, or there are no records to compare."""
)
@click.argument("topic")
@click.option("--from", "source", required=True, help="Region that the topic is of.")
@click.option("--to", "target", required=True, help="Region that the copy is in.")
@region_url_option
@click.option("--source-url", help="A node of the region that the topic is of. Default: likewise.")
@access_options
@json_option
def verify(topic: str, source: str, target: str, access: NodeAccess, **options: Any) -> None:
    """Compare TOPIC with its copy: number and checksum of the records, range by range.

    * and ? stand for any characters. Only sums cross the WAN. What retention has deleted on either
    side is left out.
    """
    urls = (region_url(source, options["source_url"]), region_url(target, options["url"]))
    found = asyncio.run(_verify(topic, source, urls, access))
    is_compared = found["records"] or found["different"]
    if options["as_json"]:
        emit_json(found)
    else:
        for one in found["different"]:
            place = f"{one['topic']}/{one['partition']}, offsets {one['from_offset']:,}"
            counts = f"{one['source'][0]:,} records, {one['copy'][0]:,} in the copy"
            text = f"{place} to {one['to_offset']:,}: {counts}, and they differ"
            console.print(text)
        same = f"{found['records']:,} records are the same"
        text = same if is_compared else "no records to compare: see `dwcp mirror status`"
        gone = f"; {found['gone']} ranges skipped: deleted by retention" if found["gone"] else ""
        console.print(f"{topic}: {text}{gone}")
    if found["different"] or not is_compared:
        raise SystemExit(FAILED)


async def _verify(
    topic: str, source: str, urls: tuple[str, str], access: NodeAccess
) -> dict[str, Any]:
    """Compare all ranges; `urls` are those of the source and of the copy."""

    async def checksum(url: str, name: str, one: dict[str, Any], first: int, end: int) -> Any:
        query = {"topic": name, "partition": one["partition"]}
        query |= {"from_offset": first, "to_offset": end}
        if one["schema_ids"]:  # each region's registry has its own
            query["schema_ids"] = "without"
        return (await get_json(url, f"/mirror/checksum?{urlencode(query)}", access))["sum"]

    query = urlencode({"from": source, "topic": topic})
    ranges = (await get_json(urls[1], f"/mirror/ranges?{query}", access))["ranges"]
    found: dict[str, Any] = {"topic": topic, "records": 0, "gone": 0, "different": []}
    for one in ranges:
        offsets = (one["from_offset"], one["to_offset"])
        sums = await asyncio.gather(
            checksum(urls[0], one["topic"], one, *offsets),
            checksum(urls[1], one["target"], one, one["target_from"], one["target_to"]),
        )
        if None in sums:
            found["gone"] += 1
        elif sums[0] == sums[1]:
            found["records"] += sums[0][0]
        else:
            found["different"].append({**one, "source": sums[0], "copy": sums[1]})
    return found
