"""Samples the nodes' stacks with py-spy, into files that flame graph tools read."""

import asyncio
import contextlib
import re
import signal
import sys
from collections import Counter
from collections.abc import AsyncIterator, Mapping
from pathlib import Path
from typing import Final

from benchmarks.state_rates.tools import tool

SAMPLES_PER_S: Final = 200
FUNCTIONS_SHOWN: Final = 12
KINDS: Final = {
    "merging": r"state/(crdt|rules)/|schemas/(changes|patching|lifetimes)",
    "bytes": r"transport/hde/|compression\.py|ssl\.py|asyncio/streams|producer/batches\.py",
    "between stages": r"streams/state/|schemas/|connectors/(log|records|batches)|batch_delivery",
    "requests and frames": r"connectors/|aiokafka/|transport/",
    "the loop and its threads": r"asyncio/|concurrent/|threading\.py|selectors\.py",
    "the garbage collector": r"node/heap\.py",
    "the rest": r"",
}
"""The kind of work in a sample is the first that matches the file of its innermost frame."""


@contextlib.asynccontextmanager
async def sampling(pids: Mapping[Path, int]) -> AsyncIterator[None]:
    """Write each process's stacks to its file, and print what kinds of work they show."""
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
    by_kind: Counter[str] = Counter()
    for function, own_count in samples.items():
        by_kind[next(kind for kind in KINDS if re.search(KINDS[kind], function))] += own_count
    for kind, kind_count in by_kind.most_common():
        print(f"{kind_count / samples.total():7.1%} all of {kind}", file=sys.stderr)
    for function, own_count in samples.most_common(FUNCTIONS_SHOWN):
        print(f"{own_count / samples.total():7.1%} {function}", file=sys.stderr)
