"""`dwcp federation evict` asks a person first, and never a script."""

from importlib import import_module
from unittest.mock import AsyncMock

import pytest
from click.testing import CliRunner

from schemas.errors import NodeError

commands = import_module("dwcp.cli.federation")
WORDS = ["evict", "b", "--url", "http://127.0.0.1:1"]


@pytest.fixture
def post(monkeypatch):
    post = AsyncMock(return_value={"in": "a", "region": "b", "state": "evicted", "addresses": []})
    monkeypatch.setattr(commands, "post_json", post)
    return post


@pytest.mark.parametrize(("reply", "is_evicted"), [("y\n", True), ("\n", False), ("", False)])
@pytest.mark.parametrize(
    ("known", "said"),
    [
        ({"peers": [{"region": "b", "links": [{"state": "up"}]}]}, "b still answers"),
        ({"peers": [], "regions": [{"region": "b", "has_route": True}]}, "b still answers"),
        ({"peers": [{"region": "b", "links": [{"state": "down"}]}]}, "may only be cut off"),
        (NodeError("no right to read"), "Cannot tell"),
    ],
)
def test_a_person_is_told_whether_it_answers(monkeypatch, post, known, said, reply, is_evicted):
    monkeypatch.setattr(commands, "_is_at_terminal", lambda: True)
    monkeypatch.setattr(commands, "get_json", AsyncMock(side_effect=[known]))

    result = CliRunner().invoke(commands.federation, WORDS, input=reply)

    assert said in result.stderr
    assert post.called == (result.exit_code == 0) == is_evicted


def test_nobody_is_asked_without_a_terminal_or_with_yes(monkeypatch, post):
    assert CliRunner().invoke(commands.federation, WORDS).exit_code == 0
    monkeypatch.setattr(commands, "_is_at_terminal", lambda: True)
    assert CliRunner().invoke(commands.federation, [*WORDS, "--yes"]).exit_code == 0

    assert post.call_count == 2
