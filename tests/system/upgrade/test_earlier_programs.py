"""The tests of what 0.4.0's programs rely on also pass in that release."""

import shutil
import subprocess
import sys

from tests.harness.releases import FIFTH, unpack_release
from tests.harness.repository import ROOT

TESTS = "tests/simulation/network/test_earlier_programs.py"


def test_the_release_behaves_as_its_tests_claim(tmp_path):
    release = unpack_release(FIFTH, tmp_path)
    shutil.copy(ROOT / TESTS, release.root / TESTS)

    command = [sys.executable, "-m", "pytest", f"--basetemp={tmp_path / 'runs'}", TESTS]
    done = subprocess.run(
        command, cwd=release.root, env=release.env, capture_output=True, text=True, check=False
    )

    assert done.returncode == 0, done.stdout + done.stderr
