"""`python -m tests.harness.command_reference`: write docs/reference/commands.md from `--help`.

The page takes the texts before click wraps them, so no terminal's width changes it. The tables of a
mirror rule's options and of the keys in `dwcp.settings` are renewed with it.
"""

import inspect
import re

import click

from dwcp.cli import _SECTIONS, main
from streams.mirror.rules.rule import OPTIONS
from streams.settings_keys import SettingPrefix
from tests.harness.repository import ROOT

PAGE = ROOT / "docs/reference/commands.md"
_HAS_ONLY_COMMON_OPTIONS = "dwcp federation list"
_UNWRAPPED = "\b\n"  # click keeps the lines of a paragraph that begins so
_INTRODUCTION = """\
# Commands

This page is generated from `--help`. [Configuration](configuration.md#commands) says how a command
finds its node, and lists the exit codes."""


def all_commands(command=main, name="dwcp"):
    """Yield each command with its full name, and a group before its commands."""
    yield name, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for child in command.list_commands(context):
            yield from all_commands(command.get_command(context, child), f"{name} {child}")


def commands_page():
    commands = dict(all_commands())
    common_options = _options(commands[_HAS_ONLY_COMMON_OPTIONS])
    blocks = [
        _INTRODUCTION,
        _overview(),
        "## Common options",
        "Each command below says which of these it takes.",
        _option_table(common_options),
    ]
    for name, command in commands.items():
        if command is not main:
            blocks += _section(name, command, common_options)
    return "\n\n".join(blocks) + "\n"


def _overview():
    rows = ["| topic | command | purpose |", "|---|---|---|"]
    for title, summaries in _SECTIONS.items():
        for number, (name, summary) in enumerate(summaries.items()):
            topic = title if number == 0 else ""
            rows.append(f"| {topic} | {_link(f'dwcp {name}')} | {_cell(summary)} |")
    return "\n".join(rows)


def _section(name, command, common_options):
    """Yield the Markdown blocks that describe a command."""
    level = "#" * len(name.split())
    yield f"{level} {name}"
    yield from _paragraphs(command.help)
    context = click.Context(command)
    if isinstance(command, click.Group):
        children = (_link(f"{name} {child}") for child in command.list_commands(context))
        yield f"Commands: {', '.join(children)}."
    else:
        yield _fenced(" ".join([name, *command.collect_usage_pieces(context)]))
    yield from _option_blocks(_options(command), common_options)
    yield from _paragraphs(command.epilog or "")


def _options(command):
    """Return the spelling and the meaning of each option that `--help` shows."""
    context = click.Context(command)
    options = (option for option in command.params if isinstance(option, click.Option))
    return [option.get_help_record(context) for option in options if not option.hidden]


def _option_blocks(options, common_options):
    if own_options := [option for option in options if option not in common_options]:
        yield _option_table(own_options)
    flags = [f"`{option[0].split()[0]}`" for option in common_options if option in options]
    if len(flags) == len(common_options):
        yield "It takes all [common options](#common-options)."
    elif flags:
        yield f"[Common options](#common-options): {', '.join(flags)}."


def _option_table(options):
    rows = [f"| {_cell(f'`{spelling}`')} | {_cell(meaning)} |" for spelling, meaning in options]
    return "\n".join(["| option | meaning |", "|---|---|", *rows])


def _paragraphs(text):
    # From Python 3.13 on, the compiler removes a docstring's indentation. This evens that out.
    for paragraph in filter(None, inspect.cleandoc(text).split("\n\n")):
        if paragraph.startswith((_UNWRAPPED, "Example: ")):
            yield _fenced(paragraph.removeprefix(_UNWRAPPED))
        else:
            yield _prose(paragraph)


def _prose(text):
    """Return one line, in which Markdown takes only code spans for markup."""
    line = " ".join(text.split())
    return re.sub(r"(`[^`]*`)|[*$]|<(?!=)", lambda match: match[1] or f"\\{match[0]}", line)


def _cell(text):
    return _prose(text).replace("|", r"\|")


def _fenced(text):
    return f"```text\n{text}\n```"


def _link(name):
    return f"[{name.split()[-1]}](#{name.replace(' ', '-')})"


def rule_options_table():
    rows = ["| option | field | meaning |", "|---|---|---|"]
    for option in sorted(OPTIONS, key=lambda option: not option.declared.has_flag):
        declared = option.declared
        flag = f"`--{option.flag}` " if declared.has_flag else ""
        meaning = [declared.help]
        if declared.choices:
            meaning.append(f"One of {', '.join(f'`{choice}`' for choice in declared.choices)}.")
        if declared.shows_default:
            meaning.append(f"Default: `{option.default}`.")
        if not declared.is_in_file:
            meaning.append("Only for `POST /mirror`.")
        rows.append(f"| {flag}| `{option.name}` | {' '.join(meaning)} |")
    return "\n".join(rows)


def settings_keys_table():
    rows = [
        f"| `{prefix.layout}` | {prefix.kind.value} | {prefix.content} |"
        for prefix in SettingPrefix
    ]
    return "\n".join(["| key | kind | holds |", "|---|---|---|", *rows])


def renew_table(page, table):
    """Replace the table that has the same heading."""
    path = PAGE.with_name(page)
    heading = re.escape(table.partition("\n")[0])
    path.write_text(re.sub(rf"{heading}(\n\|.*)+", lambda _: table, path.read_text(), count=1))


if __name__ == "__main__":
    PAGE.write_text(commands_page())
    renew_table("configuration.md", rule_options_table())
    renew_table("topics.md", settings_keys_table())
