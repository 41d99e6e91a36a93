"""`dwcp mirror cutover`: move topics, their groups and their ACLs to another region."""

import asyncio
import contextlib
import sys
from collections.abc import Callable, Iterator, Mapping
from functools import partial
from pathlib import Path
from typing import Any, Final, TypeVar

import click
from rich.progress import Progress

from dwcp.cli.client import access_options, named_url, region_url, region_url_option
from dwcp.cli.far_region import explains_far_region
from dwcp.cli.mirror.assurances import ask_stopped, stopped_option
from dwcp.cli.mirror.cutover_report import (
    outcome,
    show_list,
    show_plan,
    show_proof,
    show_step,
    unchanged,
)
from dwcp.cli.mirror.drill import direction_fields, hint_options
from dwcp.cli.output import FAILED, console, emit_json, json_option, progress_console
from dwcp.client.cutover import Cutover
from dwcp.client.http import get_json, post_json
from dwcp.client.stranded import Json, Post
from schemas.errors import ConfigError, NodeError
from streams.mirror.cutover.plan import CHOOSE, unfenced_problems
from streams.mirror.rights.comparison import acl_text
from streams.mirror.stranded.model import APPENDING, Choice

R = TypeVar("R")

_CHOICES: Final = click.Choice([choice.value for choice in APPENDING])


def _check_choices(
    context: click.Context, option: click.Parameter, values: tuple[str, ...]
) -> tuple[str, ...]:
    for value in values:
        _CHOICES.convert(value.rpartition("=")[2], option, context)
    return values


def failback_options(command: Callable[..., R]) -> Callable[..., R]:
    """Add the options that `dwcp failback` has too."""
    for option in (
        stopped_option,
        click.option(
            "--delete-missing-keys",
            is_flag=True,
            help="In a failback: write tombstones for the keys that the --from region lacks, if "
            "its own may have expired.",
        ),
        click.option(
            "--stranded",
            multiple=True,
            metavar="[TOPIC=]replay|merge|skip",
            callback=_check_choices,
            help="In a failback: append the stranded records in the --from region, only those "
            "whose keys were not written again, or none. May be repeated; * and ? are wildcards.",
        ),
        click.option(
            "--accept-warnings",
            is_flag=True,
            help="Go on although status warns that a copy may differ.",
        ),
        click.option(
            "--producer",
            "producers",
            multiple=True,
            metavar="PRINCIPAL",
            help="Whom to deny on a topic that everyone may write to; may be repeated.",
        ),
    ):
        command = option(command)
    return command


def cutover_fields(options: Mapping[str, Any]) -> Json:
    """Return what `failback_options` and `hint_options` say, as fields of a cutover."""
    return direction_fields(options) | {
        "producers": [*options["producers"]],
        "accept_warnings": options["accept_warnings"],
        "delete_missing_keys": options["delete_missing_keys"],
        "stranded_topics": [value for value in options["stranded"] if "=" in value],
    }


def ask_for_choice() -> Choice:
    """Ask the operator what becomes of the stranded records."""
    question = "Replay, merge or skip the stranded records?"
    return Choice(click.prompt(question, type=_CHOICES, err=True))


