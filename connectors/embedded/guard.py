"""Run a command that must not outlive us: `python guard.py [options] -- COMMAND...`.

Standard input is the leash: a pipe or socket whose other end only the owner holds. When the owner
ends, in whatever way, the kernel closes it, the guard reads end-of-file and stops the command:
SIGTERM, then SIGKILL to its process group after a bounded time. SIGTERM, SIGINT and SIGHUP to the
guard are passed on and start the same clock. The guard ends with the command's exit code (128 + N
after signal N, 127 or 126 if it cannot be run).

Options:
    --stop-timeout-s S  Seconds between SIGTERM and SIGKILL; 10 if not given.
    --report-pid        Write the command's pid and a newline to standard input, a socket.
    --whole-group       Signals go to all processes of the command, and the guard ends only after
                        the last of them, even if it may not kill that one. See `signal_command`.
    --detach            No leash: start the command in a session of its own, print its pid, end.

An owner that forks without exec shares the leash with its children: it then ends with the last.
This file needs the standard library only and is run by its path (`guarded`), whatever `sys.path`
is. Where Linux is below, the command also ends when the guard itself is killed.
"""

import argparse
import contextlib
import os
import select
import signal
import subprocess
import sys
import time
from collections.abc import Callable, Iterator, Sequence
from typing import NamedTuple

_LEASH = 0
_READ_BYTES = 4096
_PR_SET_PDEATHSIG = 1
_PR_SET_CHILD_SUBREAPER = 36
_CANNOT_RUN = 126
_NOT_FOUND = 127
_PASSED_ON = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
_SEARCHES_MAX = 10
_LOOK_S = 0.5  # at processes whose end may not wake us


class Process(NamedTuple):
    """A process as Linux lists it."""

    pid: int
    name: str
    is_zombie: bool
    parent: int
    group: int
    session: int


def guarded(command: Sequence[str], *options: str) -> list[str]:
    """Return the command line that runs `command` under the guard with the given options."""
    # Isolated and without site-packages: 10 ms less, and nothing of the user's can break it.
    return [sys.executable, "-I", "-S", os.path.abspath(__file__), *options, "--", *command]  # noqa: PTH100


def main(arguments: Sequence[str]) -> int:
    """Run the guard as described above and return its exit code."""
    parser = argparse.ArgumentParser(prog="guard", usage="guard [options] -- COMMAND...")
    parser.add_argument("--stop-timeout-s", type=float, default=10.0)
    parser.add_argument("--report-pid", action="store_true")
    parser.add_argument("--whole-group", action="store_true")
    parser.add_argument("--detach", action="store_true")
    end = arguments.index("--") if "--" in arguments else len(arguments)
    options, command = parser.parse_args(arguments[:end]), arguments[end + 1 :]
    if not command:
        parser.error("a command is needed after --")
    try:
        if options.detach:
            return _detach(command)
        return _guard(command, options)
    except FileNotFoundError as error:
        sys.stderr.write(f"guard: {error}\n")
        return _NOT_FOUND
    except OSError as error:
        sys.stderr.write(f"guard: {error}\n")
        return _CANNOT_RUN


def _detach(command: Sequence[str]) -> int:
    child = subprocess.Popen(  # noqa: S603 - running what it is given is its purpose
        command,
        stdin=subprocess.DEVNULL,
        stdout=sys.stderr,
        close_fds=False,
        start_new_session=True,
    )
    sys.stdout.write(f"{child.pid}\n")
    sys.stdout.flush()
    child.returncode = 0  # never to be waited for by us
    return 0


def _guard(command: Sequence[str], options: argparse.Namespace) -> int:
    os.fstat(_LEASH)  # without a leash nothing may be started
    wake_read, wake_write = os.pipe()
    os.set_blocking(wake_read, False)
    os.set_blocking(wake_write, False)
    signal.set_wakeup_fd(wake_write, warn_on_full_buffer=False)
    for number in (*_PASSED_ON, signal.SIGCHLD):
        signal.signal(number, _note)
    if options.whole_group:
        _adopt_orphans()
    child = subprocess.Popen(  # noqa: S603 - running what it is given is its purpose
        command,
        stdin=subprocess.DEVNULL,
        close_fds=False,  # descriptors that were passed to us are meant for the command
        process_group=0,
        preexec_fn=_die_with_parent(os.getpid()),  # noqa: PLW1509 - we have one thread
    )
    if options.report_pid:
        with contextlib.suppress(OSError):  # an owner that is gone is noticed below
            os.write(_LEASH, f"{child.pid}\n".encode())
    code = _watch(child, wake_read, options)
    return code if code >= 0 else 128 - code


def _watch(child: subprocess.Popen[bytes], wake_read: int, options: argparse.Namespace) -> int:
    """Wait for the command; pass signals on; stop it when the leash ends."""
    watched = [_LEASH, wake_read]
    kill_at_s: float | None = None
    while _reap_command(child) if options.whole_group else child.poll() is None:
        wait_s = None if child.returncode is None else _LOOK_S
        if kill_at_s is not None:
            wait_s = min(_LOOK_S, max(0.0, kill_at_s - time.monotonic()))
        ready, _, _ = select.select(watched, [], [], wait_s)
        asked = []
        if wake_read in ready:
            asked = [number for number in os.read(wake_read, _READ_BYTES) if number in _PASSED_ON]
        if _LEASH in ready and _has_ended(_LEASH):
            watched.remove(_LEASH)
            asked.append(signal.SIGTERM)
        for number in asked:
            _send(child, number, options)
        if asked and kill_at_s is None:
            kill_at_s = time.monotonic() + options.stop_timeout_s
            if child.returncode == 0:  # what it left in the background has not finished its work
                child.returncode = -asked[0]
        elif kill_at_s is not None and time.monotonic() >= kill_at_s:
            _send(child, signal.SIGKILL, options)
            kill_at_s = time.monotonic() + _LOOK_S  # a survivor may start further processes
    return child.wait()


