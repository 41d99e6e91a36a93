"""`dwcp lock`: run a command while a lock is held."""

import asyncio
import os
import signal
import socket
import sys
from typing import TYPE_CHECKING, Final

import click

from dwcp.cli.client import access_options, url_option
from dwcp.cli.output import reports_errors
from dwcp.client.http import NodeAccess
from schemas.consensus_errors import LockLostError
from schemas.errors import ConfigError

if TYPE_CHECKING:
    from dwcp.client.keys import Lock

_INTERRUPTED: Final = 130
_KILL_SHARE: Final = 0.8  # of the time that is left of a lease when it counts as lost


@click.group(
    epilog="""\b
Examples:
  dwcp lock run nightly-backup -- ./backup.sh
  dwcp lock run scheduler --wait-s 0 --url http://127.0.0.1:6066 -- ./scheduler
"""
)
def lock() -> None:
    """Run commands under a region-wide lock."""


@lock.command()
@click.argument("name")
@click.argument("command", nargs=-1, required=True)
@click.option(
    "--ttl-s",
    type=click.FloatRange(1, 3_600),
    default=30.0,
    show_default=True,
    help="Lease in seconds. If renewal fails, the command is stopped before it expires.",
)
@click.option(
    "--wait-s", type=click.FloatRange(0), help="Seconds to wait for the lock. Default: no limit."
)
@url_option
@access_options
@reports_errors
def run(
    name: str,
    command: tuple[str, ...],
    ttl_s: float,
    wait_s: float | None,
    url: str,
    access: NodeAccess,
) -> None:
    """Acquire the lock NAME, run COMMAND, and exit with its code.

    DWCP_FENCE holds a fencing token, which increases with each holder. Pass it to the guarded
    resource, which should reject lower tokens. COMMAND is stopped if the lock is lost, and gets no
    standard input.
    """
    from dwcp.client.keys import STOP_SHARE, Keys  # noqa: PLC0415 - `dwcp --help` stays fast

    async def hold() -> int:
        task = asyncio.current_task()
        assert task is not None

        def end() -> None:
            if not task.cancelling():  # a second Ctrl-C must not free the lock under the command
                task.cancel()

        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, end)
        holder = f"{socket.gethostname()} {os.getpid()}"
        async with (
            Keys(url, access) as keys,
            keys.lock(name, holder=holder, ttl_s=ttl_s, wait_s=wait_s) as held,
        ):
            return await _run_while_held(command, held, ttl_s * STOP_SHARE * _KILL_SHARE)

    try:
        sys.exit(asyncio.run(hold()))
    except asyncio.CancelledError:  # while it waited for the lock
        sys.exit(_INTERRUPTED)


async def _run_while_held(command: tuple[str, ...], held: "Lock", stop_s: float) -> int:
    """Return the command's exit code.

    Raises:
        LockLostError: The lock was lost before the command ended.
    """
    from connectors.embedded.process import GuardedProcess  # noqa: PLC0415

    environment = {**os.environ, "DWCP_FENCE": str(held.fence)}
    try:
        process = await GuardedProcess.start(
            command, stop_timeout_s=stop_s, is_whole_group=True, env=environment
        )
    except OSError as error:
        raise ConfigError("COMMAND", command[0], f"cannot run it ({error})") from error
    ended = asyncio.ensure_future(process.wait())
    lost = asyncio.ensure_future(held.lost.wait())
    try:
        await asyncio.wait((ended, lost), return_when=asyncio.FIRST_COMPLETED)
    except asyncio.CancelledError:  # a signal to us is one to the command
        return await process.stop()
    finally:
        lost.cancel()
    if ended.done():
        return ended.result()
    await process.stop()
    raise LockLostError(f"{held.key} was not renewed in time: the command was stopped")
