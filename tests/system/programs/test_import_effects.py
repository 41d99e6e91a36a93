"""A service that imports DWCP keeps its libraries and its process as they were."""

import subprocess
import sys

from tests.harness.repository import ROOT


def test_importing_every_shipped_module_changes_nothing():
    command = [sys.executable, "-m", "tests.harness.import_effects"]

    ended = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=False)

    assert ended.returncode == 0, ended.stderr
    assert ended.stdout.splitlines() == []
