"""`dwcp down`: stop what `dwcp up` started."""

import click

from dwcp.cli.output import console, emit_json, json_option, progress_console


@click.command(epilog="Example: dwcp down --delete")
@click.option("--delete", is_flag=True, help="Delete all data of these regions, too.")
@json_option
def down(*, delete: bool, as_json: bool) -> None:
    """Stop the regions that `dwcp up` started; their data stays."""
    from dwcp.local import delete_local, local_folder, stop_local  # noqa: PLC0415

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
