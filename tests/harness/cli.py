"""The command line, as a process of its own or in a thread."""

import asyncio
import shlex
import sys

from click.testing import CliRunner

from dwcp.cli import main


async def dwcp(*words):
    """Run a command and return its exit code and what it wrote."""
    running = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "dwcp", *words, stdout=asyncio.subprocess.PIPE
    )
    output, _ = await running.communicate()
    return running.returncode, output.decode()


async def typed(line, node=None, reply=None):
    """Run a command in a thread, where it reaches simulated nodes; return click's result."""
    words = [*shlex.split(line), *([f"--url={node.url}"] if node else [])]
    return await asyncio.to_thread(CliRunner().invoke, main, words, reply, catch_exceptions=False)
