"""`dwcp down`: stop what `dwcp up` started."""

import asyncio
from collections.abc import Sequence

import click

from dwcp.cli.output import console, emit_json, json_option, progress_console


@click.command(
    epilog="""\b
Examples:
  dwcp down --delete
  dwcp down --kill eu-west
"""
)
@click.option("--delete", is_flag=True, help="Delete all data of these regions, too.")
@click.option(
    "--kill",
    metavar="REGION",
    multiple=True,
    help="Rehearse a lost region: send SIGKILL to its node, broker and registry. The others keep "
    "running, and `dwcp up` restarts it. Repeatable.",
)
@json_option
def down(kill: Sequence[str], *, delete: bool, as_json: bool) -> None:
    """Stop the regions that `dwcp up` started; their data stays."""
    from dwcp.local import delete_local, local_folder, stop_local  # noqa: PLC0415

    if kill and delete:
        raise click.UsageError("give either --kill, which keeps the data, or --delete")
    if kill:
        _kill(list(dict.fromkeys(kill)), as_json=as_json)
        return
    folder = local_folder()
    with progress_console.status("stopping"):
        is_stopped = stop_local(folder)
    if delete:
        delete_local(folder)
    if as_json:
        emit_json({"stopped": is_stopped, "deleted": delete})
        return
    done = "stopped" if is_stopped else "nothing was running"
    console.print(f"{done}; all data deleted" if delete else done)


def _kill(names: Sequence[str], *, as_json: bool) -> None:
    from dwcp.local import find_local, local_folder  # noqa: PLC0415
    from dwcp.rehearsal import kill_regions  # noqa: PLC0415

    asyncio.run(kill_regions(find_local(local_folder()), names))
    if as_json:
        emit_json({"stopped": False, "deleted": False, "killed": names})
        return
    what = "it with its" if len(names) == 1 else "them with their"
    console.print(f"killed {', '.join(names)}; `dwcp up` restarts {what} data")
