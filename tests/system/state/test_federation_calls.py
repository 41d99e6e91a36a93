"""The example makes every call of the federation, and checks the answers itself."""

import os
import subprocess
import sys

import pytest

from tests.harness.repository import ROOT


@pytest.mark.timeout(600)
def test_every_call_answers_as_the_example_says() -> None:
    subprocess.run(
        [sys.executable, "examples/02_federation.py"],
        cwd=ROOT,
        env={**os.environ, "PYTHONPATH": "clients/python"},
        check=True,
    )
