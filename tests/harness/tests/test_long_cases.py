"""`long_except` keeps just the named cases in CI."""

import subprocess
import sys

import pytest

from tests.harness.repository import ROOT

SOURCE = """
import pytest

@pytest.mark.long_except(*{patterns})
@pytest.mark.parametrize("size", [1, 2])
@pytest.mark.parametrize("route", ["linked", "direct"])
def test(route, size):
    assert (route, size) != ("linked", 2)
"""


@pytest.mark.parametrize(
    ("patterns", "exit_code", "text"),
    [
        (["linked-1", "direct-*"], 0, "3 passed, 1 deselected"),
        (["linked-1", "renamed-*"], 2, "long_except names 'renamed-*'"),
    ],
)
def test_a_run_without_long_tests(patterns, exit_code, text, tmp_path, monkeypatch):
    (tmp_path / "test_cases.py").write_text(SOURCE.format(patterns=patterns))
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    command = [sys.executable, "-m", "pytest", "-p", "tests.harness.long_cases", "-m", "not long"]

    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert result.returncode == exit_code, result.stdout + result.stderr
    assert text in result.stdout
