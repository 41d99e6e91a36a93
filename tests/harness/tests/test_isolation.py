"""A test fails for its own leaks and sockets, and `make flakes` keeps the logs of a failure."""

import json
import os
import shutil
import subprocess
import sys
from pathlib import Path

import pytest

from tests.harness.repository import ROOT

SAMPLES = """
import asyncio, socket, subprocess, time

def test_socket():
    with socket.socket() as listener:
        listener.bind(("127.0.0.1", 0))

def test_process():
    subprocess.run(["true"])

def test_hypothesis_finds_the_repository():
    subprocess.run(["git", "rev-parse", "--show-toplevel"])

def test_file_in_a_cycle():
    cycle = [open(__file__)]
    cycle.append(cycle)

async def test_task():
    global task
    task = asyncio.ensure_future(asyncio.Event().wait())

async def test_a_day_passes_at_once():
    await asyncio.sleep(86_400)
    assert time.monotonic() == 86_400
"""


@pytest.fixture
def project(tmp_path):
    """Return a folder with our settings of pytest and the samples as its unit tests."""
    (tmp_path / "tests/unit").mkdir(parents=True)
    (tmp_path / "tests/unit/test_samples.py").write_text(SAMPLES)
    shutil.copy(ROOT / "pyproject.toml", tmp_path)
    return tmp_path


def flakes(project, *arguments):
    command = [sys.executable, "-m", "tests.soak.flakes", "--json", *arguments]
    command += ["-p", "tests.harness.isolation"]
    environment = os.environ | {"PYTHONPATH": str(ROOT), "TMPDIR": str(project)}
    return subprocess.run(command, cwd=project, env=environment, capture_output=True, check=False)


def test_each_offender_fails_alone_and_its_log_is_kept(project):
    done = flakes(project, "--runs", "1", "tests/unit")

    (run,) = json.loads(done.stdout)["runs"]
    failed = {line.split()[1].partition("::")[2] for line in run["failures"]}
    assert done.returncode == 1
    assert failed == {"test_socket", "test_process", "test_file_in_a_cycle", "test_task"}
    assert "belongs in tests/system" in (Path(run["logs"]) / "pytest.log").read_text()


def test_runs_that_pass_leave_nothing(project):
    done = flakes(project, "--runs", "2", "tests/unit", "-k", "a_day")

    assert (done.returncode, len(json.loads(done.stdout)["runs"])) == (0, 2)
    assert not list(project.glob("dwcp-flakes-*"))
