"""The names that a release's manual shows, and whether today's tree still has them.

A name is a path that begins with its kind, such as `("command", "dwcp status", "--check")`.
"""

import ast
import pkgutil
import re
import subprocess
from collections.abc import Iterable, Iterator
from pathlib import Path

from tests.harness.markdown import fenced, inline_code
from tests.harness.reference import written
from tests.harness.repository import PACKAGES

Name = tuple[str, ...]

_SOURCE_FOLDERS = (*PACKAGES, "clients/python/dwcp_client", "clients/go")
_IMPORT = re.compile(r"from [\w.]+ import (?:\([^)]*\)|\w+(?:, \w+)*)")
_CODE = re.compile(r"`([^`]+)`")
_TABLE = re.compile(r"(?:^\|.*\n)+", re.MULTILINE)
_WORD = re.compile(r"\w+")


def lost(before: set[Name], today: set[Name]) -> set[Name]:
    """Return the names that are gone, but not the parts of those, such as a command's flags."""
    gone = before - today
    return {name for name in gone if name[:-1] not in gone}


def reference_names(page: str, text: str) -> set[Name]:
    """Return the names on a generated page of docs/reference."""
    readers = {"commands.md": _command_names, "python.md": _python_names}
    return set(readers.get(page, _table_names)(text))


def _sections(text: str) -> dict[str, str]:
    _, *parts = re.split(r"^#+ (.*)$", text, flags=re.MULTILINE)
    return dict(zip(parts[::2], parts[1::2], strict=True))


def _command_names(text: str) -> Iterator[Name]:
    sections = _sections(text)
    for command, body in sections.items():
        if command.startswith("dwcp "):  # the other sections with flags are the shared sets
            yield "command", command
        shared_line = "".join(re.findall(r"Shared options: .*", body))
        shared = [sections[title] for title in re.findall(r"\[(.*?)\]", shared_line)]
        options = re.findall(r"^\| `(-[^`]*)`|(\[--json\])", "".join([body, *shared]), re.MULTILINE)
        for flag in re.findall(r"(?<![\w-])--?[a-z][\w-]*", str(options)):
            yield "command", command, flag


def _python_names(text: str) -> Iterator[Name]:
    for subject, body in _sections(text).items():
        if " " in subject:
            continue
        yield "python", subject
        for member in re.findall(r"(?:^- `\**|\[`)(\w+)", body, re.MULTILINE):
            yield "python", subject, member
        for signature in fenced(body, "python"):
            if signature.startswith(("class ", "def ", "async def ")):
                yield from (("python", subject, name) for name in re.findall(r"(\w+): ", signature))


def _table_names(text: str) -> Iterator[Name]:
    """Yield the first code in each row of a generated table, with its column's title as kind."""
    by_hand = _TABLE.findall(written(text))
    for table in set(_TABLE.findall(text)).difference(by_hand):
        titles, _, *rows = (re.split(r" ?(?<!\\)\| ?", line) for line in table.splitlines())
        for row in rows:
            cells = dict(zip(titles, row, strict=True))
            names = [(title, code[1]) for title in titles if (code := _CODE.match(cells[title]))]
            yield from names[:1]
            yield from ((*names[0], label) for label in _WORD.findall(cells.get("labels", "")))


def _user_pages(root: Path) -> list[Path]:
    """Return the pages that make promises: no history, internals or measurements."""
    left_out = {"releases", "internals", "benchmarks.md"}
    pages = [root / "README.md", *root.glob("docs/**/*.md"), *root.glob("clients/**/*.md")]
    return [page for page in pages if left_out.isdisjoint(page.relative_to(root).parts)]


def imported_names(root: Path) -> set[Name]:
    """Return what a release's pages and examples import from it, or call by its dotted name."""
    paths = set()
    for page in _user_pages(root):
        paths.update(re.findall(r"`(\w+(?:\.\w+){2,})`", page.read_text()))
    for file in (*_user_pages(root), *root.glob("examples/**/*.py")):
        for text in _IMPORT.findall(file.read_text()):
            statement = ast.parse(text).body[0]
            paths.update(f"{statement.module}.{alias.name}" for alias in statement.names)
    return {("import", path) for path in paths if _is_ours(root, path)}


def _is_ours(root: Path, path: str) -> bool:
    """Tell a module from another project's, and from a topic such as `dwcp.replica.state`."""
    package, module, *_ = path.split(".")
    if package in PACKAGES:
        return any((root / package / name).exists() for name in (module, f"{module}.py"))
    return package == "dwcp_client"


def importable(names: Iterable[Name]) -> Iterator[Name]:
    """Yield the names of `imported_names` that can be imported today."""
    for name in names:
        try:
            pkgutil.resolve_name(name[-1])
        except (ImportError, AttributeError):
            continue
        yield name


def code_words(root: Path) -> set[Name]:
    """Return the words that a release's pages set as code, such as JSON keys and headers."""
    spans = (span for page in _user_pages(root) for span in inline_code(page.read_text()))
    return {("word", word) for word in _WORD.findall(" ".join(spans))}


def source_words(root: Path) -> set[Name]:
    """Return the words in the source of a release's product."""
    words = set()
    for path in (path for folder in _SOURCE_FOLDERS for path in (root / folder).rglob("*.*")):
        if path.suffix in (".py", ".go", ".avsc") and not path.name.endswith("_test.go"):
            words.update(_WORD.findall(path.read_text()))
    return {("word", word) for word in words}


def go_names(root: Path) -> set[Name]:
    """Return what `go doc` shows: each export as its declaration and its last identifier."""
    folders = {path.parent for path in root.glob("clients/go/**/*.go")}
    private = {"internal", "examples"}
    packages = [folder for folder in folders if private.isdisjoint(folder.relative_to(root).parts)]
    command = ["go", "run", Path(__file__).with_name("exported.go"), *packages]
    lines = subprocess.check_output(command, text=True).splitlines()
    return {("go", line, line.split()[0].rpartition(".")[2]) for line in lines}
