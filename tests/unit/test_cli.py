"""What all commands have in common: names, contexts, and errors that say what to do."""

import contextlib
import json
from pathlib import Path
from unittest.mock import Mock

import pytest
from click.testing import CliRunner, Result

from dwcp.cli import main
from dwcp.cli.output import ERROR, json_lines
from dwcp.config.region import config_problems


@pytest.fixture(autouse=True)
def _empty_home_and_no_node(monkeypatch: pytest.MonkeyPatch, tmp_path: Path) -> None:
    monkeypatch.setenv("XDG_DATA_HOME", str(tmp_path))
    monkeypatch.setattr("socket.socket.connect", Mock(side_effect=ConnectionRefusedError))


def run(*words: str) -> Result:
    return CliRunner().invoke(main, words)


def test_a_mistyped_command_gets_the_nearest_name() -> None:
    found = run("statsu")
    assert found.exit_code == 2
    assert "Did you mean 'status'?" in found.output
    assert "Did you mean 'remove'?" in run("mirror", "remov").output
    assert "Did you mean" not in run("mirror", "zzz").output


@pytest.mark.parametrize(
    ("typed", "meant"),
    [
        ("state list", "dump"),
        ("state set", "put"),
        ("state rm", "delete"),
        ("state gte", "get"),
        ("kv list", "dump"),
        ("mirror delete", "remove"),
        ("stop", "down"),
        ("state import", None),
    ],
)
def test_a_word_of_habit_gets_the_command_that_does_it(typed, meant):
    advice = run(*typed.split()).output.partition("Did you mean ")[2].strip()
    assert advice == (f"{meant!r}?" if meant else "")


def test_the_first_screen_has_the_everyday_commands_and_all_others_follow():
    lines = run("--help").output.splitlines()
    first_words = [line.split()[0] if line.startswith("  ") else "" for line in lines]
    everyday = {"up", "status", "mirror", "state", "table", "kv", "lock", "failover", "start"}

    assert everyday <= {*first_words[:24]}
    assert {"hde", "forecast", "quota", "balance"}.isdisjoint(first_words[:24])
    assert {*main.list_commands(None)} <= {*first_words}


@pytest.mark.parametrize("options", [(), ("--config", "eu.yaml")])
def test_restore_names_the_command_that_loads_an_ordinary_dump(tmp_path, options):
    dump = tmp_path / "vms.jsonl"
    dump.write_text('{"entity": "vm", "type": "", "document": {}, "typed_fields": []}\n')
    refusal = run("state", "restore", str(dump), *options, "--json")
    assert refusal.exit_code == ERROR
    assert f"`dwcp produce --input {dump}`" in json.loads(refusal.stdout)["error"]["message"]

    dump.write_text('{"entity": "vm", "type": "", "document": {}, "region": "eu"}\n')
    assert "Missing option '--config'" in run("state", "restore", str(dump)).output


def test_h_is_help_everywhere() -> None:
    assert run("-h").exit_code == 0
    assert "--from" in run("mirror", "add", "-h").output


def test_an_option_may_come_from_the_environment(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setenv("DWCP_UP_REGIONS", "EU")
    assert "--regions = 'EU'" in run("up").output
    assert "DWCP_START_CONFIG" in run("-h").output
    assert "DWCP_URL" in run("status", "-h").output
    assert "DWCP_STATUS_JSON" not in run("status", "-h").output
    monkeypatch.setenv("DWCP_START_CONFIG", "none.yaml")
    assert "none.yaml" in run("start").output
    monkeypatch.setenv("DWCP_URL", "http://127.0.0.1:2 http://127.0.0.1:3")
    assert "http://127.0.0.1:3:" in run("status").output


def test_a_saved_context_is_asked_by_default() -> None:
    assert run("context", "add", "eu", "--url", "http://127.0.0.1:1/").exit_code == 0
    found = run("status", "--json")
    assert found.exit_code == ERROR
    assert "http://127.0.0.1:1:" in json.loads(found.stdout)["error"]["message"]
    assert json.loads(run("context", "list", "--json").stdout) == {
        "current": "eu",
        "contexts": {"eu": "http://127.0.0.1:1"},
    }
    run("context", "remove", "eu")
    assert run("context", "use", "eu").exit_code == ERROR


def test_all_that_is_wrong_with_a_configuration_is_said_at_once(tmp_path: Path) -> None:
    path = tmp_path / "eu.yaml"
    path.write_text(
        "{region: eu, lnik: {}, link: {heartbeet_ms: 1}, encryption: {key_spaces: [a]}}"
    )
    assert [(one.field, one.remedy) for one in config_problems(path)] == [
        ("link.heartbeet_ms", "there is no such field: did you mean 'heartbeat_ms'?"),
        ("lnik", "there is no such field: did you mean 'link'?"),
        ("encryption.keys", "make a file with `dwcp keys new`"),
    ]
    path.write_text(
        "{region: eu, peers: {EU: 'a:1', eu: 'b:1'}, mirror: {topics: [{from: us, topic: o}]},"
        " link: {heartbeat_ms: 9000, data_streams_min: 9, data_streams_max: 4,"
        " tls: {ca: a.pem, cert: b.pem}}}"
    )
    assert [one.field for one in config_problems(path)] == [
        "link.tls.key",
        "link.silence_ms",
        "link.data_streams_max",
        "peers",
        "peers.eu",
        "mirror.topics.from",
        "link.tls.ca",  # there are no such files
        "link.tls.cert",
    ]
    assert run("config", "check", str(path)).exit_code == ERROR


def test_an_address_without_a_port_is_no_traceback() -> None:
    found = run("produce", "--bootstrap", "localhost:abc", "--json")
    assert found.exit_code == ERROR
    assert "write host:port" in json.loads(found.stdout)["error"]["message"]


def test_a_path_that_cannot_be_written_is_no_traceback() -> None:
    found = run("certs", "init", "--dir", "/proc/none", "--json")
    assert found.exit_code == ERROR
    assert "error" in json.loads(found.stdout.splitlines()[-1])


def test_a_list_is_printed_in_few_blocks_and_whole_up_to_an_error(monkeypatch):
    blocks = []
    monkeypatch.setattr("click.echo", lambda text, **_options: blocks.append(text))

    with contextlib.suppress(OSError), json_lines() as print_line:
        for number in range(20_000):
            print_line(f'"{number}\x9b"')
        raise OSError

    assert "".join(blocks) == "".join(f'"{number}\\u009b"\n' for number in range(20_000))
    assert 1 < len(blocks) < 10
