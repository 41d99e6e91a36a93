"""`dwcp lock run` and the processes that it starts."""

import asyncio
import contextlib
import os
import pty
import shlex
import shutil
import signal
import sys
from collections.abc import AsyncIterator, Sequence
from pathlib import Path

import pytest

from tests.harness.releases import CURRENT
from tests.harness.waiting import pause_s, until
from tests.harness.web_node import WebNode


async def test_lock_run_exits_with_the_command_s_code_and_hands_it_the_fence(
    nodes: list[WebNode],
) -> None:
    command = ["-m", "dwcp", "lock", "run", "backup", "--url", nodes[1].url, "--"]
    script = 'echo "fence $DWCP_FENCE"; exit 7'
    process = await asyncio.create_subprocess_exec(
        sys.executable, *command, "sh", "-c", script, stdout=asyncio.subprocess.PIPE
    )
    written, _ = await process.communicate()

    assert process.returncode == 7
    assert int(written.split()[1]) > 0
    _, shown = await nodes[0].get("/consensus")
    assert shown["groups"][0]["locks"] == []


def is_running(pid: int) -> bool:
    """Tell whether a process runs; one that has ended may still be there if nobody waits for it."""
    try:
        return bool(Path(f"/proc/{pid}/cmdline").read_bytes())
    except FileNotFoundError:
        return False


async def test_nothing_that_a_command_started_outlives_its_lock(nodes: list[WebNode]) -> None:
    command = ["-m", "dwcp", "lock", "run", "backup", "--ttl-s", "6"]
    command += ["--url", nodes[0].url, "--"]
    script = "trap '' TERM; sleep 300 & echo $!; wait; wait"
    process = await asyncio.create_subprocess_exec(
        sys.executable, *command, "sh", "-c", script, stdout=asyncio.subprocess.PIPE
    )
    assert process.stdout is not None
    started = int(await process.stdout.readline())
    for _ in range(2):  # an impatient Ctrl-C frees no lock
        process.send_signal(signal.SIGINT)
    await process.wait()

    assert not is_running(started)
    _, shown = await nodes[0].get("/consensus")
    assert shown["groups"][0]["locks"] == []


def lock_run(name: str, url: str, *options: str) -> list[str]:
    return [sys.executable, "-m", "dwcp", "lock", "run", name, "--url", url, *options, "--"]


# Prints its pid. Each SIGTERM adds a line to `ended`, after a moment to tidy up.
TIDY_PROGRAM = """
import os, signal, time
signal.pthread_sigmask(signal.SIG_BLOCK, {signal.SIGTERM})
print(os.getpid(), flush=True)
is_asked = signal.sigtimedwait({signal.SIGTERM}, 60)
while is_asked:
    time.sleep(0.5)
    print("tidy", file=open("ended", "a"), flush=True)
    is_asked = signal.sigtimedwait({signal.SIGTERM}, 0)
"""
TIDY = shlex.join([sys.executable, "-ISc", TIDY_PROGRAM])
# Root without this capability may not signal another user, as after `sudo -u`.
MAY_NOT_KILL = ["setpriv", "--bounding-set=-kill", "--inh-caps=-kill"]
AS_NOBODY = "setpriv --reuid=65534 sh -c 'echo $$; exec sleep 60'"
NEEDS_ROOT = pytest.mark.skipif(
    os.geteuid() != 0 or not shutil.which("setpriv"), reason="needs root and setpriv"
)


@contextlib.asynccontextmanager
async def job(words: Sequence[str], script: str, folder: Path):
    """Run a script that prints a pid; yield DWCP's process and that pid."""
    pipes = {"stdout": asyncio.subprocess.PIPE, "stderr": asyncio.subprocess.PIPE}
    process = await asyncio.create_subprocess_exec(
        *words, "sh", "-c", script, cwd=folder, env=CURRENT.env, **pipes
    )
    pid = int(await process.stdout.readline())
    try:
        yield process, pid
    finally:
        if is_running(pid):
            os.kill(pid, signal.SIGKILL)
        await process.communicate()


