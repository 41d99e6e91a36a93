"""`dwcp federation evict` warns at a terminal, and asks nothing."""

import os
from importlib import import_module
from unittest.mock import AsyncMock, Mock

import pytest
from click.testing import CliRunner

from dwcp.cli import terminal
from schemas.errors import NodeError

commands = import_module("dwcp.cli.federation")
WORDS = ["evict", "b", "--url", "http://127.0.0.1:1"]


@pytest.fixture
def post(monkeypatch):
    post = AsyncMock(return_value={"in": "a", "region": "b", "state": "evicted", "addresses": []})
    monkeypatch.setattr(commands, "post_json", post)
    return post


@pytest.mark.parametrize("is_evicted", [True, False])
@pytest.mark.parametrize(
    ("known", "said"),
    [
        (
            {"peers": [{"region": "b", "links": [{"state": "up"}]}], "regions": []},
            "b still answers",
        ),
        ({"peers": [], "regions": [{"region": "b", "has_route": True}]}, "b still answers"),
        (
            {"peers": [{"region": "b", "links": [{"state": "down"}]}], "regions": []},
            "may only be cut off",
        ),
        (NodeError("no right to read"), "Cannot tell"),
    ],
)
def test_a_person_is_told_whether_it_answers(monkeypatch, post, known, said, is_evicted):
    sleep = Mock(side_effect=None if is_evicted else KeyboardInterrupt)
    monkeypatch.setattr(terminal, "time", Mock(sleep=sleep))
    monkeypatch.setattr(terminal, "is_at_terminal", lambda: True)
    monkeypatch.setattr(commands, "get_json", AsyncMock(side_effect=[known]))

    result = CliRunner().invoke(commands.federation, WORDS)

    sleep.assert_called_once_with(5)
    assert said in result.stderr
    assert (post.called, result.exit_code) == (is_evicted, 0 if is_evicted else 1)
    assert ("b was not evicted" in result.stderr) == (not is_evicted)


def test_nobody_waits_without_a_terminal_or_with_yes(monkeypatch, post):
    monkeypatch.setattr(terminal, "time", Mock(sleep=Mock(side_effect=KeyboardInterrupt)))
    assert CliRunner().invoke(commands.federation, WORDS).exit_code == 0
    monkeypatch.setattr(terminal, "is_at_terminal", lambda: True)
    assert CliRunner().invoke(commands.federation, [*WORDS, "--yes"]).exit_code == 0
    assert CliRunner().invoke(commands.federation, [*WORDS, "--json"]).exit_code == 0

    assert post.call_count == 3


@pytest.mark.parametrize("script", [None, "stdin", "stdout", "stderr", "background", "detached"])
def test_only_a_foreground_job_without_redirections_is_at_a_terminal(monkeypatch, script):
    names = ("stdin", "stdout", "stderr")
    streams = {name: Mock(isatty=Mock(return_value=name != script)) for name in names}
    foreground = {"background": -1, "detached": OSError()}.get(script, os.getpgrp())
    monkeypatch.setattr(terminal, "sys", Mock(**streams))
    monkeypatch.setattr(os, "tcgetpgrp", Mock(side_effect=[foreground]))

    assert terminal.is_at_terminal() == (script is None)


@pytest.mark.parametrize(("command", "field"), [("evict", "if_silent"), ("join", "from_file")])
def test_a_flag_reaches_the_node(post, command, field):
    words = [command, *WORDS[1:]]
    CliRunner().invoke(commands.federation, words)
    CliRunner().invoke(commands.federation, [*words, f"--{field.replace('_', '-')}"])

    assert [call.args[2][field] for call in post.call_args_list] == [False, True]
