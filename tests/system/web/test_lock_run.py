"""`dwcp lock run` and the processes that it starts."""

import asyncio
import signal
import sys
from pathlib import Path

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
