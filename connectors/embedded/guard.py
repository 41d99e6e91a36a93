"""Run a command that must not outlive us: `python guard.py [options] -- COMMAND...`.

Standard input is the leash: a pipe or socket whose other end only the owner holds. When the owner
ends, in whatever way, the kernel closes it, the guard reads end-of-file and stops the command:
SIGTERM, then SIGKILL to its process group after a bounded time. SIGTERM, SIGINT and SIGHUP to the
guard are passed on and start the same clock. The guard ends with the command's exit code (128 + N
after signal N, 127 or 126 if it cannot be run).

Options:
    --stop-timeout-s S  Seconds between SIGTERM and SIGKILL; 10 if not given.
    --report-pid        Write the command's pid and a newline to standard input, a socket.
    --whole-group       Signals go to all processes of the command, and none of them stays behind
                        when it was stopped. See `signal_command`.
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

_LEASH = 0
_READ_BYTES = 4096
_PR_SET_PDEATHSIG = 1
_CANNOT_RUN = 126
_NOT_FOUND = 127
_PASSED_ON = (signal.SIGTERM, signal.SIGINT, signal.SIGHUP)
_SEARCHES_MAX = 10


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
    """Wait for the child; pass signals on; stop it when the leash ends."""
    is_stopped = False
    watched = [_LEASH, wake_read]
    kill_at_s: float | None = None
    while (code := child.poll()) is None:
        wait_s = None if kill_at_s is None else max(0.0, kill_at_s - time.monotonic())
        ready, _, _ = select.select(watched, [], [], wait_s)
        asked = []
        if wake_read in ready:
            asked = [number for number in os.read(wake_read, _READ_BYTES) if number in _PASSED_ON]
        if _LEASH in ready and _has_ended(_LEASH):
            watched.remove(_LEASH)
            asked.append(signal.SIGTERM)
        for number in asked:
            if options.whole_group:
                signal_command(child.pid, os.getpid(), number)
            else:
                child.send_signal(number)
        if asked and kill_at_s is None:
            is_stopped = True
            kill_at_s = time.monotonic() + options.stop_timeout_s
        elif kill_at_s is not None and time.monotonic() >= kill_at_s:
            if options.whole_group:
                signal_command(child.pid, os.getpid(), signal.SIGKILL)
            else:
                _signal_group(child.pid, signal.SIGKILL)
            kill_at_s = None
    if is_stopped and options.whole_group:
        signal_command(child.pid, os.getpid(), signal.SIGKILL)
    return code


def signal_command(pid: int, guard_pid: int, number: int) -> None:
    """Signal the command's process group and, on Linux, the further ones that it has made.

    A script's `timeout` makes one, for example. A session that the command has made, as a second
    guard does, gets only the signals that its parent cannot pass on. A daemon that has left both
    its parent and the session is out of reach, and so are another user's processes.
    """
    signalled: set[int] = set()
    # A process can make a group while we search, until it is halted.
    for _ in range(_SEARCHES_MAX if number in {signal.SIGSTOP, signal.SIGKILL} else 1):
        groups = _groups_under(guard_pid, with_other_sessions=number not in _PASSED_ON)
        new_groups = (groups | {pid}) - signalled
        if not new_groups:
            return
        # Older groups halt first and go on last, so that no shell sees its job halted.
        for group in sorted(new_groups, reverse=number == signal.SIGCONT):
            try:
                _signal_group(group, number)
            except PermissionError:
                if group == pid:
                    raise
        signalled |= new_groups


def _groups_under(guard_pid: int, *, with_other_sessions: bool) -> set[int]:
    """Return the process groups of the session that the guard leads, except its own."""
    members: list[int] = []
    children: dict[int, list[int]] = {}
    group_of: dict[int, int] = {}
    for pid, parent, group, session in _processes():
        group_of[pid] = group
        if session == guard_pid:
            members.append(pid)
        elif with_other_sessions:
            children.setdefault(parent, []).append(pid)
    groups = set()
    while members:
        pid = members.pop()
        groups.add(group_of[pid])
        members += children.pop(pid, [])
    return groups - {guard_pid}


def _processes() -> Iterator[tuple[int, int, int, int]]:
    """Yield each process's id, parent, group and session; nothing outside Linux."""
    if sys.platform != "linux" or os.path.realpath("/proc/self") != f"/proc/{os.getpid()}":
        return  # the ids in another namespace's /proc are not ours
    for pid in filter(str.isdigit, os.listdir("/proc")):  # noqa: PTH208 - pathlib loads slowly
        try:
            with open(f"/proc/{pid}/stat", "rb") as stat:  # noqa: PTH123
                after_name = stat.read().rpartition(b")")[2]
        except OSError:  # it has ended
            continue
        parent, group, session = map(int, after_name.split()[1:4])
        yield int(pid), parent, group, session


def _signal_group(group: int, number: int) -> None:
    with contextlib.suppress(ProcessLookupError):
        os.killpg(group, number)


def _has_ended(leash: int) -> bool:
    try:
        return not os.read(leash, _READ_BYTES)
    except OSError:
        return True


def _note(_number: int, _frame: object) -> None:
    """Do nothing: the number goes through the wake-up descriptor."""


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
