"""Documents say what is so: links resolve, commands and options exist, settings are real."""

import contextlib
import importlib.util
import re
import shlex
from pathlib import Path
from typing import Final

import click
import pytest
import yaml

import dwcp
from dwcp.cli import _COMMANDS, main
from dwcp.config.region import load_config
from tests.harness.markdown import code_lines, fenced, inline_code, invocations
from tests.harness.reference.commands import all_commands
from tests.harness.releases import PREVIOUS, VERSIONS
from tests.harness.repository import ROOT, committed_files, name_of

DOCUMENTS: Final = [path for path in committed_files() if path.suffix == ".md"]
NAMES: Final = [name_of(path) for path in DOCUMENTS]
_LINK: Final = re.compile(r"\[[^\]]*\]\(([^)\s]+)\)")
# The changelog, upgrading.md and the releases' pages also name what earlier releases had.
RELEASES: Final = [path for path in DOCUMENTS if path.parent == ROOT / "docs/releases"]
HISTORY: Final = [ROOT / "CHANGELOG.md", ROOT / "docs/upgrading.md", *RELEASES]
MANUAL: Final = [path for path in DOCUMENTS if path not in HISTORY]


def test_there_are_documents() -> None:
    assert {"README.md", "docs/reference/configuration.md"} <= set(NAMES)


@pytest.mark.parametrize("path", DOCUMENTS, ids=NAMES)
def test_every_relative_link_leads_somewhere(path: Path) -> None:
    targets = [target for target in _LINK.findall(path.read_text()) if "://" not in target]
    broken = [target for target in targets if not leads_somewhere(path, target)]

    assert not broken


def leads_somewhere(path: Path, target: str) -> bool:
    name, _, anchor = target.partition("#")
    found = (path.parent / name).resolve() if name else path
    if not found.exists() or not found.is_relative_to(ROOT):
        return False
    return not anchor or found.suffix != ".md" or anchor in anchors(found)


def anchors(path: Path) -> set[str]:
    """Return a document's headings as links name them."""
    headings = re.findall(r"^#+ (.+)$", path.read_text(), re.MULTILINE)
    return {re.sub(r"[^\w\- ]", "", heading.lower()).replace(" ", "-") for heading in headings}


def parse(words):
    """Parse a command line as `dwcp` does, without running the command."""
    context = click.Context(main, **main.context_settings)
    command = main
    while isinstance(command, click.Group) and words and not words[0].startswith("-"):
        _, command, words = command.resolve_command(context, words)
    if words or not isinstance(command, click.Group):
        with contextlib.suppress(click.exceptions.Exit):  # --help
            command.make_context(command.name, list(words), parent=context)


def usage_errors(lines, allowed=()):
    errors = []
    for words in (words for line in lines for words in invocations(line)):
        try:
            parse(words)
            if words[:2] == ["kafka", "acls"] and words[2:]:  # checks its options when it runs
                main.main(words, standalone_mode=False)
        except click.UsageError as error:
            if not isinstance(error, allowed):
                errors.append(f"dwcp {shlex.join(words)}: {error.format_message()}")
    return errors


@pytest.fixture(autouse=True)
def example_files_need_not_exist(monkeypatch):
    for file_type in (click.Path, click.File):
        monkeypatch.setattr(file_type, "convert", lambda _self, value, *_: Path(value))


@pytest.mark.parametrize(  # the changelog names commands that are gone
    "path", [path for path in DOCUMENTS if path.name != "CHANGELOG.md"], ids=name_of
)
def test_every_command_in_a_document_parses(path):
    text = path.read_text()
    omissions = (click.MissingParameter, click.BadOptionUsage)

    assert usage_errors(code_lines(text)) == []
    assert usage_errors(inline_code(text), allowed=omissions) == []  # prose may abbreviate
    # These may have placeholders as values.
    assert usage_errors(short_commands(text), allowed=(*omissions, click.BadParameter)) == []


def short_commands(text):
    """Complete the commands that prose shortens, such as `promote --force` or `mirror run`."""
    names = [name for name, _ in all_commands()]
    for span in inline_code(text):
        if start := re.match(r"[a-z][a-z -]*?(?= --| [A-Z])|[a-z]+ [a-z-]+$", span):
            matching = [name for name in names if name.endswith(f" {start[0]}")]
            lines = [name + span[start.end() :] for name in matching]
            if lines:  # of commands with one name, the one that fits
                yield min(lines, key=lambda line: len(usage_errors([line], click.BadParameter)))


