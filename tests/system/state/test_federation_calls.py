"""The example makes every call of the federation, and checks the answers itself."""

import subprocess
import sys

import pytest

from tests.harness.releases import CURRENT
from tests.harness.repository import ROOT


@pytest.mark.long("test_service_calls.py")
def test_every_call_answers_as_the_example_says() -> None:
    subprocess.run(
        [sys.executable, "examples/02_federation.py"],
        cwd=ROOT,
        env=CURRENT.env,
        check=True,
    )