async def is_locked(node: WebNode) -> bool:
    return bool((await node.get("/consensus"))[1]["groups"][0]["locks"])


async def next_note(process: asyncio.subprocess.Process) -> str:
    return (await asyncio.wait_for(process.stderr.readline(), 20)).decode()


@pytest.mark.parametrize(
    ("script", "cause", "code"),
    [
        ("{tidy}; exit", signal.SIGTERM, 143),
        ("setsid {tidy} & wait", signal.SIGTERM, 143),
        ("{second_lock} {tidy}; exit", signal.SIGTERM, 143),
        ("{tidy}; exit", signal.SIGKILL, -signal.SIGKILL),
        ("(setsid {tidy} &); sleep 60", "lost lease", 3),
    ],
)
async def test_a_script_s_program_gets_one_sigterm_and_its_time(
    nodes, tmp_path, script, cause, code
):
    url = nodes[0].url
    script = script.format(tidy=TIDY, second_lock=shlex.join(lock_run("second", url)))
    async with job(lock_run("backup", url, "--ttl-s", "12"), script, tmp_path) as (process, pid):
        if cause == "lost lease":
            await nodes[0].post("/kv/locks/backup", {"value": "the next holder"})
        else:
            process.send_signal(cause)
        await until(lambda: process.returncode is not None, 20, "the end of DWCP")

        assert cause == signal.SIGKILL or not is_running(pid)
        await until(lambda: not is_running(pid), 20, "the program's end")
        assert ((tmp_path / "ended").read_text(), process.returncode) == ("tidy\n", code)


@pytest.mark.parametrize(
    ("script", "is_interrupted", "code"),
    [(f"{TIDY} & exit 7", False, 7), (f"setsid {TIDY} &", True, 143)],
    ids=["background", "daemon"],
)
async def test_what_a_script_leaves_behind_keeps_the_lock(
    nodes, tmp_path, script, is_interrupted, code
):
    async with job(lock_run("backup", nodes[0].url), script, tmp_path) as (process, pid):
        note = await next_note(process)
        assert "locks/backup is kept until" in note
        assert f"{pid} (python" in note
        assert await is_locked(nodes[0])

        os.kill(process.pid if is_interrupted else pid, signal.SIGTERM)

        assert await process.wait() == code
        assert (tmp_path / "ended").exists()
        assert not await is_locked(nodes[0])


@NEEDS_ROOT
@pytest.mark.parametrize("script", [f"exec {AS_NOBODY}", f"{AS_NOBODY}; exit"])
async def test_a_process_that_cannot_be_signalled_keeps_the_lock(nodes, tmp_path, script):
    words = [*MAY_NOT_KILL, *lock_run("backup", nodes[0].url, "--ttl-s", "3")]
    async with job(words, script, tmp_path) as (process, pid):
        process.send_signal(signal.SIGTSTP)
        assert "not suspended" in await next_note(process)

        process.terminate()
        assert f"have ended: {pid} (sleep)" in await next_note(process)
        await pause_s(3)  # a whole lease, and beyond the time to kill
        assert await is_locked(nodes[0])

        await nodes[0].post("/kv/locks/backup", {"value": "the next holder"})
        assert f"is lost, but processes of the command still run: {pid}" in await next_note(process)
        assert process.returncode is None


# A script's `timeout` moves itself and its command into a new process group.
SCRIPT_WITH_TIMEOUT = ["sh", "-c", 'timeout 100 "$@"; exit', "script"]