def test_a_wrong_option_of_a_shortened_command_is_found():
    commands = short_commands("`promote --force`, `promote --now` and `mirror run FILE --fast`")

    assert len(usage_errors(commands, allowed=click.MissingParameter)) == 2


@pytest.mark.parametrize(
    "text",
    [
        "    dwcp mirror add orders --from eu-west",
        "```sh\ndwcp status && dwcp mirror stats\n```",
        "```console\n$ dwcp mirror add orders --from a --to b \\\n  --priority urgent\n```",
        "    echo hello | .venv/bin/dwcp state get vm-17 vm-18 > out  # it's one too many",
        "    dwcp kafka acls --user dwcp",
    ],
)
def test_a_wrong_command_is_found(text):
    assert len(usage_errors(code_lines(text))) == 1


def test_every_example_in_help_parses():
    epilogs = "\n".join(command.epilog or "" for _, command in all_commands())
    examples = re.findall(
        r"^(?:  |Example: )(.*dwcp .*)", epilogs.replace("\\\n", ""), re.MULTILINE
    )

    assert len(examples) > 50
    assert usage_errors(examples) == []


def test_every_option_has_help():
    assert [
        f"{name} {option.opts[0]}"
        for name, command in all_commands()
        for option in command.params
        if isinstance(option, click.Option) and not (option.help or option.hidden)
    ] == []


@pytest.mark.parametrize("path", MANUAL, ids=name_of)
def test_make_targets_and_modules_exist(path):
    text = path.read_text()
    code = "\n".join([*code_lines(text), *inline_code(text)])
    targets = re.findall(r"^([\w-]+):", (ROOT / "Makefile").read_text(), re.MULTILINE)

    assert set(re.findall(r"^\W*make ([\w-]+)", code, re.MULTILINE)) <= set(targets)
    for module in re.findall(r"python -m ([\w.]+)", code):
        assert importlib.util.find_spec(module), module


@pytest.mark.parametrize("path", MANUAL, ids=name_of)
def test_yaml_examples_are_valid_settings(path, tmp_path):
    region = {
        "region": "example",
        "peers": {"us-east": "us:7400", "ap-south": "ap:7400"},
        "link": {"plain": True},
    }
    for block in fenced(path.read_text(), "yaml"):
        (tmp_path / "region.yaml").write_text(yaml.safe_dump(region | yaml.safe_load(block)))
        load_config(tmp_path / "region.yaml")


def test_the_index_links_every_page():
    index = ROOT / "docs/README.md"
    pages = {path for path in DOCUMENTS if path.is_relative_to(index.parent)} - {index, *RELEASES}

    assert pages <= {index.parent / target for target in _LINK.findall(index.read_text())}


def test_only_this_release_and_the_last_have_a_page():
    assert {path.stem for path in RELEASES} == {VERSIONS[PREVIOUS], dwcp.__version__}
    for index in ("docs/upgrading.md", "CHANGELOG.md"):
        text = (ROOT / index).read_text()
        assert [path for path in RELEASES if f"releases/{path.name})" not in text] == [], index


def test_upgrading_gives_the_commit_of_every_release():
    text = (ROOT / "docs/upgrading.md").read_text()
    rows = re.findall(r"^\| ([\d.]+)[^|]*\| `(\w+)` \|", text, re.MULTILINE)

    assert {commit: version for version, commit in rows} == VERSIONS


@pytest.mark.parametrize("name", _COMMANDS)
def test_every_command_of_the_overview_can_be_loaded_and_says_the_same(name: str) -> None:
    command = main.get_command(click.Context(main), name)

    assert command is not None
    assert command.name == name
    assert command.help


def test_pages_that_the_source_names_exist():
    suffixes = (".py", ".js", ".css", ".yaml", ".service", ".txt")
    texts = [path.read_text() for path in committed_files() if path.suffix in suffixes]
    pages = set(re.findall(r"\bdocs/[\w/-]+\.md(?:#[\w-]+)?", "\n".join(texts)))

    assert len(pages) > 10
    assert [page for page in pages if not leads_somewhere(ROOT / "README.md", page)] == []
