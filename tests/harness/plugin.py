"""Runs the examples of `dwcp.testing`, and the tutorial's test, as a project of its own."""

import os
import shutil
import subprocess
import sys

from tests.harness.markdown import saved_files
from tests.harness.repository import ROOT


def run_example(folder, python=sys.executable, **variables):
    """Return pytest's output; fails unless the examples pass."""
    for name in ("test_two_regions.py", "test_faust_shop.py", "faust_shop.py"):
        shutil.copy(ROOT / "examples" / name, folder)
    for name, code in saved_files((ROOT / "docs" / "tutorial.md").read_text()).items():
        (folder / name).write_text(code)
    variables |= {"PYTHONPATH": "", "DWCP_TEST_BACKEND": "auto"}  # no dwcp_client
    command = [python, "-m", "pytest", "--basetemp", "regions"]
    done = subprocess.run(
        command, cwd=folder, env=os.environ | variables, capture_output=True, text=True, check=False
    )
    assert done.returncode == 0, done.stdout + done.stderr
    assert "test_report.py ." in done.stdout
    return done.stdout