class Shell:
    """An interactive shell on a terminal of its own, with job control."""

    def __init__(self, screen: int, folder: Path) -> None:
        self._screen, self._folder = screen, folder
        self.shown = ""

    def type(self, keys: str) -> None:
        os.write(self._screen, keys.encode())

    def shows(self, text: str) -> bool:
        with contextlib.suppress(BlockingIOError):
            self.shown += os.read(self._screen, 65_536).decode()
        return text in self.shown

    def work_done(self) -> str:
        work = self._folder / "work"
        return work.read_text() if work.exists() else ""

    def worker_pid(self) -> int:
        return int((self._folder / "pid").read_text())

    async def start_worker(self, url: str, wrapper: Sequence[str]) -> None:
        """Run a job under a lock, whose child works for a minute or so."""
        script = (
            "echo $$ > pid; trap '' TSTP; trap 'echo cleanup >> work; exit 9' TERM; "
            "for _ in $(seq 6000); do echo step >> work; sleep 0.01; done & wait"
        )
        words = [*lock_run("backup", url), *wrapper, "sh", "-c", script]
        self.type(f"{shlex.join(words)}\n")
        await until(self.work_done, 60, "the job's start")

    async def suspend_worker(self, url: str, wrapper: Sequence[str] = ()) -> str:
        """Let a worker run until Ctrl-Z; return what it has done."""
        await self.start_worker(url, wrapper)
        return await self.press_ctrl_z()

    async def press_ctrl_z(self) -> str:
        self.shown = ""
        self.type("\x1a")
        await until(lambda: self.shows("Stopped"), 30, "the shell's prompt")
        await pause_s(0.1)  # a write that had begun
        work = self.work_done()
        await pause_s(0.3)
        assert self.work_done() == work
        return work


@pytest.fixture
async def shell(tmp_path: Path) -> AsyncIterator[Shell]:
    login = "import os; os.login_tty(0); os.execvp('bash', ['bash', '--norc', '--noediting', '-i'])"
    screen, terminal = pty.openpty()
    os.set_blocking(screen, False)
    environment = {**CURRENT.env, "LC_ALL": "C", "HISTFILE": os.devnull}
    bash = await asyncio.create_subprocess_exec(
        sys.executable, "-c", login, stdin=terminal, cwd=tmp_path, env=environment
    )
    try:
        yield Shell(screen, tmp_path)
    finally:
        os.close(screen)  # the hang-up ends the shell and its jobs
        os.close(terminal)
        await bash.wait()


async def test_ctrl_z_suspends_the_command_and_fg_resumes_it_under_its_lock(nodes, shell):
    work = await shell.suspend_worker(nodes[0].url)

    shell.type("fg\n")
    await until(lambda: shell.work_done() != work, 30, "more work")
    await shell.press_ctrl_z()

    shell.type("kill %1\n")
    await until(lambda: "cleanup" in shell.work_done(), 30, "an orderly end")


async def test_a_command_whose_lock_passed_on_during_ctrl_z_never_runs_again(nodes, shell):
    work = await shell.suspend_worker(nodes[0].url)
    await nodes[0].post("/kv/locks/backup", {"value": "the next holder"})

    shell.type('fg; echo "exit code $?"\n')
    await until(lambda: shell.shows("exit code 3"), 30, "the job's end")

    assert "locks/backup was lost while the command was suspended" in shell.shown
    assert shell.work_done() == work
    assert (await nodes[0].get("/kv/locks/backup"))[1]["value"] == "the next holder"


async def test_ctrl_c_ends_what_a_script_runs_under_timeout(nodes, shell):
    await shell.start_worker(nodes[0].url, SCRIPT_WITH_TIMEOUT)

    shell.type("\x03")
    shell.type('echo "exit code $?"\n')
    await until(lambda: shell.shows("exit code 143"), 30, "the job's end")

    work = shell.work_done()
    await pause_s(0.3)
    assert shell.work_done() == work


@pytest.mark.parametrize("inner", ["timeout", "second lock"])
async def test_job_control_reaches_the_command_s_other_process_groups(nodes, shell, inner):
    url = nodes[0].url
    wrapper = SCRIPT_WITH_TIMEOUT if inner == "timeout" else lock_run("second", url)
    work = await shell.suspend_worker(url, wrapper)

    shell.type("fg\n")
    await until(lambda: shell.work_done() != work, 30, "more work")
    work = await shell.press_ctrl_z()
    await nodes[0].post("/kv/locks/backup", {"value": "the next holder"})
    shell.type('fg; echo "exit code $?"\n')
    await until(lambda: shell.shows("exit code 3"), 30, "the job's end")

    await until(lambda: not is_running(shell.worker_pid()), 10, "the worker's end")
    assert shell.work_done() == work
