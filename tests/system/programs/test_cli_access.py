"""What commands show to the nodes that they ask."""

import json
from collections.abc import Iterator
from pathlib import Path

import pytest
from click.testing import CliRunner

from dwcp.cli import main
from dwcp.client.http import NodeAccess
from tests.harness.canned_node import CannedNode


@pytest.fixture
def nodes(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> Iterator[list[CannedNode]]:
    """Two nodes, the first of which is not available; its token is saved."""
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    error = b'{"error": {"reason": "Unavailable", "message": "no leader"}}'
    with (
        CannedNode(503, error) as first,
        CannedNode(200, b'{"value": 7, "version": 1}') as second,
        first.answering(),
        second.answering(),
    ):
        run("context", "add", "eu", "--url", first.url, "--token", "secret")
        yield [first, second]


def run(*words: str) -> str:
    found = CliRunner().invoke(main, words)
    assert found.exit_code == 0, found.output
    return found.stdout


def test_a_saved_token_goes_to_no_other_node(nodes: list[CannedNode]) -> None:
    urls = ",".join(node.url for node in nodes)
    assert json.loads(run("kv", "get", "jobs/a", "--url", urls, "--json"))["value"] == 7
    assert [node.tokens for node in nodes] == [["Bearer secret"], [None]]


def test_authorities_alone_leave_saved_tokens_in_use(
    nodes: list[CannedNode], monkeypatch: pytest.MonkeyPatch, tmp_path: Path
) -> None:
    run("context", "add", "us", "--url", nodes[1].url, "--token", "secret")
    monkeypatch.setenv("DWCP_CA", str(tmp_path / "ca.pem"))
    run("kv", "get", "jobs/a")
    run("kv", "get", "jobs/a", "--token", "other")
    assert nodes[1].tokens == ["Bearer secret", "Bearer other"]


def test_authorities_that_are_given_go_before_saved_ones() -> None:
    saved = {"https://compute.example.com:1": NodeAccess("secret", Path("old.pem"))}
    found = NodeAccess(ca=Path("new.pem"), saved=saved).at("https://compute.example.com:1/")
    assert found == NodeAccess("secret", Path("new.pem"))
