"""Every `dwcp` command and `make` target that a message, a help text or a page names exists."""

import ast
import re
from collections.abc import Iterator
from pathlib import Path
from typing import Final

import click
import pytest

from tests.harness.reference.commands import all_commands
from tests.harness.repository import ROOT, committed_files, name_of, nodes_of, text_of

COMMANDS: Final = dict(all_commands())
TARGETS: Final = re.findall(r"^([\w-]+):", text_of(ROOT / "Makefile"), re.MULTILINE)
# Tests name wrong commands on purpose, and the other files tell of removed ones.
EXEMPT: Final = ("tests/", "CHANGELOG.md", "docs/upgrading.md", "docs/releases/")
_FIRST_WORDS: Final = "|".join(name.split()[1] for name in COMMANDS if name.count(" ") == 1)
# Without a backtick, only a command's name tells a call from prose such as "dwcp is".
_START: Final = rf"dwcp (?:(?<=`dwcp )[a-z]|(?<![\w.-]dwcp )(?:{_FIRST_WORDS})\b)"
_END: Final = r" -- |[.,:] |[`\n|&;)]"
_CALL: Final = re.compile(rf"{_START}(?:(?!{_END}).)*")
_TARGET: Final = re.compile(r"make (?:(?<=`make )|(?<=un make )|(?=\w+(?:-| ARGS=)))([a-z][\w-]*)")


def texts_of(path: Path) -> Iterator[str]:
    """Yield a file's text, or each string of a module, with X for a formatted value."""
    if path.suffix != ".py":
        yield text_of(path)
        return
    for node in nodes_of(path, "dwcp|make "):
        if isinstance(node, ast.JoinedStr):
            yield "".join(
                part.value if isinstance(part, ast.Constant) else " X" for part in node.values
            )
        elif isinstance(node, ast.Constant) and isinstance(node.value, str):
            yield node.value


def unknown_names(text: str) -> Iterator[str]:
    """Yield the commands, flags and targets in a text that do not exist."""
    unwrapped = re.sub(r"`(?:dwcp|make)\s[^`]*`", lambda span: " ".join(span[0].split()), text)
    yield from (f"make {name}" for name in _TARGET.findall(unwrapped) if name not in TARGETS)
    for call in _CALL.findall(unwrapped):
        name, *words = re.findall(r"[\w-]+|\S", call)
        while isinstance(COMMANDS.get(name), click.Group) and words and words[0][0].islower():
            name += f" {words.pop(0)}"
        if name in COMMANDS:
            yield from (f"{name} {flag}" for flag in unknown_flags(COMMANDS[name], words))
        else:
            yield name


def unknown_flags(command: click.Command, words: list[str]) -> list[str]:
    is_open = command.context_settings.get("ignore_unknown_options")  # passes them to Kafka's tools
    if is_open or isinstance(command, click.Group):
        return []
    flags = {flag for option in command.params for flag in option.opts + option.secondary_opts}
    return [word for word in words if re.match(r"--\w", word) and word not in {*flags, "--help"}]


def test_all_named_commands_exist():
    paths = [path for path in committed_files() if not name_of(path).startswith(EXEMPT)]
    unknown = {
        f"{name_of(path)}: {name}"
        for path in paths
        for text in texts_of(path)
        for name in unknown_names(text)
    }

    assert sorted(unknown) == []


@pytest.mark.parametrize(
    ("text", "unknown"),
    [
        ("see `dwcp state list --prefix busy/`", ["dwcp state list"]),
        ("see `dwcp\n    states`", ["dwcp states"]),
        ('errors.New("run dwcp status --check --fast, or wait")', ["dwcp status --fast"]),
        ("run `make setup` or `make install-all`", ["make install-all"]),
        ("dwcp is missing: `dwcp lock run job -- sort --unique`", []),
    ],
)
def test_a_wrong_name_is_found(text, unknown):
    assert list(unknown_names(text)) == unknown
