"""A child process that cannot outlive us, seen from asyncio: `guard.py`'s other half."""

import asyncio
import contextlib
import os
import signal
import socket
from collections.abc import Sequence
from typing import Any, Final, Self

from connectors.embedded.guard import Process, exists, guarded, processes_under, signal_command

_PID_BYTES_MAX: Final = 32
_GUARD_MARGIN_S: Final = 2.0
_LOOK_S: Final = 0.1


class GuardedProcess:
    """A command under the guard: it ends when we stop it, and when we end in whatever way.

    Make one with `start`, end it with `stop`; both on the same event loop.
    """

    def __init__(
        self,
        guard: asyncio.subprocess.Process,
        leash: socket.socket,
        pid: int,
        timeout_s: float,
        *,
        is_whole_group: bool,
    ) -> None:
        self._guard = guard
        self._leash = leash
        self._stop_timeout_s = timeout_s
        self._is_whole_group = is_whole_group
        self._is_suspended = False
        self._is_overdue = False
        self.pid: Final = pid
        """Process id of the command itself, not of its guard."""

    @classmethod
    async def start(
        cls,
        command: Sequence[str],
        *,
        stop_timeout_s: float = 10.0,
        is_whole_group: bool = False,
        **options: Any,
    ) -> Self:
        """Start a command in a session of its own, so that Ctrl-C in the terminal is only ours.

        Args:
            command: Program and arguments.
            stop_timeout_s: How long it may take to end after SIGTERM before SIGKILL, seconds.
            is_whole_group: All that the command starts is part of it: stopped, and waited for.
            options: As for `asyncio.create_subprocess_exec`: `cwd`, `env`, `stdout`, `stderr`,
                `pass_fds` and the like, but `stdin`, which is the leash.

        Raises:
            OSError: It cannot be run.
        """
        guarding = ["--report-pid", "--stop-timeout-s", str(stop_timeout_s)]
        guarding += ["--whole-group"] if is_whole_group else []
        leash, their_end = socket.socketpair()
        leash.setblocking(False)  # noqa: FBT003 - the socket's own interface
        try:
            with their_end:
                guard = await asyncio.create_subprocess_exec(
                    *guarded(command, *guarding),
                    stdin=their_end.fileno(),
                    start_new_session=True,
                    **options,
                )
        except BaseException:
            leash.close()
            raise
        try:
            pid_line = await asyncio.get_running_loop().sock_recv(leash, _PID_BYTES_MAX)
        except BaseException:
            leash.close()
            await guard.wait()  # which stops what it started by then, in bounded time
            raise
        if not pid_line:
            leash.close()
            raise OSError(f"cannot run {command[0]}: exit code {await guard.wait()}")
        return cls(guard, leash, int(pid_line), stop_timeout_s, is_whole_group=is_whole_group)

    @property
    def stdout(self) -> asyncio.StreamReader | None:
        """The command's standard output, if `stdout=PIPE` was asked for."""
        return self._guard.stdout

    @property
    def stderr(self) -> asyncio.StreamReader | None:
        """The command's standard error, if `stderr=PIPE` was asked for."""
        return self._guard.stderr

    @property
    def exit_code(self) -> int | None:
        """Exit code of the command, 128 + N after signal N; None while it runs."""
        return self._guard.returncode

    @property
    def is_suspended(self) -> bool:
        """Whether it stands still between `suspend` and `resume`."""
        return self._is_suspended

    @property
    def is_lingering(self) -> bool:
        """Whether the command's first process has ended, or something has survived SIGKILL."""
        return self._is_overdue or not exists(self.pid)

    def processes(self) -> list[Process]:
        """Return the command's living processes, where Linux lists them."""
        found = processes_under(self._guard.pid, with_other_guards=True)
        return [process for process in found if not process.is_zombie]

    def may_suspend(self) -> bool:
        """Tell whether all of the command's processes take our signals."""
        for pid in [process.pid for process in self.processes()] or [self.pid]:
            try:
                os.kill(pid, 0)
            except PermissionError:
                return False
            except ProcessLookupError:
                pass
        return True

    def suspend(self) -> None:
        """Halt the command's processes, in a way that it cannot ignore."""
        self._is_suspended = True
        self._signal_group(signal.SIGSTOP)

    def resume(self) -> None:
        """Let it go on after `suspend`."""
        self._is_suspended = False
        self._signal_group(signal.SIGCONT)

    async def wait(self) -> int:
        """Wait until the command has ended, asked or not, and return its exit code."""
        code = await self._guard.wait()
        self._leash.close()
        if code < 0:
            # The guard itself was killed. Linux has ended the command then; others leave it to us.
            self._signal_group(signal.SIGKILL)
            while self._is_whole_group and self.processes():  # noqa: ASYNC110 - not our children
                await asyncio.sleep(_LOOK_S)
            return 128 - code
        return code

    async def stop(self) -> int:
        """End the command, in an orderly way if it lets itself; return its exit code.

        Takes the stop time-out and a little more at most, unless a whole group has a process that
        we may not kill. More calls than one do no harm. A suspended command is killed, and never
        runs again.
        """
        if self._is_suspended:
            self._signal_group(signal.SIGKILL)
        self._leash.close()
        try:
            async with asyncio.timeout(self._stop_timeout_s + _GUARD_MARGIN_S):
                return await self.wait()
        except TimeoutError:
            self._is_overdue = True
            self._signal_group(signal.SIGKILL)
            if not self._is_whole_group:  # else only the guard can tell when the last has ended
                with contextlib.suppress(ProcessLookupError):
                    self._guard.kill()
            return await self.wait()

    def kill(self) -> None:
        """Send SIGKILL to the command, as a fault would; `wait` tells when it is gone."""
        if self._guard.returncode is None:
            with contextlib.suppress(ProcessLookupError):
                os.kill(self.pid, signal.SIGKILL)

    def _signal_group(self, number: signal.Signals) -> None:
        if self._is_whole_group:
            signal_command(self.pid, self._guard.pid, number)
            return
        with contextlib.suppress(ProcessLookupError):
            os.killpg(self.pid, number)
