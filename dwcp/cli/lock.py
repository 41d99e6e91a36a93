"""`dwcp lock`: run a command while a lock is held."""

import asyncio
import contextlib
import functools
import os
import signal
import socket
import sys
from collections.abc import Awaitable, Callable
from typing import Final, Self

import click

from connectors.embedded.process import GuardedProcess
from connectors.timing import first_of
from dwcp.cli.client import access_options, url_option
from dwcp.cli.output import progress_console, reports_errors
from dwcp.client.http import NodeAccess
from dwcp.client.keys import key_commands
from dwcp.client.shared import STOP_SHARE, ClientError, Lock, Locks, lock_key
from schemas.consensus_errors import LockLostError
from schemas.errors import ConfigError
from schemas.wording import shown_names

_Renew = Callable[[], Awaitable[object]]

_INTERRUPTED: Final = 130
_KILL_SHARE: Final = 0.8  # of the time that is left of a lease when it counts as lost
_LOOK_S: Final = 1.0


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

    The lock is kept until all processes of COMMAND have ended, also those in the background. To
    stop them, DWCP sends SIGTERM, and SIGKILL after about a quarter of the lease.

    Ctrl-Z suspends COMMAND too, and nothing renews the lease meanwhile. After `fg` or `bg`, COMMAND
    goes on if the lock is still held, and is killed otherwise. No other suspension, such as by
    SIGSTOP, reaches it.
    """

    async def hold() -> int:
        task = asyncio.current_task()
        assert task is not None

        def end() -> None:
            if not task.cancelling():  # a second Ctrl-C must not free the lock under the command
                task.cancel()

        for number in (signal.SIGTERM, signal.SIGINT):
            asyncio.get_running_loop().add_signal_handler(number, end)
        holder = f"{socket.gethostname()} {os.getpid()}"
        async with key_commands(url, access) as keys, contextlib.AsyncExitStack() as stack:
            locks = Locks(keys)
            stack.push_async_callback(locks.close)
            held = await stack.enter_async_context(
                locks.hold(lock_key(name), holder, ttl_s, wait_s)
            )
            renew = functools.partial(keys.renew, held.key, held.fence, ttl_s)
            return await _run_while_held(command, held, renew, ttl_s * STOP_SHARE * _KILL_SHARE)

    try:
        sys.exit(asyncio.run(hold()))
    except asyncio.CancelledError:  # while it waited for the lock
        sys.exit(_INTERRUPTED)


async def _run_while_held(
    command: tuple[str, ...], held: Lock, renew: _Renew, stop_s: float
) -> int:
    """Return the command's exit code.

    Raises:
        LockLostError: The lock was lost before the command ended.
    """
    environment = {**os.environ, "DWCP_FENCE": str(held.fence)}
    with _CtrlZ() as ctrl_z:
        try:
            process = await GuardedProcess.start(
                command, stop_timeout_s=stop_s, is_whole_group=True, env=environment
            )
        except OSError as error:
            raise ConfigError("COMMAND", command[0], f"cannot run it ({error})") from error
        reporting = asyncio.create_task(_report_lingering(process, held))
        try:
            return await _follow(process, held, renew, ctrl_z)
        except asyncio.CancelledError:  # a signal to us is one to the command
            await _resume_if_held(process, held, renew)
            return await process.stop()
        finally:
            reporting.cancel()


async def _follow(process: GuardedProcess, held: Lock, renew: _Renew, ctrl_z: "_CtrlZ") -> int:
    """Wait for the command's exit code; stop it and raise LockLostError if the lock is lost."""
    while process.exit_code is None and not held.lost.is_set():
        await first_of(process.wait(), held.lost.wait(), ctrl_z.is_pressed.wait())
        if not ctrl_z.is_pressed.is_set():
            continue
        ctrl_z.is_pressed.clear()
        if process.may_suspend():
            process.suspend()
            ctrl_z.suspend_us()
            await _resume_if_held(process, held, renew)
        else:
            _say(f"not suspended: another user's process would run on without {held.key}")
    if process.exit_code is not None:
        return await process.wait()
    was_suspended = process.is_suspended
    await process.stop()
    if was_suspended:
        raise LockLostError(f"{held.key} was lost while the command was suspended: it was killed")
    raise LockLostError(f"{held.key} was not renewed in time: the command was stopped")


async def _report_lingering(process: GuardedProcess, held: Lock) -> None:
    """Say why we do not exit, and again if the lock is lost meanwhile."""

    def say(outcome: str) -> None:
        names = [f"{one.pid} ({one.name})" for one in process.processes()]
        _say(f"{held.key} {outcome}: {shown_names(names) or 'their ids are hidden'}")

    while not process.is_lingering:  # noqa: ASYNC110 - only the guard hears of it
        await asyncio.sleep(_LOOK_S)
    await asyncio.sleep(_LOOK_S)  # most end in a moment
    if not held.lost.is_set():
        say("is kept until the command's remaining processes have ended")
    await held.lost.wait()
    say("is lost, but processes of the command still run")


def _say(text: str) -> None:
    progress_console.print(f"dwcp: {text}")


async def _resume_if_held(process: GuardedProcess, held: Lock, renew: _Renew) -> None:
    """Let a suspended command go on once the lease is renewed, or else count the lock as lost."""

    async def resume() -> None:
        try:
            await renew()
        except ClientError:
            held.lost.set()
        else:
            process.resume()

    if process.is_suspended:
        await first_of(resume(), held.lost.wait())


class _CtrlZ:
    """Holds Ctrl-Z back. The command has a session of its own, so it would run on without us."""

    def __init__(self) -> None:
        self.is_pressed = asyncio.Event()
        self._loop = asyncio.get_running_loop()

    def __enter__(self) -> Self:
        if signal.getsignal(signal.SIGTSTP) is not signal.SIG_IGN:
            self._loop.add_signal_handler(signal.SIGTSTP, self.is_pressed.set)
        return self

    def __exit__(self, *_: object) -> None:
        self._loop.remove_signal_handler(signal.SIGTSTP)

    def suspend_us(self) -> None:
        """Let it take its usual effect, and return after the shell's `fg` or `bg`."""
        self._loop.remove_signal_handler(signal.SIGTSTP)
        signal.raise_signal(signal.SIGTSTP)
        self._loop.add_signal_handler(signal.SIGTSTP, self.is_pressed.set)
