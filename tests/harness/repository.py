"""The repository as files: what is, or is about to be, committed."""

import ast
import functools
import re
import subprocess
import tomllib
from collections.abc import Iterable
from pathlib import Path
from typing import Final

ROOT: Final = Path(__file__).resolve().parents[2]
PACKAGES: Final = ("dwcp", "streams", "connectors", "transport", "schemas")
_NOT_OURS: Final = {".venv", "__pycache__", ".git", "dist", "out"}
_IMPORT: Final = re.compile(
    r"^ *(?:import ([\w.]+)|from ([\w.]+) import (\([^)]*\)|[\w*, ]+))(?: as \w+)?(?: +#.*)?$",
    re.MULTILINE,
)


@functools.cache
def committed_files() -> tuple[Path, ...]:
    """Return all files but ignored ones; without git, all but the usual caches."""
    command = ["git", "ls-files", "--cached", "--others", "--exclude-standard"]
    try:
        listed = subprocess.run(command, cwd=ROOT, capture_output=True, text=True, check=True)
    except (OSError, subprocess.CalledProcessError):
        found = [path for path in ROOT.rglob("*") if not _NOT_OURS & set(path.parts)]
    else:
        found = [ROOT / name for name in listed.stdout.splitlines()]
    return tuple(sorted(path for path in found if path.is_file()))


def python_files(*folders: str) -> list[Path]:
    """Return the modules below some folders of the repository."""
    return [
        path
        for path in committed_files()
        if path.suffix == ".py" and path.relative_to(ROOT).parts[0] in folders
    ]


def shipped_files() -> list[Path]:
    """Return the files that pyproject.toml puts into the wheel."""
    hatch = tomllib.loads(text_of(ROOT / "pyproject.toml"))["tool"]["hatch"]
    wheel = hatch["build"]["targets"]["wheel"]
    included = tuple(f"{name}/" for name in wheel["only-include"])
    return [path for path in committed_files() if f"{name_of(path)}/".startswith(included)]


def module_of(path: Path) -> str:
    """Return the name by which a Python file is imported."""
    return name_of(path).removesuffix(".py").removesuffix("/__init__").replace("/", ".")


def imports_of(path: Path) -> Iterable[str]:
    """Yield the dotted names that a file imports anywhere; parsing all would be slow."""
    for module, package, names in _IMPORT.findall(text_of(path)):
        yield module or package
        yield from (f"{package}.{name}" for name in re.findall(r"\w+", names))


def name_of(path: Path) -> str:
    """Return a path as people write it."""
    return path.relative_to(ROOT).as_posix()


def nodes_of(path: Path, hint: str) -> Iterable[ast.AST]:
    """Return a module's syntax nodes; none unless `hint` matches, as parsing all would be slow."""
    text = text_of(path)
    return ast.walk(ast.parse(text, str(path))) if re.search(hint, text) else ()


@functools.cache
def text_of(path: Path) -> str:
    """Return a file's text, empty for one that is none."""
    try:
        return path.read_text()
    except UnicodeDecodeError:
        return ""
