"""`dwcp table drop`: delete the rows of a removed table in all regions."""

import asyncio
from collections.abc import Mapping
from typing import Any

import click

from dwcp.cli import terminal
from dwcp.cli.client import asks_node
from dwcp.cli.output import FAILED, console, emit_json, progress_console
from dwcp.client.http import NodeAccess
from dwcp.client.shared_tables import change_table, until_dropped
from schemas.wording import counted


@click.command(
    epilog="""\b
Examples:
  dwcp table drop orders --dry-run
  dwcp table drop orders --region eu-west
  dwcp table drop orders --yes --json

Exit code 1: you declined, or the drop is not finished and has to be run again.
Exit code 2: --yes is needed, because there is no terminal to ask at.
Exit code 3: it is refused, and nothing has changed."""
)
@click.argument("topic")
@click.option("--dry-run", is_flag=True, help="Only check, and count the rows.")
@click.option("--yes", is_flag=True, help="Delete without asking; needed without a terminal.")
@asks_node
def drop(
    topic: str, url: str, access: NodeAccess, *, dry_run: bool, yes: bool, as_json: bool
) -> None:
    """Delete a table's rows and dead letters in all regions. This cannot be undone.

    Run it once, after `dwcp table remove` in each region. It is refused unless all regions answer,
    have removed the table, and have each other's changes. TOPIC itself is never changed.
    Consumers of dwcp.table.TOPIC get a tombstone for each row.

    If it is interrupted, run it again. The table cannot be added until it is finished.
    """
    if dry_run or not yes:
        body = {"topic": topic}
        plan = asyncio.run(change_table(url, "/tables/drop", body, access, is_dry_run=True))
        if dry_run and as_json:
            emit_json(plan)
        elif dry_run:
            console.print(f"a drop of {topic} would delete {_rows(plan, 'rows')}")
        if dry_run:
            return
        _confirm(plan)
    progress_console.print(f"asking all regions to drop {topic}")
    done = asyncio.run(until_dropped(url, topic, access, _show_progress))
    if as_json:
        emit_json(done)
    else:
        _show(done)
    if not done["is_dropped"]:
        raise SystemExit(FAILED)


def _confirm(plan: Mapping[str, Any]) -> None:
    effect = f"This deletes {_rows(plan, 'rows')}, and cannot be undone."
    if not terminal.is_at_terminal():
        raise click.UsageError(f"{effect} Give --yes to confirm.")
    terminal.confirm(f"{effect} Drop {plan['topic']}?", "Nothing was changed.")


def _show_progress(answer: Mapping[str, Any]) -> None:
    left = f" ({_rows(answer, 'rows_left')} left)" if answer["regions"] else ""
    progress_console.print(answer["waiting"] + left)


def _show(done: Mapping[str, Any]) -> None:
    topic = done["topic"]
    if not done["is_dropped"]:
        console.print(f"the drop of {topic} is not finished: {done['waiting']}", style="red")
        console.print(f"run `dwcp table drop {topic}` again; until then, it cannot be added")
        return
    console.print(f"{topic} is dropped, with {_rows(done, 'rows')}")
    if keeping := [one["region"] for one in done["regions"] if one["has_output"]]:
        console.print(
            f"{done['output']} stays in {', '.join(keeping)}, with a tombstone for each row: "
            "delete it if nobody reads it"
        )


def _rows(answer: Mapping[str, Any], name: str) -> str:
    return ", ".join(f"{counted(one[name], 'row')} in {one['region']}" for one in answer["regions"])
