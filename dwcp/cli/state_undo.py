"""`dwcp state undo`: take the entities with a prefix back to a past time."""

import asyncio
from collections.abc import Mapping
from typing import Any, Final

import click
from click.core import ParameterSource
from rich.progress import Progress

from dwcp.cli import terminal
from dwcp.cli.client import access_options, region_options
from dwcp.cli.literal import shell_command, visible
from dwcp.cli.output import FAILED, console, emit_json, json_option, progress_console
from dwcp.client.http import NodeAccess, connected
from dwcp.client.shared import Request
from dwcp.client.undo import UndoSummary, ask_undo
from schemas.errors import InvalidChangeError
from schemas.past_times import past_time_ms, time_text
from schemas.wording import counted

_VERBS: Final = {
    "change": ("change", "changed"),
    "bring_back": ("bring back", "brought back"),
    "delete": ("delete", "deleted"),
}
_LEFT_SHOWN_MAX: Final = 20


@click.command(
    epilog="""\b
Examples:
  dwcp state undo --prefix stock/ --to '10m ago' --dry-run
  dwcp state undo --prefix stock/ --to 2027-01-02T15:04:05Z --region eu-west
  dwcp state undo --prefix stock/ --to '2027-01-02 16:04+01:00' --yes --json

Exit code 1: you declined, or something that is named was left and may still be wrong.
Exit code 2: --yes is needed, because there is no terminal to ask at.
Exit code 3: it is refused, or was interrupted and has to be run again."""
)
@click.option(
    "--prefix", required=True, help="Of the entities' ids; for a table, its topic and a slash."
)
@click.option(
    "--to", required=True, metavar="TIME", help="Such as '10m ago' or 2027-01-02T15:04:05Z."
)
@click.option("--dry-run", is_flag=True, help="Only show what it would do.")
@click.option("--yes", is_flag=True, help="Write without asking; needed without a terminal.")
@access_options
@json_option
@region_options
def undo(  # noqa: PLR0913 - its options
    prefix: str, to: str, url: str, access: NodeAccess, *, dry_run: bool, yes: bool, as_json: bool
) -> None:
    """Take the entities with a prefix back to a past time, in all regions.

    Stop the bad writers first. It shows its plan, and asks. All writes between TIME and the plan
    are undone, good ones too. Writes after the plan stay.

    If it is interrupted, run the same command again: it continues with the same times.
    """
    past_time_ms("--to", to, 0)
    if yes and not prefix:  # as from a script's unset variable
        raise click.UsageError("An empty --prefix undoes all entities: confirm that at a terminal.")
    request = {"prefix": prefix, "to": to}
    summary = _ask(url, request, access, is_dry_run=True)
    is_empty = not (summary.counts or summary.times["is_resumed"])
    if is_empty and not asyncio.run(_exist(url, prefix, access)):
        raise InvalidChangeError("--prefix", prefix, "no entity's id begins with it")
    if not (dry_run and as_json):
        _show(summary, prefix, is_on_stderr=as_json)
    if not dry_run and (summary.write_count or summary.times["is_resumed"]):
        if not yes:
            _confirm(summary)
        is_resumed = summary.times["is_resumed"]
        request["planned"] = summary.times["planned"]
        summary = _ask(url, request, access, is_dry_run=False)
        summary.times["is_resumed"] = is_resumed
        if not as_json:
            _show(summary, prefix)
    if as_json:
        emit_json({"prefix": prefix, **summary.to_json(), "is_dry_run": dry_run})
    if summary.needs_attention and not dry_run:
        raise SystemExit(FAILED)


def _ask(url: str, request: dict[str, Any], access: NodeAccess, *, is_dry_run: bool) -> UndoSummary:
    is_hidden = not progress_console.is_terminal
    with Progress(console=progress_console, transient=True, disable=is_hidden) as bar:
        task = bar.add_task("planning" if is_dry_run else "undoing", total=None)

        def show_progress(done: int, total: int) -> None:
            bar.update(task, completed=done, total=total)

        return asyncio.run(ask_undo(url, request, access, show_progress, is_dry_run=is_dry_run))


async def _exist(url: str, prefix: str, access: NodeAccess) -> bool:
    """Tell whether any entity has a prefix."""
    request = Request("/state", params={"prefix": prefix, "limit": 1})
    async with connected(url, request.path, access) as node:
        return bool(await node.page(request))


def _confirm(plan: UndoSummary) -> None:
    effect = f"This writes {counted(plan.write_count, 'entity')} in all regions."
    if not terminal.is_at_terminal():
        raise click.UsageError(f"{effect} Give --yes to confirm.")
    terminal.confirm(f"{effect} Undo?", "Nothing was changed.")


def _show(summary: UndoSummary, prefix: str, *, is_on_stderr: bool = False) -> None:
    lines = _plan_lines(summary, prefix) if summary.is_dry_run else _result_lines(summary, prefix)
    for line in lines:
        (progress_console if is_on_stderr else console).print(line, markup=False, soft_wrap=True)


def _plan_lines(plan: UndoSummary, prefix: str) -> list[str]:
    lines = []
    if plan.times["is_resumed"]:
        lines.append(f"continuing the interrupted undo that was planned at {plan.times['planned']}")
    entities = visible(prefix) or "all entities"
    if not plan.write_count:
        return [*lines, f"nothing to undo in {entities} since {plan.times['to']}", *_left(plan)]
    lines.append(f"an undo of {entities} to {plan.times['to']} would")
    for action, (verb, _) in _VERBS.items():
        examples = ", ".join(map(visible, plan.examples[action]))
        such_as = f", such as {examples}" if examples else ""
        lines.append(f"  {verb} {plan.counts[action]:,}{such_as}")
    return lines + _left(plan)


def _result_lines(done: UndoSummary, prefix: str) -> list[str]:
    counts = ", ".join(f"{done.counts[action]:,} {verb}" for action, (_, verb) in _VERBS.items())
    before = time_text(past_time_ms("planned", done.times["planned"], 0) - 1)
    back = shell_command("dwcp", "state", "undo", "--prefix", prefix, "--to", before, *_place())
    return [f"undone: {counts}", *_left(done), f"to take this back: {back}"]


def _place() -> list[str]:
    """Return the option by which this command has named its region, if any."""
    context = click.get_current_context()
    for name, option in (("node_region", "--region"), ("url", "--url")):
        if context.get_parameter_source(name) is ParameterSource.COMMANDLINE:
            return [option, context.params[name]]
    return []


def _left(summary: UndoSummary) -> list[str]:
    lines = [_left_line(entity) for entity in summary.left[:_LEFT_SHOWN_MAX]]
    if (more_count := summary.left_count - len(lines)) > 0:
        lines.append(f"  and {more_count:,} more are left, wholly or in part; --json names them")
    return lines


def _left_line(entity: Mapping[str, Any]) -> str:
    how = "left" if entity["action"] == "leave" else "left in part"
    return f"  {how}: {visible(entity['entity'])}: {visible(entity['left'])}"
