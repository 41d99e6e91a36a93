"""What `make` lists, installs and refuses."""

import os
import re
import shutil
import subprocess
import sys

import pytest

from tests.harness.repository import ROOT

TARGETS = set(re.findall(r"^([\w-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE))


def make(*words, **variables):
    # Without the MAKEFLAGS of the `make test` that runs us.
    environment = {"PATH": os.environ["PATH"], **variables}
    command = [shutil.which("make"), *words]
    return subprocess.run(
        command, cwd=ROOT, env=environment, capture_output=True, text=True, check=False
    )


def test_help_lists_every_target_and_the_everyday_ones_first():
    listed = re.findall(r"^  (\S+) ", make().stdout, re.MULTILINE)

    assert listed[:5] == ["demo", "test", "check", "format", "setup"]
    assert sorted(listed) == sorted(TARGETS)


def test_every_target_is_phony():
    phony = re.search(r"^\.PHONY:(.*)", make("--print-data-base").stdout, re.MULTILINE)

    assert set(phony[1].split()) == TARGETS


@pytest.mark.parametrize(
    ("target", "extras"),
    [("demo", []), ("test", ["quick-tests"]), ("test-slow", ["quick-tests", "dev", "kerberos"])],
)
def test_a_target_installs_only_what_it_needs(target, extras, tmp_path):
    commands = make("--dry-run", target, f"VENV={tmp_path}").stdout

    assert re.findall(r"--editable '\.\[(.*)\]'", commands) == extras


def release_check(folder, stages):
    """Run it with a `make` whose mutants survive, and whose container tests skip."""
    stand_in = folder / "make"
    stand_in.write_text(
        '#!/bin/sh\ncase "$2" in mutants) exit 1;; test-containers) echo SKIPPED;; esac\n'
    )
    stand_in.chmod(0o755)
    environment = {"PATH": f"{folder}:{os.environ['PATH']}", "STAGES": stages}
    command = [shutil.which("bash"), ROOT / ".ci/release-check"]
    return subprocess.run(command, env=environment, capture_output=True, text=True, check=False)


def test_a_release_check_goes_on_after_a_failure_and_takes_no_skip_for_a_pass(tmp_path):
    done = release_check(tmp_path, "mutants containers installs")

    results = dict(re.findall(r"^(\S+) +(\w+) in \d+ min$", done.stdout, re.MULTILINE))
    assert results == {"mutants": "FAILED", "containers": "FAILED", "installs": "passed"}
    assert done.returncode == 1


def test_a_release_check_refuses_an_unknown_stage_before_it_runs_any(tmp_path):
    done = release_check(tmp_path, "installs mutant")

    assert (done.returncode, done.stdout) == (2, "")
    assert '"mutant", which is no stage' in done.stderr


@pytest.mark.parametrize("python", ["CPython 3.9.6", "CPython 3.15.0", "PyPy 3.11.13"])
def test_an_unsupported_python_is_named_before_anything_is_installed(python, tmp_path):
    implementation, version = python.split()
    (tmp_path / "platform.py").write_text(
        f"python_implementation = lambda: {implementation!r}\npython_version = lambda: {version!r}"
    )
    venv = tmp_path / "venv"

    done = make("demo", f"VENV={venv}", f"PYTHON={sys.executable}", PYTHONPATH=str(tmp_path))

    assert f"3.11 to 3.14, but {sys.executable} is {python}" in done.stderr
    assert done.returncode
    assert not venv.exists()
