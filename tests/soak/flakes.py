"""`make flakes`: repeat tests under CPU load, and keep the logs of each run that fails."""

import contextlib
import os
import shutil
import subprocess
import sys
import tempfile
import time
from pathlib import Path

import click
import pytest
from rich.progress import track

from dwcp.cli.output import console, emit_json, json_option

# It ends with its parent, however that ends.
BUSY_LOOP = "import os, sys\nwhile os.getppid() == int(sys.argv[1]): sum(range(100_000))"


@click.command(
    context_settings={"ignore_unknown_options": True},
    epilog='Example: make flakes ARGS="--runs 10 tests/system/mirror -k failover"',
)
@click.option("--runs", type=click.IntRange(1), default=5, show_default=True)
@click.option("--busy-loops", type=click.IntRange(0), default=1, show_default=True)
@click.argument("pytest_arguments", nargs=-1, required=True, type=click.UNPROCESSED)
@json_option
def main(runs, busy_loops, pytest_arguments, as_json):
    """Repeat the tests that PYTEST_ARGUMENTS select. Exit code 1 if any run fails."""
    with cpu_load(busy_loops):
        numbers = track(range(1, runs + 1), "runs", console=console, transient=True)
        results = [run_tests(number, pytest_arguments) for number in numbers]
    failed = sum(bool(result["logs"]) for result in results)
    console.print(f"{failed} of {runs} runs failed")
    if as_json:
        emit_json({"failed": failed, "runs": results})
    sys.exit(1 if failed else 0)


@contextlib.contextmanager
def cpu_load(process_count):
    with contextlib.ExitStack() as stack:
        for _ in range(process_count):
            command = [sys.executable, "-c", BUSY_LOOP, str(os.getpid())]
            stack.callback(stack.enter_context(subprocess.Popen(command)).kill)
        yield


def run_tests(number, arguments):
    """Run pytest once; its output and the tests' folders stay only if it fails."""
    folder = Path(tempfile.mkdtemp(prefix="dwcp-flakes-"))
    log_path, began_s = folder / "pytest.log", time.monotonic()
    command = [sys.executable, "-m", "pytest", f"--basetemp={folder / 'tests'}", *arguments]
    with log_path.open("w") as log:
        code = subprocess.call(command, stdout=log, stderr=subprocess.STDOUT)
    seconds = round(time.monotonic() - began_s)
    lines = log_path.read_text(errors="replace").splitlines()
    if code in (pytest.ExitCode.USAGE_ERROR, pytest.ExitCode.NO_TESTS_COLLECTED):
        shutil.rmtree(folder)
        raise click.UsageError("pytest ran no test:\n" + "\n".join(lines[-5:]))
    failures = [line for line in lines if line.startswith(("FAILED ", "ERROR "))]
    if code == 0:
        shutil.rmtree(folder)
    outcome = f"failed; logs in {folder}" if code else "passed"
    console.print(f"run {number}, {seconds} s: {outcome}", *failures, sep="\n  ", markup=False)
    return {"seconds": seconds, "failures": failures, "logs": str(folder) if code else None}


if __name__ == "__main__":
    main()
