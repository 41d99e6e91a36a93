"""What `dwcp up` makes of the merge rules that scripts and old data ask for."""

import pytest
from click.testing import CliRunner

from dwcp import local
from dwcp.cli import main
from schemas.errors import NodeError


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


@pytest.mark.parametrize("has_data", [False, True])
def test_old_data_gets_the_defaults_but_keeps_admitting_unlisted_regions(folder, has_data):
    if has_data:
        (folder / "east" / "kafka").mkdir(parents=True)
        (folder / "merge-rules.txt").write_text("1\n")

    with pytest.raises(NodeError, match="did not start"):
        local.start_local(folder, local.Wanted(["east"]))

    assert local.node_settings(folder) == {"link": {"members_only": not has_data}}
