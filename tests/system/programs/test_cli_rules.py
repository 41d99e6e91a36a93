"""What `dwcp up` makes of the merge rules that scripts and old data ask for."""

import pytest
from click.testing import CliRunner

from dwcp.cli import main


@pytest.fixture
def folder(tmp_path, monkeypatch):
    """That of `dwcp up`, whose background process ends at once."""
    monkeypatch.setattr("dwcp.local.local_folder", lambda: tmp_path)
    monkeypatch.setattr("dwcp.cli.up._prepare", lambda *_: None)
    monkeypatch.setattr("sys.executable", "/bin/false")
    return tmp_path


@pytest.mark.usefixtures("folder")
@pytest.mark.parametrize(("rules", "said"), [("2", "did not start"), ("1", "leave it out")])
def test_up_accepts_only_merge_rules_2(rules, said):
    assert said in CliRunner().invoke(main, ["up", "--merge-rules", rules]).output
    assert "merge-rules" not in CliRunner().invoke(main, ["up", "--help"]).output
