"""`dwcp move`: an image or a running guest to another region."""

import asyncio
from typing import Any

import click
from rich.progress import (
    BarColumn,
    DownloadColumn,
    Progress,
    TextColumn,
    TransferSpeedColumn,
)

from dwcp.cli.client import asks_node
from dwcp.cli.literal import visible
from dwcp.cli.output import console, emit_json, progress_console
from dwcp.client.http import NodeAccess
from schemas.wording import duration


@click.command(
    epilog="""\b
Examples:
  dwcp move vm/web.img --to us-east
  dwcp move vm/web.img --to us-east --node us-east-2 --as vm/web-copy.img
  dwcp move vm/sparse.img --to us-east --skip-holes
  dwcp move vm-17/qmp.sock --to us-east --dry-run
  dwcp move vm-17/qmp.sock --to us-east --slow-down
"""
)
@click.argument("path")
@click.option("--to", required=True, help="Target region.")
@click.option("--node", default="", help="Target node, if the region has several.")
@click.option("--as", "target_path", default="", help="Path at the target. Default: PATH.")
@click.option("--dry-run", is_flag=True, help="Check both ends, and change nothing.")
@click.option("--slow-down", is_flag=True, help="Throttle a guest that outruns the link.")
@click.option(
    "--skip-holes",
    is_flag=True,
    help="Do not hash a sparse image's holes. The copy is still checked, but no SHA-256 is shown.",
)
@asks_node
def move(path: str, url: str, access: NodeAccess, *, as_json: bool, **fields: Any) -> None:
    """Copy a disk image, or move a running guest, to another region.

    PATH is an image or a QEMU monitor socket, relative to the node's `move.folder`. Only changed
    pages are sent. The image appears at the target once its SHA-256 matches. Repeat the command to
    resume an interrupted copy.

    For a guest, start a QEMU with the same options and `-incoming defer` at the target, on disks of
    the same sizes. Ctrl-C cancels the move, and the guest stays where it is. To see or cancel
    the moves that others began, use `dwcp moves`.
    """
    from dwcp.client.moves import move_image  # noqa: PLC0415 - `dwcp --help` stays fast
    from streams.move.status import QUEUED, MoveOptions, MoveOrder  # noqa: PLC0415

    columns = (
        TextColumn("{task.description}", markup=False),
        BarColumn(),
        DownloadColumn(),
        TransferSpeedColumn(),
        TextColumn("{task.fields[left]}"),
    )
    options = MoveOptions(**{name: fields.pop(name) for name in MoveOptions._fields})
    wanted = MoveOrder(path, **fields)
    with Progress(*columns, console=progress_console, transient=True) as progress:
        bar = progress.add_task(visible(path), total=None, left="")

        def show(found: dict[str, Any]) -> None:
            phase = None if found["state"] == QUEUED else found["phase"]
            text = f"{path}: {found['reason'] or phase or found['state']}"
            total = found["size_bytes"] or None
            seconds = found["remaining_s"]
            left = "" if seconds is None else f"{duration(seconds)} left"
            progress.update(
                bar,
                description=visible(text),
                total=total,
                completed=found["done_bytes"],
                left=left,
            )

        found = asyncio.run(move_image(url, wanted, access, show, options))
    if as_json:
        emit_json(found)
        return
    console.print(_result(found))
    for warning in found["warnings"]:
        progress_console.print(f"Warning: {warning}", style="yellow")


def _result(move: dict[str, Any]) -> str:
    size = f"{move['size_bytes']:,} bytes"
    if move["dry_run"]:
        size += "" if move["phase"] else ", holes included"
        verdict = f"{move['path']} can move to {move['to']}: about {size}. Nothing was changed."
        if move["transfer_s"] is None:
            return verdict
        needed = duration(move["transfer_s"])
        return f"{verdict}\nThe link needs about {needed} for that, before any savings."
    lines = [
        (
            f"{move['target_path'] or move['path']} is in {move['to']}: {size} in "
            f"{move['duration_s']:.1f} s, {move['sent_bytes']:,} of them over the link"
        )
    ]
    if move["sha256"]:
        lines.append(f"sha256 {move['sha256']}")
    if move["pause_s"] is not None:
        lines.append(f"The guest was paused for {move['pause_s']:.2f} s")
    return "\n".join(lines)
