"""commands.md: each command's `--help`, taken before click wraps it to a terminal's width."""

import functools
import inspect

import click

from dwcp.cli import _SECTIONS, main
from dwcp.cli.output import ExitCode
from tests.harness.reference._docstrings import member_meanings
from tests.harness.reference._markdown import fenced, meanings_table, prose, table

_UNWRAPPED = "\b\n"  # click keeps the lines of a paragraph that begins so
_JSON = ("--json", "Print the result as one JSON object.")
# Options that are listed only once. Each set is taken from a command that has it.
_ACCESS = ("dwcp status", "--token --read-token --write-token --ca --cert --key")
_DESTINATIONS = {  # each goes with `_ACCESS`
    "One node": ("dwcp federation list", "--url --region"),
    "Several nodes": ("dwcp status", "--url --region"),
    "Target node": ("dwcp mirror pause", "--url --region"),
    "Kafka cluster": ("dwcp balance", "--bootstrap --config --region --url"),
}
_OTHER_SETS = {
    "Credentials": _ACCESS,
    "Entity writes": (
        "dwcp state put",
        "--type --ttl-s --if-match --if-absent --idempotency-key --after",
    ),
}


def all_commands(command=main, name="dwcp"):
    """Yield each command with its full name, and a group before its commands."""
    yield name, command
    if isinstance(command, click.Group):
        context = click.Context(command)
        for child in command.list_commands(context):
            yield from all_commands(command.get_command(context, child), f"{name} {child}")


def options_of(command):
    """Return the spelling and the meaning of each option that `--help` shows."""
    context = click.Context(command)
    options = (option for option in command.params if isinstance(option, click.Option))
    return [option.get_help_record(context) for option in options if not option.hidden]


@functools.cache
def _option_set(command_name, flags):
    options = options_of(dict(all_commands())[command_name])
    by_flag = {option[0].split()[0]: option for option in options}
    return [by_flag[flag] for flag in flags.split()]


def _overview():
    rows = (
        (title if number == 0 else "", _command_link(f"dwcp {name}"), summary)
        for title, summaries in _SECTIONS.items()
        for number, (name, summary) in enumerate(summaries.items())
    )
    return table(("topic", "command", "purpose"), rows)


def _shared_options():
    return "\n\n".join(
        f"### {title}\n\n{_option_table(_option_set(*source))}"
        for title, source in (_DESTINATIONS | _OTHER_SETS).items()
    )


def _commands():
    commands = ((name, command) for name, command in all_commands() if command is not main)
    return "\n\n".join(block for name, command in commands for block in _section(name, command))


def _section(name, command):
    """Yield the Markdown blocks that describe a command."""
    level = "#" * len(name.split())
    yield f"{level} {name}"
    yield from _paragraphs(command.help)
    context = click.Context(command)
    options = options_of(command)
    if isinstance(command, click.Group):
        children = (_command_link(f"{name} {child}") for child in command.list_commands(context))
        yield f"Commands: {', '.join(children)}."
    else:
        usage = [name, *command.collect_usage_pieces(context)]
        if _JSON in options:
            options.remove(_JSON)
            usage.insert(1, "[--json]")
        yield fenced(" ".join(usage))
    yield from _option_blocks(options)
    yield from _paragraphs(command.epilog or "")


def _option_blocks(options):
    """Yield a table of a command's own options, and links to the shared ones."""
    access = _option_set(*_ACCESS)
    sets = {title: _option_set(*source) + access for title, source in _DESTINATIONS.items()}
    sets |= {title: _option_set(*source) for title, source in _OTHER_SETS.items()}
    links = []
    for title, shared in sets.items():
        if set(shared) <= set(options):
            options = [option for option in options if option not in shared]
            links.append(_link(title, title))
    if options:
        yield _option_table(options)
    if links:
        yield f"Shared options: {', '.join(links)}."


def _option_table(options):
    return meanings_table("option", dict(options))


def _paragraphs(text):
    # From Python 3.13 on, the compiler removes a docstring's indentation. This evens that out.
    for paragraph in filter(None, inspect.cleandoc(text).split("\n\n")):
        if paragraph.startswith((_UNWRAPPED, "Example: ")):
            yield fenced(paragraph.removeprefix(_UNWRAPPED))
        else:
            yield prose(paragraph)


def _command_link(name):
    return _link(name.split()[-1], name)


def _link(text, heading):
    return f"[{text}](#{heading.lower().replace(' ', '-')})"


PARTS = {
    "overview": _overview,
    "exit codes": lambda: meanings_table("exit code", member_meanings(ExitCode)),
    "shared options": _shared_options,
    "commands": _commands,
}
