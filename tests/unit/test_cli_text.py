"""Help and listings are written for people."""

import re

import click
from click.testing import CliRunner

from dwcp.cli import main


def output(*words):
    return CliRunner().invoke(main, words, terminal_width=78, catch_exceptions=False).stdout


def test_each_group_lists_all_its_commands_with_whole_summaries():
    context, cut_short = click.Context(main), []
    for name in main.list_commands(context):
        commands = getattr(main.get_command(context, name), "commands", {})
        summaries = dict(re.findall(r"(?m)^  ([a-z][\w-]*)  +(.*)", output(name, "--help")))
        if commands:
            assert {*summaries} == {key for key, command in commands.items() if not command.hidden}
        cut_short += [(name, key) for key, text in summaries.items() if text.endswith("...")]
    assert not cut_short


def test_config_diff_shows_only_the_nested_value_that_differs(tmp_path):
    rule = "{from: west, topic: orders, same_name: %s}"
    for value in ("false", "true"):
        mirror = f"sources: {{west: {{bootstrap: 'west:1'}}}}, topics: [{rule % value}]"
        (tmp_path / value).write_text(f"region: east\nmirror: {{{mirror}}}")

    _, row = output("config", "diff", str(tmp_path / "true"), str(tmp_path / "false")).splitlines()

    assert row.split() == ["mirror.topics[0].same_name", "false", "true"]
