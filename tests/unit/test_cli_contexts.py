"""Every command with --region takes a saved context, also one named like a region of `dwcp up`."""

import os

import aiohttp
import click
import pytest
from click.testing import CliRunner

from dwcp.cli import main
from tests.harness.reference.commands import all_commands

# Their --region gives a name to something, and they ask no node.
NAMING = {
    "certs issue",
    "certs rotate",
    "config import",
    "kafka acls",
    "mirror doctor",
    "mirror run",
}
COMMANDS = {
    name.removeprefix("dwcp "): command
    for name, command in all_commands()
    if any("--region" in option.opts for option in command.params)
}
# What a command needs before it asks, where its required parameters do not tell.
WORDS = {
    "config diff": "eu-west.yaml",
    "failback": "--from eu-west --to us-east",  # asks the region of --from first
    "failover": "--from us-east --to west",
    "federation leave": "us-east",
    "kv load": "keys.jsonl",
    "log promote": "--all --from us-east --to west",
    "mirror failback": "--all --to west",
    "mirror failover": "--all --to west",
    "mirror translate": "orders 0:1 --from us-east --to west",
    "moves cancel": "--all",
    "state restore": "state.jsonl --config eu-west.yaml",
    "state undo": "--prefix vm --to 2020-01-02T15:04:05Z",
    **{f"state {verb}": "vm /n=1" for verb in ("add", "concurrent", "discard", "insert", "patch")},
}
LOCAL = {"region": "eu-west", "url": "http://127.0.0.1:1", "bootstrap": "127.0.0.1:2"}
SAVED_URL = "https://eu.example.com:6066"


class Asked(BaseException):
    """Ends a command at its first request."""


@pytest.fixture(autouse=True)
def _contexts(monkeypatch, tmp_path):
    def request(_session, _method, url, **_):
        raise Asked(str(url))

    monkeypatch.chdir(tmp_path)
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setattr(aiohttp.ClientSession, "_request", request)
    monkeypatch.setattr("dwcp.local.find_local", lambda _: {"regions": [LOCAL]})
    (tmp_path / "eu-west.yaml").write_text("region: eu-west")
    (tmp_path / "keys.jsonl").write_text('{"key": "jobs/a", "value": 1, "version": 1}')
    (tmp_path / "state.jsonl").write_text("")
    run(f"context add eu-west --url {SAVED_URL}")
    run("context add us-east --url https://us.example.com:6066")


def run(line):
    return CliRunner().invoke(main, line.split(), input="")


def required_words(command):
    for option in command.params:
        if option.required and "--region" not in option.opts:
            yield from option.opts[:1] * isinstance(option, click.Option)
            yield "1"


@pytest.mark.parametrize("name", sorted(COMMANDS.keys() - NAMING))
def test_a_command_asks_the_node_of_the_context(name):
    words = WORDS.get(name, " ".join(required_words(COMMANDS[name])))

    with pytest.raises(Asked, match=SAVED_URL):
        pytest.fail(run(f"{name} --region eu-west {words}").output)


def test_a_context_serves_after_the_one_in_use_is_removed():
    run(f"context add eu --url {SAVED_URL}")
    run("context use us-east")
    run("context remove us-east")

    with pytest.raises(Asked, match=SAVED_URL):
        run("status --region eu")


@pytest.fixture
def node_kafka(monkeypatch):
    """Every saved node is of eu-west. Returns its Kafka's settings, for a test to change."""
    kafka = {"bootstrap": "kafka.eu:9092", "client": {"security_protocol": "PLAINTEXT"}}
    answers = {
        "/config": {"region": "eu-west", "kafka": kafka, "encryption": {"key_spaces": []}},
        "/federation": {"peers": [{"region": "us-east"}]},
    }

    async def get_json(_url, path, _access):
        return answers[path]

    monkeypatch.setattr("dwcp.client.http.get_json", get_json)
    return kafka


@pytest.mark.usefixtures("node_kafka")
def test_a_context_stands_for_its_region_unless_it_has_the_name_of_another(monkeypatch):
    async def accept(client, region, *_, **__):
        raise Asked(f"{region} at {client['bootstrap_servers']}")

    monkeypatch.setattr("dwcp.cli.topics._accept", accept)
    run(f"context add eu --url {SAVED_URL}")

    with pytest.raises(Asked, match=r"eu-west at kafka\.eu:9092"):
        run("topics accept --region eu --partition 0")
    assert "a node of eu-west" in run("topics accept --region us-east --partition 0").output


def test_kafkas_tool_gets_the_contexts_cluster_and_needs_its_login(node_kafka, monkeypatch):
    def execute(_program, words):
        raise Asked(" ".join(words))

    monkeypatch.setattr(os, "execv", execute)
    monkeypatch.setattr("dwcp.cli.jars.fetch_jars", lambda _: [])
    monkeypatch.setattr("connectors.embedded.settings.tool_command", lambda *_: ["java"])
    with pytest.raises(Asked, match=r"--bootstrap-server kafka\.eu:9092 --list"):
        run("kafka topics --region eu-west --list")

    node_kafka["client"]["security_protocol"] = "SASL_SSL"
    assert "--command-config" in run("kafka topics --region eu-west --list").output
    with pytest.raises(Asked, match=r"kafka\.eu:9092 --command-config login"):
        run("kafka topics --region eu-west --command-config login --list")
