"""The command line, as a process of its own."""

import asyncio
import sys


async def dwcp(*words):
    """Run a command and return its exit code and what it wrote."""
    running = await asyncio.create_subprocess_exec(
        sys.executable, "-m", "dwcp", *words, stdout=asyncio.subprocess.PIPE
    )
    output, _ = await running.communicate()
    return running.returncode, output.decode()
