"""`dwcp move`: an image of a disk or of memory to another region."""

import asyncio
from datetime import timedelta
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


@click.command(
    epilog="""\b
Examples:
  dwcp move vm/web.img --to us-east
  dwcp move vm/web.img --to us-east --node us-east-2 --as vm/web-copy.img
"""
)
@click.argument("path")
@click.option("--to", required=True, help="Target region.")
@click.option("--node", default="", help="Target node, if the region has several.")
@click.option("--as", "target_path", default="", help="Path at the target. Default: PATH.")
@asks_node
def move(path: str, url: str, access: NodeAccess, *, as_json: bool, **order: str) -> None:
    """Copy a disk image, or move a running guest, to another region.

    PATH is an image or a QEMU monitor socket, relative to the node's `move.folder`. Only changed
    pages are sent. The image appears at the target once its SHA-256 matches. Repeat the command to
    resume an interrupted copy.
    """
    from dwcp.client.moves import move_image  # noqa: PLC0415 - `dwcp --help` stays fast
    from streams.move.status import MoveOrder  # noqa: PLC0415

    columns = (
        TextColumn("{task.description}", markup=False),
        BarColumn(),
        DownloadColumn(),
        TransferSpeedColumn(),
        TextColumn("{task.fields[left]}"),
    )
    wanted = MoveOrder(path, **order)
    with Progress(*columns, console=progress_console, transient=True) as progress:
        bar = progress.add_task(visible(path), total=None, left="")

        def show(found: dict[str, Any]) -> None:
            text = f"{path}: {found['reason'] or found['state']}"
            total = found["size_bytes"] or None
            seconds = found.get("remaining_s")
            left = "" if seconds is None else f"{timedelta(seconds=round(seconds))} left"
            progress.update(
                bar,
                description=visible(text),
                total=total,
                completed=found["done_bytes"],
                left=left,
            )

        found = asyncio.run(move_image(url, wanted, access, show))
    if as_json:
        emit_json(found)
        return
    console.print(
        f"{wanted.target_path or path} is in {found['to']}: {found['size_bytes']:,} bytes in "
        f"{found['duration_s']:.1f} s, {found['sent_bytes']:,} of them over the link\n"
        f"sha256 {found['sha256']}",
    )
    for warning in found.get("warnings", ()):
        progress_console.print(f"Warning: {warning}", style="yellow")
