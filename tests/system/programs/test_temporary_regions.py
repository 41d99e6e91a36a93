"""`dwcp up --temporary`, and Go's `dwcptest` on top of it: nothing outlives the caller."""

import contextlib
import json
import os
import shutil
import signal
import subprocess
import sys
from pathlib import Path

import psutil
import pytest

from tests.harness import stock_avro
from tests.harness.regions import running
from tests.harness.repository import ROOT
from tests.harness.schema_registry import SchemaRegistry
from tests.harness.waiting import is_gone, wait_until

UP = [sys.executable, "-m", "dwcp", "up", "--temporary", "--json"]
PACKAGE = ROOT / "clients" / "go" / "dwcptest"
PIPES = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE, "text": True}
GO = shutil.which("go")
needs_go = pytest.mark.skipif(not GO, reason="Go is not installed")


@pytest.fixture
def scratch(tmp_path):
    """Where the regions of a process with `variables` put everything."""
    (folder := tmp_path / "scratch").mkdir()
    return folder


@pytest.fixture
def variables(scratch):
    path = f"{Path(sys.executable).parent}{os.pathsep}{os.environ['PATH']}"
    return os.environ | {"TMPDIR": str(scratch), "XDG_DATA_HOME": str(scratch), "PATH": path}


@contextlib.contextmanager
def leaving_nothing(process, scratch):
    """Check that the process's descendants and their files go away after the block."""
    pids = [child.pid for child in psutil.Process(process.pid).children(recursive=True)]
    assert pids
    assert any(scratch.iterdir())
    yield
    wait_until(lambda: all(map(is_gone, pids)), 90, "the end of all processes")
    assert list(scratch.iterdir()) == []


@pytest.mark.parametrize("is_killed", [False, True])
def test_nothing_stays_if_the_caller_goes_during_the_start(scratch, variables, is_killed):
    with subprocess.Popen([*UP, "--regions=east"], env=variables, **PIPES) as up:
        wait_until(lambda: any(scratch.glob("*/up.pid")), 60, "the background process")
        with leaving_nothing(up, scratch):
            if is_killed:
                up.kill()
            else:
                assert (
                    "standard input closed" in json.loads(up.communicate()[0])["error"]["message"]
                )


@needs_go
def test_go_package_against_a_scripted_command():
    subprocess.run([GO, "test", "-count=1", "-vet=off"], cwd=PACKAGE, check=True)


@pytest.mark.long("test_fixture_registry.py, and test_cli_local.py for the options")
@pytest.mark.timeout(400)
def test_one_region_starts_a_registry_and_the_other_is_given_one(tmp_path, scratch, variables):
    with running(SchemaRegistry(tmp_path)) as given:
        command = [*UP, "--registry", f"--registry-url=us-east={given.url}"]
        with subprocess.Popen(command, env=variables, **PIPES) as up:
            west, east = json.loads(up.stdout.readline())["regions"]
            assert east["registry"] == given.url != west["registry"]
            stock_avro.put("eu-west", west["bootstrap"], west["registry"], "vm-1", '{"n":1}')
            assert stock_avro.merged_document(east["bootstrap"], given.url, "vm-1") == '{"n":1}'
            with leaving_nothing(up, scratch):
                up.send_signal(signal.SIGINT)
                assert (up.stdout.read(), up.wait()) == ("", 0)


@pytest.fixture(scope="module")
def go_tests(tmp_path_factory):
    program = tmp_path_factory.mktemp("go") / "tests"
    subprocess.run([GO, "test", "-c", "-tags=live", "-o", program], cwd=PACKAGE, check=True)
    return program


@needs_go
@pytest.mark.long("test_go_package_against_a_scripted_command")
@pytest.mark.timeout(400)
def test_parallel_go_tests_cut_and_heal_their_own_regions(go_tests, scratch, variables):
    command = [go_tests, "-test.run=TestLiveCut", "-test.parallel=2", "-test.v"]
    subprocess.run(command, env=variables, check=True)

    assert list(scratch.iterdir()) == []


@needs_go
@pytest.mark.long("test_nothing_stays_if_the_caller_goes_during_the_start")
@pytest.mark.timeout(400)
@pytest.mark.parametrize("end", ["kill", "kill_group", "panic"])
def test_nothing_outlives_a_go_test(go_tests, scratch, variables, end):
    command = [go_tests, "-test.run=TestLiveHang"]
    variables |= {"DWCPTEST_HANG": "registry" if end == "kill" else "plain"}
    with subprocess.Popen(command, env=variables, start_new_session=True, **PIPES) as test:
        assert test.stdout.readline() == "started\n"
        with leaving_nothing(test, scratch):
            if end == "kill":
                test.kill()
            elif end == "kill_group":
                os.killpg(test.pid, signal.SIGKILL)
            else:
                test.stdin.close()
            assert test.wait() != 0
