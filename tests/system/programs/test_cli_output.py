"""Names and values reach the terminal literally, and every command names its node the same way."""

import io
import json
import subprocess

import click
import pytest
from click.testing import CliRunner
from rich.table import Table

from dwcp.cli import main
from dwcp.cli.literal import LiteralConsole, json_text, shell_command, styled

NAMES = {
    "svc[/x]": "svc[/x]",
    "svc[prod]": "svc[prod]",
    "a:key:b": "a:key:b",
    "it's $(x) \\": "it's $(x) \\",
    "größe-東京": "größe-東京",
    "\x1b[2J'\x07\r": r"\x1b[2J'\x07\r",
    "\x9b31m\u202e": r"\x9b31m\u202e",
    "long-" * 40: "long-" * 40,
}


def printed(*objects):
    output = io.StringIO()
    LiteralConsole(file=output).print(*objects)
    return output.getvalue()


def commands(group=main, path=()):
    context = click.Context(group)
    for name in group.list_commands(context):
        command = group.get_command(context, name)
        if isinstance(command, click.Group):
            yield from commands(command, (*path, name))
        else:
            yield (*path, name), command


@pytest.mark.parametrize(("name", "shown"), NAMES.items())
def test_a_name_is_literal_in_lines_and_tables(name, shown):
    table = Table(name, "other", title=name)
    table.add_row(name, styled(name, "red"))

    assert printed(name) == printed(styled(name, "red")) == f"{shown}\n"
    assert printed(table).count(shown) == 4


def test_a_line_break_in_a_cell_cannot_forge_a_row():
    table = Table("group", box=None)
    table.add_row("a\nb")

    assert printed(table).split() == ["group", r"a\nb"]


@pytest.mark.parametrize("name", NAMES)
def test_json_and_suggested_commands_are_printable_and_keep_the_name(name):
    command = shell_command("printf", "%s", name)

    assert (command + json_text(name)).isprintable()
    assert json.loads(json_text(name)) == name
    assert subprocess.check_output(["/bin/bash", "-c", command]).decode() == name


def test_every_command_that_takes_a_url_takes_a_region():
    for path, command in commands():
        flags = [flag for option in command.params for flag in option.opts]
        assert len(flags) == len(set(flags)), path
        assert "\\b" not in (command.help or ""), path
        if "--url" in flags and path != ("context", "add"):
            assert "--region" in flags, path


@pytest.mark.parametrize("command", ["status", "mirror groups", "deadletter list", "link status"])
def test_an_unknown_region_is_refused_instead_of_asking_another(command):
    result = CliRunner().invoke(main, [*command.split(), "--region", "no[/where]", "--json"])

    assert result.exit_code == 3
    assert "no[/where]" in json.loads(result.stdout)["error"]["message"]


def test_groups_are_shown_for_every_region_that_is_asked(monkeypatch):
    async def get_json(url, *_):
        state = "home" if url == "a" else "synced"
        row = {"group": "billing", "home": "a", "state": state, "reason": ""}
        return {"region": url, "groups": [row], "unmatched": []}

    monkeypatch.setattr("dwcp.client.http.get_json", get_json)
    command = ["mirror", "groups", "--url", "a", "--url", "b"]
    lines = CliRunner().invoke(main, command).stdout.splitlines()
    result = json.loads(CliRunner().invoke(main, [*command, "--json"]).stdout)

    assert [line.split()[2:4] for line in lines[1:]] == [["a", "home"], ["b", "synced"]]
    assert [result["groups"]] == [answer["groups"] for answer in result["regions"][:1]]
