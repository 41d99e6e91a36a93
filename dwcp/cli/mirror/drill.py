"""`dwcp mirror drill`: rehearse the loss of a region."""

import asyncio
from collections.abc import Callable, Mapping
from pathlib import Path
from typing import Any, TypeVar

import click
from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

from connectors.private_files import private
from dwcp.cli.client import access_options, region_url, region_url_option
from dwcp.cli.mirror.drill_report import html_report, show_report
from dwcp.cli.output import FAILED, emit_json, json_option, progress_console
from dwcp.client.http import get_lines
from schemas.errors import ConfigError, NodeError
from streams.mirror.model.readiness_rows import DrillReport

R = TypeVar("R")


def hint_options(command: Callable[..., R]) -> Callable[..., R]:
    """Add the options for what Kafka does not say about its ACLs."""
    for flag, metavar, text in (
        ("--closed", "REGION", "The opposite of --open."),
        (
            "--open",
            "REGION",
            "Its brokers have allow.everyone.if.no.acl.found=true. Needed only if DWCP asks.",
        ),
        (
            "--ignore",
            "PRINCIPAL",
            "Not an application, such as User:admin; may be repeated. '*' leaves ACLs alone.",
        ),
    ):
        command = click.option(flag, multiple=True, metavar=metavar, help=text)(command)
    return command


def direction_fields(options: Mapping[str, Any]) -> dict[str, Any]:
    """Return a request's two regions, and the values of `hint_options`."""
    hints = {name: [*options[name]] for name in ("ignore", "open", "closed")}
    return {"from": options["source"], "to": options["target"], **hints}


@click.command(
    epilog="""\b
Examples:
  dwcp mirror drill --from eu-west --to us-east
  dwcp mirror drill --from eu-west --to us-east --html drill.html
  dwcp mirror drill --from eu-west --to us-east --ignore User:admin --grant

Exit code 1: a topic is not up, a group would skip records, a permission is missing, or something is
unknown."""
)
@click.option("--from", "source", required=True, help="Region whose loss is rehearsed.")
@click.option("--to", "target", required=True, help="Standby region.")
@click.option(
    "--html",
    type=click.Path(path_type=Path, dir_okay=False, writable=True),
    help="Also write the report to this file, as one page.",
)
@click.option("--grant", is_flag=True, help="Add the missing ACLs at the standby.")
@hint_options
@region_url_option
@access_options
@json_option
def drill(html: Path | None, *, as_json: bool, **options: Any) -> None:
    """Rehearse a forced failover, without touching any group or topic.

    Counts the records that would be lost, duplicated and skipped, and checks that the applications
    have their ACLs at the standby.
    """
    if html and not html.parent.is_dir():
        raise ConfigError("--html", str(html), "create its folder first")
    report = asyncio.run(_ask(options))
    if html:
        with open(html, "w", encoding="utf-8", opener=private) as file:
            file.write(html_report(report))
    (emit_json if as_json else show_report)(report)
    if not report["ok"]:
        raise SystemExit(FAILED)


async def _ask(options: Mapping[str, Any]) -> DrillReport:
    url = region_url(options["target"], options["url"])
    report: DrillReport | None = None
    fields = direction_fields(options) | {"grant": options["grant"]}
    columns = (TextColumn("partitions"), BarColumn(), MofNCompleteColumn(), TimeElapsedColumn())
    progress_console.print("watching producers and consumers, then comparing records")
    is_hidden = not progress_console.is_terminal
    with Progress(*columns, console=progress_console, transient=True, disable=is_hidden) as bar:
        task = bar.add_task("", total=None)
        async for line in get_lines(url, "/mirror/drill", {}, options["access"], fields):
            report = line.get("report")
            bar.update(task, completed=line.get("done"), total=line.get("planned") or None)
    if report is None:
        raise NodeError(f"{url}: the node stopped during the drill: repeat it")
    return report
