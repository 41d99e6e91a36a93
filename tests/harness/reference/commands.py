"""commands.md: each command's `--help`, taken before click wraps it to a terminal's width."""

import inspect

import click

from dwcp.cli import _SECTIONS, main
from tests.harness.reference._markdown import fenced, prose

_HAS_ONLY_COMMON_OPTIONS = "dwcp federation list"
_UNWRAPPED = "\b\n"  # click keeps the lines of a paragraph that begins so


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
        yield fenced(" ".join([name, *command.collect_usage_pieces(context)]))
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
            yield fenced(paragraph.removeprefix(_UNWRAPPED))
        else:
            yield prose(paragraph)


def _cell(text):
    return prose(text).replace("|", r"\|")


def _link(name):
    return f"[{name.split()[-1]}](#{name.replace(' ', '-')})"


PARTS = {"commands": commands_page}