@click.command(
    epilog="""\b
Examples:
  dwcp mirror cutover orders --from eu-west --to us-east --dry-run
  dwcp mirror cutover 'orders*' --from eu-west --to us-east --yes
  dwcp mirror cutover orders --from eu-west --to us-east --producers-stopped
  dwcp mirror cutover 'orders*' --from eu-west --to us-east --abort
  dwcp mirror cutover '*' --from us-east --to eu-west --stranded replay
  dwcp mirror cutover '*' --from us-east --to eu-west --stranded replay --stranded 'clicks*=skip'

Exit code 1: it cannot begin, still waits, or found records that passed the fence. Repeat the
command to continue."""
)
@click.argument("topic")
@click.option("--from", "source", required=True, help="Source region.")
@click.option("--to", "target", required=True, help="Region of the mirror topic.")
@click.option(
    "--only", multiple=True, metavar="NAME", help="Narrow TOPIC to this topic; may be repeated."
)
@click.option("--dry-run", is_flag=True, help="Only show the plan.")
@click.option("--yes", is_flag=True, help="Do not ask in a terminal before beginning.")
@click.option(
    "--abort",
    is_flag=True,
    help="Restore the source's ACLs, even if the target is lost; until the promotion.",
)
@click.option(
    "--wait",
    "wait_s",
    type=click.FloatRange(min=0),
    default=300.0,
    show_default=True,
    help="Seconds to wait for transactions, consumers and the lag.",
)
@click.option("--no-reverse", is_flag=True, help="Do not mirror back to the old source.")
@failback_options
@click.option(
    "--stranded-file",
    type=click.Path(dir_okay=False, path_type=Path),
    help="Where to save them, as JSON lines. Default: stranded.jsonl, except in a dry run.",
)
@hint_options
@region_url_option
@click.option("--source-url", help="A node of the source region. Default: as for --url.")
@access_options
@json_option
@explains_far_region
def cutover(**options: Any) -> None:
    """Move the --same-name mirror of TOPIC into service, with its groups and ACLs.

    Denies the producers their writes at the source, waits for open transactions, for the consumers
    to stop and for lag 0, moves the groups, promotes, grants permissions, and reverses.

    After a forced promotion, the same command is the failback. It first mirrors back, and replays
    or skips the stranded records: those that never left the lost region. There, '*' also selects
    the topics that have always been mirrored from the --from region.
    """
    command, is_dry_run = _command(options), options["dry_run"]
    command.on_step = show_step
    command.on_progress = click.get_current_context().with_resource(_progress_bar())
    if options["abort"]:
        progress_console.print("Aborting. A target that hangs is given a minute to answer.")
        asyncio.run(command.abort(is_dry_run=is_dry_run))
        show_list("would remove" if is_dry_run else "removed", map(acl_text, command.report.lifted))
    else:
        may_ask = sys.stdin.isatty() and not (options["yes"] or is_dry_run)
        _prepare(command, options, may_ask=may_ask)
        if command.report.ok and not is_dry_run:
            if may_ask:
                click.confirm("Go ahead?", abort=True, err=True)
            try:
                asyncio.run(command.run(options["wait_s"]))
            except (NodeError, KeyboardInterrupt):
                progress_console.print(outcome(command.report))
                raise
    report = command.report
    show_proof(report.proof)
    show_list("warning:", report.warnings, "yellow")
    show_list("problem:", report.problems, "red")
    console.print(unchanged(report) if is_dry_run or report.step is None else outcome(report))
    if options["as_json"]:
        emit_json(command.result | {"dry_run": is_dry_run})
    if not report.ok:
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
    fields = cutover_fields(options) | {
        "topic": options["topic"],
        "only": [*options["only"]],
        "reverse": not options["no_reverse"],
    }
    return Cutover(
        _target(options, source_url),
        partial(post_json, source_url, access=access) if source_url else None,
        fields,
        options["stranded_file"] or (None if options["dry_run"] else Path("stranded.jsonl")),
        are_producers_stopped=options["producers_stopped"],
    )


def _target(options: Mapping[str, Any], source_url: str | None) -> Post:
    """A process that has died is no longer listed, which must not prevent an abort."""

    async def unknown(_path: str, _fields: Json) -> Json:
        raise NodeError(f"no node of {options['target']} is known")

    try:
        url = region_url(options["target"], options["url"])
    except ConfigError:
        if options["abort"] and source_url:
            return unknown
        raise
    if options["abort"] and url == source_url:
        return unknown
    return partial(post_json, url, access=options["access"])


def _prepare(command: Cutover, options: Mapping[str, Any], *, may_ask: bool) -> None:
    """Show the plan. If only the choice about stranded records is missing, ask for it."""
    defaults = [Choice(value) for value in options["stranded"] if "=" not in value]
    asyncio.run(command.prepare(defaults[-1] if defaults else None))
    if not options["dry_run"]:
        asyncio.run(command.await_transactions(options["wait_s"]))
    show_plan(command.report, is_reversing=not options["no_reverse"])
    if may_ask and command.report.problems == [CHOOSE]:
        asyncio.run(command.prepare(ask_for_choice()))
    elif options["dry_run"] and command.report.problems == [CHOOSE]:  # it is there to show both
        show_list("note:", [command.report.problems.pop()], "yellow")
        command.report.ok = True
    if options["dry_run"]:
        show_list("note:", unfenced_problems(command.report.unfenced), "yellow")
    else:
        command.settle_unfenced(ask_stopped if may_ask else None)


@contextlib.contextmanager
def _progress_bar() -> Iterator[Callable[[str, int, int], None]]:
    """Show it only during a job, so that it covers no question."""
    bar = Progress(console=progress_console, transient=True)
    task = bar.add_task("")

    def show(job: str, done: int, total: int) -> None:
        bar.update(task, description=job, completed=done, total=total)
        (bar.live.start if done < total and progress_console.is_terminal else bar.live.stop)()

    try:
        yield show
    finally:
        bar.live.stop()
