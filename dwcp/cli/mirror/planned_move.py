"""`dwcp mirror cutover`: move topics, their groups and their ACLs to another region."""

import asyncio
import contextlib
import sys
from collections.abc import Iterable, Mapping, Sequence
from functools import partial
from typing import Any, Final

import click

from dwcp.cli.client import access_options, named_url, region_url, region_url_option
from dwcp.cli.literal import styled, visible
from dwcp.cli.mirror.drill import direction_fields, hint_options
from dwcp.cli.output import FAILED, console, emit_json, json_option, progress_console
from dwcp.client.cutover import Cutover
from dwcp.client.http import get_json, post_json
from schemas.errors import ConfigError, NodeError
from streams.mirror.cutover.journal import Step
from streams.mirror.rights.comparison import acl_text

SHOWN: Final = 20  # lines of one kind

Json = dict[str, Any]


@click.command(
    epilog="""\b
Examples:
  dwcp mirror cutover orders --from eu-west --to us-east --dry-run
  dwcp mirror cutover 'orders*' --from eu-west --to us-east --yes
  dwcp mirror cutover 'orders*' --from eu-west --to us-east --abort

Exit code 1: it cannot begin, still waits, or found records that passed the fence. Repeat the
command to continue."""
)
@click.argument("topic")
@click.option("--from", "source", required=True, help="Source region.")
@click.option("--to", "target", required=True, help="Region of the mirror topic.")
@click.option("--dry-run", is_flag=True, help="Only show the plan.")
@click.option("--yes", is_flag=True, help="Do not ask in a terminal before beginning.")
@click.option("--abort", is_flag=True, help="Restore the source's ACLs; until the promotion.")
@click.option(
    "--wait",
    "wait_s",
    type=click.FloatRange(min=0),
    default=300.0,
    show_default=True,
    help="Seconds to wait for transactions, consumers and the lag.",
)
@click.option(
    "--producer",
    "producers",
    multiple=True,
    metavar="PRINCIPAL",
    help="Whom to deny on a topic that everyone may write to; may be repeated.",
)
@click.option("--no-reverse", is_flag=True, help="Do not mirror back to the old source.")
@click.option(
    "--accept-warnings", is_flag=True, help="Go on although status warns that a copy may differ."
)
@hint_options
@region_url_option
@click.option("--source-url", help="A node of the source region. Default: as for --url.")
@access_options
@json_option
def cutover(**options: Any) -> None:
    """Move the --same-name mirror of TOPIC into service, with its groups and ACLs.

    Denies the producers their writes at the source, waits for open transactions, for the consumers
    to stop and for lag 0, moves the groups, promotes, grants the source's rights, and reverses.
    """
    command, is_dry_run = _command(options), options["dry_run"]
    command.on_step = _show_step
    if options["abort"]:
        asyncio.run(command.abort(is_dry_run=is_dry_run))
        _list("would remove" if is_dry_run else "removed", map(acl_text, command.result["lifted"]))
    else:
        asyncio.run(command.prepare())
        _show_plan(command.result, is_reversing=not options["no_reverse"])
        if command.result["ok"] and not is_dry_run:
            if sys.stdin.isatty() and not options["yes"]:
                click.confirm("Go ahead?", abort=True, err=True)
            try:
                asyncio.run(command.run(options["wait_s"]))
            except (NodeError, KeyboardInterrupt):
                progress_console.print(_unfinished(command.result))
                raise
    result = command.result | {"dry_run": is_dry_run}
    _list("warning:", result["warnings"], "yellow")
    _list("problem:", result["problems"], "red")
    console.print(_outcome(result))
    if options["as_json"]:
        emit_json(result)
    if not result["ok"]:
        raise SystemExit(FAILED)


def _command(options: Mapping[str, Any]) -> Cutover:
    source, access, source_url = options["source"], options["access"], options["source_url"]
    if source_url:
        region = asyncio.run(get_json(source_url, "/status", access))["region"]
        if region != source:
            raise ConfigError(
                "--source-url", source_url, f"it is in {region}: name a node of {source}"
            )
    with contextlib.suppress(ConfigError):  # a source that is read directly needs no node
        source_url = source_url or named_url(source)
    fields = direction_fields(options) | {
        "topic": options["topic"],
        "producers": [*options["producers"]],
        "reverse": not options["no_reverse"],
    }
    if options["accept_warnings"]:  # nodes of 0.3.0 refuse the field
        fields["accept_warnings"] = True
    return Cutover(
        partial(post_json, region_url(options["target"], options["url"]), access=access),
        partial(post_json, source_url, access=access) if source_url else None,
        fields,
    )


def _show_plan(plan: Json, *, is_reversing: bool) -> None:
    source, target = plan["from"], plan["to"]
    console.print(f"Cutover from {source} to {target}", style="bold")
    if plan["step"]:
        console.print(f"An earlier command has reached the step `{plan['step']}`.")
    steps: list[tuple[Step, str, Iterable[str]]] = [
        (
            Step.FENCE,
            f"ACLs to add in {source}: {len(plan['fence']):,}",
            map(acl_text, plan["fence"]),
        ),
        (Step.TRANSACTIONS, "wait until none is open", ()),
        (Step.CONSUMERS, "wait until you have stopped them", ()),
        (Step.DRAIN, "wait until the lag is 0 and the source does not grow", ()),
        (Step.GROUPS, f"to move: {len(plan['groups']):,}", plan["groups"]),
        (Step.PROMOTE, "from here on, --abort is refused", plan["topics"]),
        (
            Step.GRANT,
            f"ACLs to add in {target}: {len(plan['grants']):,}",
            map(acl_text, plan["grants"]),
        ),
        (Step.REVERSE, f"mirror from {target} to {source}" if is_reversing else "left out", ()),
    ]
    for number, (step, text, details) in enumerate(steps, 1):
        console.print(f"{number}. {step:<13}{text}")
        _list(" " * 17, details)
    _list("note:", plan["notes"], "yellow")


def _show_step(step: Step, waiting: Sequence[str]) -> None:
    for text in waiting[:SHOWN] or [""]:
        progress_console.print(visible(f"{step}: {text}" if text else f"step: {step}"))


def _list(label: str, texts: Iterable[str], style: str = "") -> None:
    lines = [*texts]
    if len(lines) > SHOWN:
        lines[SHOWN:] = [f"and {len(lines) - SHOWN:,} more: --json lists all"]
    for line in lines:
        console.print(styled(label, style), visible(line))


def _outcome(result: Json) -> str:
    if result["dry_run"] or result["step"] is None:
        return "Nothing was changed."
    if result["step"] == Step.DONE:
        return f"Cut over: the clients can start in {result['to']}."
    return _unfinished(result)


def _unfinished(result: Json) -> str:
    if result["step"] == Step.ABORTED:
        return f"Aborted: restart the clients in {result['from']}."
    text = f"Stopped at the step `{result['step']}`: repeat the command to continue"
    if result["step"] == Step.REVERSE:
        return f"{text}. The clients can start in {result['to']}."
    return (
        f"{text}." if result["promoted"] else f"{text}, or add --abort. Any fence stays till then."
    )
