"""`dwcp failback`: bring home what `dwcp failover` has taken over."""

import asyncio
from collections.abc import Mapping
from functools import partial
from pathlib import Path
from typing import Any

import click

from dwcp.cli.client import (
    access_options,
    named_url,
    region_of_alias,
    region_url,
    region_url_option,
)
from dwcp.cli.far_region import explains_far_region
from dwcp.cli.mirror.assurances import ask_stopped
from dwcp.cli.mirror.drill import hint_options
from dwcp.cli.mirror.planned_move import ask_for_choice, cutover_fields, failback_options
from dwcp.cli.output import json_option
from dwcp.cli.recovery import (
    carry_out,
    keep_option,
    key_choices,
    may_ask,
    region_node,
    typed_line,
    yes_option,
)
from dwcp.cli.recovery_report import Screen
from dwcp.client.recovery.failback import (
    FailbackOptions,
    RegionFailback,
    plan_failback,
    read_failover,
)
from dwcp.client.recovery.holdings import Holdings
from dwcp.client.recovery.report import PartReport
from dwcp.client.recovery.topics_failback import CutoverOptions, TopicsFailback
from schemas.errors import ConfigError
from streams.mirror.stranded.model import Choice


@click.command(
    epilog="""\b
Examples:
  dwcp failback --from us-east --to eu-west --dry-run
  dwcp failback --from us-east --to eu-west --stranded replay
  dwcp failback --from us-east --to eu-west --stranded replay --producers-stopped
  dwcp failback --from us-east --to eu-west --stranded skip --keep jobs/next=us-east

\b
Exit codes:
  0  all that the failover took is home
  1  it is refused or unfinished, or something is missing: the last lines say what to do
  3  a region does not answer, no failover is recorded, or a file cannot be written"""
)
@click.option("--from", "source", required=True, help="The region that has taken over.")
@click.option("--to", "target", required=True, help="The region that was lost, and is back.")
@click.option("--dry-run", is_flag=True, help="Only show the plan, and what is stranded.")
@failback_options
@click.option(
    "--stranded-dir",
    type=click.Path(file_okay=False, exists=True, path_type=Path),
    help="Where to save stranded records, keys and entries. Default: here, except in a dry run.",
)
@keep_option
@click.option(
    "--bring",
    multiple=True,
    metavar="KEY",
    help="Also move these keys home; * and ? are wildcards. New keys come anyway if only the lost "
    "region had their key-space.",
)
@click.option(
    "--wait",
    "wait_s",
    type=click.FloatRange(min=0),
    default=300.0,
    show_default=True,
    help="Seconds for which each part waits for consumers and the lag.",
)
@yes_option
@hint_options
@region_url_option
@click.option("--source-url", help="A node of the --from region. Default: the saved one.")
@access_options
@json_option
@explains_far_region
def failback(**options: Any) -> None:
    """Bring home the topics, consumer groups, keys and service logs that a failover took.

    It first saves what is stranded: the writes that never left the lost region. If the plan refuses
    any part, nothing is changed. Topics then move with a cutover, which fences their producers and
    waits for their consumers to stop. Keys and logs follow them. It is safe to repeat.

    Stop the services that use the keys and logs before, and start them at home afterwards.

    The saved files are JSON lines, and none is overwritten. A record has its topic, partition,
    offset, timestamp, key, value and headers. Bytes that are not UTF-8 appear as {"base64": "..."}.
    The value of a tombstone or a deleted key is null.
    """
    options |= {name: region_of_alias(options[name]) for name in ("source", "target")}
    screen = Screen()
    carry_out(asyncio.run(_plan(options, screen, typed_line())), options, screen, "Failback")


async def _plan(options: Mapping[str, Any], screen: Screen, command_line: str) -> RegionFailback:
    source, target, access = options["source"], options["target"], options["access"]
    folder = options["stranded_dir"] or (None if options["dry_run"] else Path())
    others = FailbackOptions(
        key_choices(options), options["bring"], folder, options["wait_s"], command_line
    )
    home = region_node(target, region_url(target, options["url"]), access)
    record = await read_failover(region_node(source, _source_url(options), access), home)
    defaults = [Choice(value) for value in options["stranded"] if "=" not in value]
    cutover = CutoverOptions(
        cutover_fields(options),
        defaults[-1] if defaults else None,
        others.file("stranded.jsonl"),
        options["wait_s"],
        options["dry_run"],
        options["producers_stopped"],
    )
    holdings = await Holdings.read(record, home)
    topics = TopicsFailback(record, home, holdings, cutover)
    topics.on_step = screen.show_step
    if may_ask(options):
        topics.choose = partial(_choose, screen)
        topics.ask_stopped = ask_stopped
    return await plan_failback(record, home, holdings, topics, others)


def _source_url(options: Mapping[str, Any]) -> str:
    try:
        return options["source_url"] or named_url(options["source"])
    except ConfigError as error:
        remedy = f"name a node of {options['source']}, which has the failover's record"
        raise ConfigError("--source-url", None, remedy) from error


def _choose(screen: Screen, report: PartReport) -> Choice:
    assert report.cutover is not None, "only its plan finds stranded records"
    screen.show_stranded(report.cutover)
    return ask_for_choice()
