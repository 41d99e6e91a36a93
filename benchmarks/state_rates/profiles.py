"""Samples the nodes' stacks with py-spy, into files that flame graph tools read."""

import asyncio
import contextlib
import signal
import sys
from collections import Counter
from collections.abc import AsyncIterator, Mapping
from pathlib import Path
from typing import Final

from benchmarks.state_rates.tools import tool

SAMPLES_PER_S: Final = 200
FUNCTIONS_SHOWN: Final = 12


@contextlib.asynccontextmanager
async def sampling(pids: Mapping[Path, int]) -> AsyncIterator[None]:
    """Write each process's stacks to its file, and print where most samples end."""
    command = [str(tool("py-spy")), "record", "--nonblocking", "--function", "--format=raw"]
    samplers = [
        await asyncio.create_subprocess_exec(
            *command,
            f"--rate={SAMPLES_PER_S}",
            f"--pid={pid}",
            f"--output={path}",
            stdout=asyncio.subprocess.DEVNULL,
        )
        for path, pid in pids.items()
    ]
    try:
        yield
    finally:
        for sampler in samplers:
            with contextlib.suppress(ProcessLookupError):  # it has said why
                sampler.send_signal(signal.SIGINT)
            await sampler.wait()
    for path in pids:
        _show(path)


def _show(path: Path) -> None:
    samples: Counter[str] = Counter()
    for line in path.read_text().splitlines() if path.exists() else ():
        stack, _, count = line.rpartition(" ")
        samples[stack.rpartition(";")[2]] += int(count)
    print(f"{path}: {samples.total():,} samples", file=sys.stderr)
    for function, own_count in samples.most_common(FUNCTIONS_SHOWN):
        print(f"{own_count / samples.total():7.1%} {function}", file=sys.stderr)
