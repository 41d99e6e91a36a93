"""`dwcp moves`: the moves of a whole region. Any word after `dwcp move` is a path."""

import asyncio
from collections.abc import Sequence
from typing import Any, Final

import click
from rich.filesize import decimal
from rich.table import Table

from dwcp.cli import terminal
from dwcp.cli.client import asks_node
from dwcp.cli.literal import styled, visible
from dwcp.cli.output import FAILED, check_option, console, emit_json, report_silent
from dwcp.client.http import NodeAccess, get_json, post_json
from schemas.errors import NodeError
from schemas.wording import duration
from streams.move import status
from streams.move.status import Move

_COLOURS: Final = {status.DONE: "green", status.FAILED: "red", status.WAITING: "yellow"}


@click.group(
    epilog="""\b
Examples:
  dwcp moves list --region eu-west
  dwcp moves cancel 1f0c5a7be912
"""
)
def moves() -> None:
    """List and cancel the moves that a region's nodes send; `dwcp move` begins one."""


@moves.command(
    name="list",
    epilog="""\b
Examples:
  dwcp moves list
  dwcp moves list --active --check --json

Exit code 1: a node is silent or went down; with --check, also if a move is in doubt.""",
)
@click.option("--active", is_flag=True, help="Only moves that are under way or in doubt.")
@check_option
@asks_node
def list_moves(url: str, access: NodeAccess, *, active: bool, check: bool, as_json: bool) -> None:
    """Show the moves of all nodes. Each remembers its last 100 until it restarts."""
    answer = _region_moves(url, access)
    rows = [move for move in answer["moves"] if not active or _is_open(move)]
    if as_json:
        emit_json(answer | {"moves": rows})
    else:
        show_moves(rows)
        console.print(visible(f"moves on {', '.join(answer['nodes'])}: {len(rows):,}"))
        console.print("A node that is down may have other moves.", style="dim")
    _report_silent(answer)
    if check and any(move["is_in_doubt"] for move in rows):
        raise SystemExit(FAILED)


@moves.command(
    epilog="""\b
Examples:
  dwcp moves cancel 1f0c5a7be912
  dwcp moves cancel --all --region eu-west --yes

Exit code 1: a move was not cancelled; with --all, also if a node is silent or went down."""
)
@click.argument("ids", metavar="[ID]...", nargs=-1)
@click.option("--all", "is_all", is_flag=True, help="All moves of the region that are under way.")
@click.option("--yes", is_flag=True, help="With --all: do not ask at a terminal.")
@asks_node
def cancel(
    ids: Sequence[str], url: str, access: NodeAccess, *, is_all: bool, yes: bool, as_json: bool
) -> None:
    """Cancel moves, on whichever node they run.

    What has arrived is kept for the next try. A guest stays at its source, unless it was handed
    over already.
    """
    if bool(ids) == is_all:
        raise click.UsageError("give either ID or --all")
    answer = _region_moves(url, access)
    if is_all:
        # The newest first, or a queued move would start when the one before it ends.
        rows = [move for move in reversed(answer["moves"]) if _is_open(move)]
        ids = [move["id"] for move in rows]
        if rows and not (yes or as_json) and terminal.is_at_terminal():
            show_moves(rows)
            terminal.confirm("Cancel these moves?", "No move was cancelled.")
    obstacles = {move_id: _cancel(move_id, url, access) for move_id in ids}
    cancelled = [move_id for move_id, obstacle in obstacles.items() if obstacle is None]
    failed = [{"id": move_id, "message": text} for move_id, text in obstacles.items() if text]
    if as_json:
        emit_json({"cancelled": cancelled, "failed": failed, "silent": answer["silent"]})
    for row in failed:
        console.print(visible(f"{row['id']}: {row['message']}"), style="red")
    console.print(f"moves cancelled: {len(cancelled):,}")
    if is_all:
        _report_silent(answer)
    if failed:
        raise SystemExit(FAILED)


def show_moves(rows: Sequence[Move]) -> None:
    """Print moves, and why they wait or have failed."""
    if not rows:
        return
    table = Table("move", "path", "to", "state", box=None)
    for name in ("copied", "sent", "time left"):
        table.add_column(name, justify="right")
    for move in rows:
        state = "in doubt" if move["is_in_doubt"] else move["state"]
        colour = "red" if move["is_in_doubt"] else _COLOURS.get(state, "")
        detail = "dry run" if move["dry_run"] else move["phase"]
        left_s = move["remaining_s"]
        table.add_row(
            move["id"],
            f"{move['source_node']}: {move['path']}" if "source_node" in move else move["path"],
            f"{move['to']} · {move['node']}" if move["node"] else move["to"],
            styled(f"{state} ({detail})" if detail else state, colour),
            f"{decimal(move['done_bytes'])} of {decimal(move['size_bytes'])}",
            decimal(move["sent_bytes"]),
            duration(left_s) if left_s else "-",
        )
    console.print(table)
    for move in rows:
        for text in filter(None, (move["reason"], *move["warnings"])):
            console.print(visible(f"  {move['id']}: {text}"), style="yellow")


def _region_moves(url: str, access: NodeAccess) -> dict[str, Any]:
    answer = asyncio.run(get_json(url, "/moves?scope=region", access))
    if answer.get("module_off"):
        raise NodeError(f"{url} only mirrors: ask a node of `dwcp start`")
    return answer


def _cancel(move_id: str, url: str, access: NodeAccess) -> str | None:
    """Return why a move is not known to be cancelled, if so."""
    body = {"id": move_id, "scope": "region"}
    try:
        move = asyncio.run(post_json(url, "/moves/cancel", body, access))
    except NodeError as error:
        if error.answered_reason in ("Unauthorized", "Forbidden"):
            raise
        return str(error)
    return None if move["state"] == status.CANCELLED else f"it had ended as {move['state']}"


def _is_open(move: Move) -> bool:
    return move["state"] not in status.ENDED or move["is_in_doubt"]


def _report_silent(answer: dict[str, Any]) -> None:
    text = "the moves of {node} are unknown: {reason}"
    report_silent([visible(text.format_map(node)) for node in answer["silent"]])
