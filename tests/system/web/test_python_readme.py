"""The program in the Python client's README prints what it says."""

import asyncio
import sys

from tests.harness.markdown import fenced
from tests.harness.repository import ROOT


async def test_the_program_prints_what_its_comment_says(node):
    package = ROOT / "clients/python"
    (program,) = fenced((package / "README.md").read_text(), "python")
    program = program.replace("http://127.0.0.1:6066", node.url)

    process = await asyncio.create_subprocess_exec(
        sys.executable, "-c", program, cwd=package, stdout=asyncio.subprocess.PIPE
    )
    printed, _ = await process.communicate()

    assert f"  # {printed.decode().strip()}\n" in program