def _send(child: subprocess.Popen[bytes], number: int, options: argparse.Namespace) -> None:
    if options.whole_group:
        signal_command(child.pid, os.getpid(), number)
    elif number == signal.SIGKILL:
        _signal_group(child.pid, number)
    else:
        child.send_signal(number)


def _reap_command(child: subprocess.Popen[bytes]) -> bool:
    """Reap the command's ended processes, and tell whether any is left."""
    try:
        while (ended := os.waitpid(-1, os.WNOHANG))[0]:
            if ended[0] == child.pid and child.returncode is None:
                child.returncode = os.waitstatus_to_exitcode(ended[1])
    except ChildProcessError:
        # Only on Linux do orphans become our children.
        return sys.platform != "linux" and exists(-child.pid)
    return True


def exists(pid: int) -> bool:
    """Tell whether there is such a process, or such a group if `pid` is negative."""
    try:
        os.kill(pid, 0)
    except ProcessLookupError:
        return False
    except PermissionError:
        pass
    return True


def signal_command(pid: int, guard_pid: int, number: int) -> None:
    """Signal the command's process group and, on Linux, the further ones that it has made.

    A script's `timeout` makes one, for example, and so does a daemon. What runs under a second
    guard gets only the signals that cannot be passed on to it, or it would get SIGTERM twice.
    Another user's processes may be out of reach.
    """
    signalled = {guard_pid}
    # A process can make a group while we search, until it is halted.
    for _ in range(_SEARCHES_MAX if number in {signal.SIGSTOP, signal.SIGKILL} else 1):
        found = processes_under(guard_pid, with_other_guards=number not in _PASSED_ON)
        # Once the command's own group is empty, a stranger can get its id.
        groups = {process.group for process in found} if _has_process_list() else {pid}
        if groups <= signalled:
            return
        # Older groups halt first and go on last, so that no shell sees its job halted.
        for group in sorted(groups - signalled, reverse=number == signal.SIGCONT):
            _signal_group(group, number)
        signalled |= groups


def processes_under(guard_pid: int, *, with_other_guards: bool) -> list[Process]:
    """Return the guard's descendants, and what a killed guard has left in its session."""
    unvisited: list[Process] = []
    children: dict[int, list[Process]] = {}
    for process in _processes():
        if process.pid != guard_pid and guard_pid in (process.parent, process.session):
            unvisited.append(process)
        else:
            children.setdefault(process.parent, []).append(process)
    found = []
    while unvisited:
        process = unvisited.pop()
        if with_other_guards or not _is_guard(process.pid):
            found.append(process)
            unvisited += children.pop(process.pid, [])
    return sorted(found)


def _is_guard(pid: int) -> bool:
    """Tell whether a process was started by `guarded`, of this installation or another."""
    words = _process_file(pid, "cmdline").split(b"\0")
    return words[1:3] == [b"-I", b"-S"] and words[3].endswith(b"/embedded/guard.py")


def _has_process_list() -> bool:
    """The ids in another namespace's /proc are not ours."""
    return sys.platform == "linux" and os.path.realpath("/proc/self") == f"/proc/{os.getpid()}"


def _processes() -> Iterator[Process]:
    """Yield all processes; none outside Linux."""
    names = os.listdir("/proc") if _has_process_list() else []  # noqa: PTH208 - pathlib loads slowly
    for pid in map(int, filter(str.isdigit, names)):
        before, _, after = _process_file(pid, "stat").rpartition(b")")
        if after:
            name = before.partition(b"(")[2].decode(errors="replace")
            state, parent, group, session = after.split()[:4]
            yield Process(pid, name, state == b"Z", int(parent), int(group), int(session))


def _process_file(pid: int, name: str) -> bytes:
    try:
        with open(f"/proc/{pid}/{name}", "rb") as file:  # noqa: PTH123
            return file.read()
    except OSError:  # it has ended
        return b""


def _signal_group(group: int, number: int) -> None:
    with contextlib.suppress(ProcessLookupError, PermissionError):
        os.killpg(group, number)


def _has_ended(leash: int) -> bool:
    try:
        return not os.read(leash, _READ_BYTES)
    except OSError:
        return True


def _note(_number: int, _frame: object) -> None:
    """Do nothing: the number goes through the wake-up descriptor."""


def _adopt_orphans() -> None:
    """On Linux, become the parent of each descendant whose own has ended, such as a daemon."""
    if sys.platform == "linux":
        import ctypes  # noqa: PLC0415 - only here

        ctypes.CDLL(None).prctl(_PR_SET_CHILD_SUBREAPER, 1)


def _die_with_parent(parent_pid: int) -> Callable[[], None] | None:
    """Return what makes a Linux child end when we are killed; None elsewhere."""
    if sys.platform != "linux":
        return None
    import ctypes  # noqa: PLC0415 - only here

    prctl = ctypes.CDLL(None).prctl

    def ask() -> None:
        prctl(_PR_SET_PDEATHSIG, signal.SIGKILL)
        if os.getppid() != parent_pid:
            os._exit(_CANNOT_RUN)

    return ask


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
