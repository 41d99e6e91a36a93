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
NEIGHBOURS = """
import logging, os, sys
import click, structlog
from click.testing import CliRunner
from structlog.testing import capture_logs
from dwcp.node.logs import configure_logs

log = structlog.get_logger()
command = click.Command("command")

def test_a_command_sets_its_process_up():
    configure_logs(as_json=False, level="error")
    log.error("first")
    os.environ["SECRET_OF_A_FILE"] = "x"
    CliRunner().invoke(command, ["--help"])

def test_events_are_captured():
    with capture_logs() as events:
        log.info("second")
    assert events

def test_libraries_and_crashes_are_logged_as_before():
    assert logging.getLogger("aiokafka").isEnabledFor(logging.WARNING)
    assert sys.excepthook.__module__ != configure_logs.__module__

def test_the_environment_is_as_before():
    assert "SECRET_OF_A_FILE" not in os.environ

def test_help_has_the_names_of_this_context():
    assert CliRunner().invoke(command, ["-h"], help_option_names=["-h"]).exit_code == 0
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


def test_what_a_command_does_to_its_process_ends_with_the_test(project):
    (project / "tests/unit/test_samples.py").write_text(NEIGHBOURS)

    (run,) = json.loads(flakes(project, "--runs", "1", "tests/unit").stdout)["runs"]

    assert not run["failures"]


def test_runs_that_pass_leave_nothing(project):
    done = flakes(project, "--runs", "2", "tests/unit", "-k", "a_day")

    assert (done.returncode, len(json.loads(done.stdout)["runs"])) == (0, 2)
    assert not list(project.glob("dwcp-flakes-*"))
