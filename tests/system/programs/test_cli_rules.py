"""Which merge rules `dwcp up` chooses, and how commands and the console show them."""

import json
from unittest.mock import Mock

import pytest
from click.testing import CliRunner

from dwcp import local
from dwcp.cli import main
from schemas.errors import NodeError
from streams.state.gossip.rules_switch import RulesSwitch
from streams.web.console.merging import _lowest_rules
from tests.harness.canned_node import CannedNode
from tests.harness.statuses import STATUS, health

RULES = {"setting": 2, "in_force": 2, "notes": [], "troubles": []}


@pytest.mark.parametrize(
    ("has_data", "asked", "expected"),
    [(False, None, 2), (False, 1, 1), (True, None, 1), (True, 2, 2)],
)
def test_up_keeps_the_rules_of_its_data_unless_asked(
    tmp_path, monkeypatch, has_data, asked, expected
):
    monkeypatch.setattr("sys.executable", "/bin/false")
    if has_data:
        (tmp_path / "east" / "kafka").mkdir(parents=True)
    for merge_rules in (asked, None):
        with pytest.raises(NodeError, match="did not start"):
            local.start_local(tmp_path, local.Wanted(["east"], merge_rules=merge_rules))
        (tmp_path / "east" / "kafka").mkdir(parents=True, exist_ok=True)
        assert local.local_rules(tmp_path) == expected
        assert local.node_settings(tmp_path)["link"] == {"members_only": not has_data}


def test_status_shows_the_rules_and_who_has_not_switched():
    status = STATUS | {"merge_rules": RULES | {"notes": ["region [b] is behind"]}}
    with CannedNode(200, json.dumps(status).encode()) as node, node.answering():
        found = CliRunner().invoke(main, ["status", "--url", node.url, "--check"])
    assert "merge rules: 2\n    region [b] is behind\n" in found.stdout
    assert found.exit_code == 0


def test_only_waiting_degrades_health():
    def problems(**changed):
        return RulesSwitch.problems(Mock(to_json=lambda: RULES | changed))

    assert health(problems(notes=["a note"])) == {}
    assert health(problems(troubles=["wait"])) == {"state": ("degraded", "wait")}


def test_the_console_shows_the_node_that_is_furthest_behind():
    views = [{"merge_rules": RULES | {"in_force": rules}} for rules in (2, None, 1)]
    assert _lowest_rules([{}, *views])["in_force"] == 1
