"""`dwcp mirror translate`: offsets of a topic as offsets of its mirror topic, and back."""

import asyncio
from collections.abc import Mapping
from typing import Any, Final
from urllib.parse import urlencode

import click
from rich.table import Table

from dwcp.cli.client import access_options, region_url, region_url_option
from dwcp.cli.output import FAILED, console, emit_json, json_option
from dwcp.client.http import get_json
from schemas.wording import duration
from streams.mirror.translation.partition_offsets import parse_offsets

ASKED_TOGETHER: Final = 32  # partitions; a node compares records for each

Report = dict[str, Any]


@click.command(
    epilog="""\b
Examples:
  dwcp mirror translate orders 0:1200 1:950 --from eu-west --to us-east
  dwcp mirror translate orders 0:1207,1:954 --from eu-west --to us-east --back

Exit code 1: an offset has no safe translation or, with --exact, no exact one."""
)
@click.argument("topic")
@click.argument("offsets", nargs=-1, required=True, metavar="PARTITION:OFFSET...")
@click.option("--from", "source", required=True, help="Source region.")
@click.option("--to", "target", required=True, help="Region of the mirror topic.")
@click.option("--back", is_flag=True, help="The offsets are the mirror topic's; find the source's.")
@click.option("--exact", is_flag=True, help="Also fail if records may be read twice.")
@region_url_option
@access_options
@json_option
def translate(**options: Any) -> None:
    """Translate offsets of TOPIC to those of its mirror topic, or back.

    For readers that keep their own offsets, such as Flink and Spark. TOPIC is the name at the
    source, and each OFFSET is the next one to read. Where the result is not exact, it lies
    earlier, so that no record is skipped.
    """
    report = asyncio.run(_ask(parse_offsets(",".join(options["offsets"])), options))
    if options["as_json"]:
        emit_json(report)
    else:
        _show(report)
    is_complete = all(row["translated"] is not None for row in report["partitions"])
    if not (report["exact"] if options["exact"] else is_complete):
        raise SystemExit(FAILED)


async def _ask(offsets: Mapping[int, int], options: Mapping[str, Any]) -> Report:
    url = region_url(options["target"], options["url"])
    pairs = [f"{partition}:{offset}" for partition, offset in sorted(offsets.items())]
    rows = []
    for first in range(0, len(pairs), ASKED_TOGETHER):
        query = {
            "from": options["source"],
            "to": options["target"],
            "topic": options["topic"],
            "offsets": ",".join(pairs[first : first + ASKED_TOGETHER]),
            "back": str(options["back"]).lower(),
        }
        report = await get_json(url, f"/mirror/translate?{urlencode(query)}", options["access"])
        rows += report["partitions"]
    return report | {"exact": all(row["exact"] for row in rows), "partitions": rows}


def _show(report: Report) -> None:
    sides = [f"{report['topic']} in {report['from']}", f"{report['target']} in {report['to']}"]
    table = Table(box=None)
    for heading in ("partition", *(sides[::-1] if report["back"] else sides)):
        table.add_column(heading, justify="right")
    table.add_column("result")
    for row in report["partitions"]:
        translated = "-" if row["translated"] is None else str(row["translated"])
        table.add_row(
            str(row["partition"]), str(row["offset"]), translated, row["reason"] or "exact"
        )
    console.print(table)
    if ages := [row["stored_age_s"] for row in report["partitions"] if "stored_age_s" in row]:
        console.print(
            f"{report['from']} does not answer: this rests on what {report['to']} stored "
            f"{duration(min(ages))} ago"
        )
