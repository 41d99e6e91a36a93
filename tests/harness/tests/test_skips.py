"""`--fail-on-skip` fails a run for unexpected skips only."""

import subprocess
import sys

import pytest

from tests.harness.repository import ROOT


@pytest.mark.parametrize(
    ("source", "exit_code"),
    [
        ("def test(): pytest.skip('there is no promtool')", 1),
        ("pytest.importorskip('not_installed')", 1),
        ("def test(): pytest.skip('this kernel is older than 6.15')", 0),
    ],
)
def test_exit_code(source, exit_code, tmp_path, monkeypatch):
    (tmp_path / "test_skipped.py").write_text(f"import pytest\n{source}\n")
    (tmp_path / "test_passed.py").write_text("def test(): pass\n")
    monkeypatch.setenv("PYTEST_DISABLE_PLUGIN_AUTOLOAD", "1")
    monkeypatch.setenv("PYTHONPATH", str(ROOT))
    command = [sys.executable, "-m", "pytest", "-p", "tests.harness.skips", "--fail-on-skip"]

    result = subprocess.run(command, cwd=tmp_path, capture_output=True, text=True, check=False)

    assert result.returncode == exit_code, result.stdout + result.stderr
    assert ("UNEXPECTED SKIP" in result.stdout) == bool(exit_code)
