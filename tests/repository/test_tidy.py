"""House rules that no linter checks, by `ast`.

An exemption is a line in a table here, with its reason beside it.
"""

import ast
import os
import re
from collections import Counter
from pathlib import Path
from typing import Final
from urllib.parse import urlsplit

from tests.harness.repository import (
    PACKAGES,
    committed_files,
    name_of,
    nodes_of,
    python_files,
    text_of,
)

SOURCES: Final = python_files(*PACKAGES)
EVERYWHERE: Final = python_files(*PACKAGES, "tests", "benchmarks", "examples")
TESTS: Final = python_files("tests")

# Where time is virtual, and the modules that wait in real time.
SLEEPERS: Final = (
    "tests/simulation/",
    "tests/harness/simulated/",
    "tests/harness/network.py",
    "tests/harness/polling.py",
    "tests/harness/waiting.py",
    "tests/system/containers/service/",  # runs outside the repository
)
# Where a `Partition` is within reach, and the variables there that hold something else.
SEE_PARTITIONS: Final = tuple(
    f"streams/mirror/{name}" for name in ("target/", "status/", "mirrormaker/", "mirror.py")
)
NO_PARTITIONS: Final = ("self", "self.transitions", "copy", "topic")
# Hosts that may be named in a URL: everybody's, or nobody's.
HOSTS: Final = {
    "127.0.0.1": "this machine",
    "127.0.1.1": "a simulated node, in recorded clusters",
    "127.0.2.1": "a simulated node, in recorded clusters",
    "localhost": "this machine",
    "dwcp": "the name of an upstream in nginx",
    "dr-1.dr-nodes.kafka.svc": "a pod of the Helm chart",
    "eu.example.com": "an example",
    "us.example.com": "an example",
    "proxy.example.com": "an example",
    "www.apache.org": "the licence",
    "compute.example.com": "an example",
    "login.example.com": "an example",
    "10.0.0.1": "an example",
    "10.0.0.2": "an example",
    "2001": "the start of an example in IPv6",
    "fd00": "the start of a private address in IPv6",
    "www.w3.org": "the name space of SVG",
}
# These may only fall. Lower them when you remove a case.
REUSED_CLASS_NAMES_MAX: Final = 248
LATE_CALLBACKS_MAX: Final = 24


def test_every_module_says_what_it_is() -> None:
    sentence = re.compile(r'(#.*\n)*r?""".*[.:?](""")?\n')
    silent = [name_of(path) for path in SOURCES if not sentence.match(text_of(path))]

    assert not silent, "begin with a docstring, its first line a sentence"


def is_broad(error: ast.expr | None) -> bool:
    return error is None or ast.unparse(error) in ("Exception", "BaseException")


def is_empty(step: ast.stmt) -> bool:
    is_constant = isinstance(step, ast.Expr) and isinstance(step.value, ast.Constant)
    return is_constant or isinstance(step, ast.Pass | ast.Continue)


def called(call: ast.Call) -> str:
    return getattr(call.func, "attr", None) or getattr(call.func, "id", "")


def swallows(node: ast.AST) -> bool:
    """Tell whether a broad `except` does nothing, or a `suppress` suppresses everything."""
    if isinstance(node, ast.ExceptHandler) and is_broad(node.type):
        return node.type is None or all(map(is_empty, node.body))
    if isinstance(node, ast.Call) and called(node) == "suppress":
        return any(map(is_broad, node.args))
    return False


def test_no_error_is_swallowed() -> None:
    found = [
        f"{name_of(path)}:{getattr(node, 'lineno', 0)}"
        for path in EVERYWHERE
        for node in nodes_of(path, r"except *:|\b(Base)?Exception\b")
        if swallows(node)
    ]

    assert not found


def is_sleep(node: ast.AST) -> bool:
    """Tell whether a call lets time pass; `asyncio.sleep(0)` only lets others run."""
    return (
        isinstance(node, ast.Call)
        and called(node) == "sleep"
        and ast.unparse(node.func) in ("time.sleep", "asyncio.sleep", "sleep")
        and [ast.unparse(argument) for argument in node.args] != ["0"]
    )


def test_no_test_sleeps() -> None:
    sleeping = [name_of(path) for path in TESTS if any(map(is_sleep, nodes_of(path, r"sleep\(")))]

    assert not [name for name in sleeping if not name.startswith(SLEEPERS)], "use `until`"


def assigned_attributes(path: Path) -> list[ast.Attribute]:
    attributes = (node for node in nodes_of(path, "") if isinstance(node, ast.Attribute))
    return [node for node in attributes if not isinstance(node.ctx, ast.Load)]


def test_a_partition_changes_only_through_its_methods() -> None:
    """Its containers have read-only types, which mypy checks."""
    paths = {name_of(path): path for path in SOURCES if name_of(path).startswith(SEE_PARTITIONS)}
    names = {node.attr for node in assigned_attributes(paths["streams/mirror/target/partition.py"])}

    assert not [
        f"{name}:{node.lineno}"
        for name, path in paths.items()
        for node in assigned_attributes(path)
        if node.attr in names and ast.unparse(node.value) not in NO_PARTITIONS
    ]


def test_no_more_public_classes_share_a_name() -> None:
    definition = re.compile(r"^class ([A-Z]\w*)", re.MULTILINE)
    counts = Counter(name for path in SOURCES for name in definition.findall(text_of(path)))
    repeats = {name: count - 1 for name, count in counts.items() if count > 1}

    assert sum(repeats.values()) <= REUSED_CLASS_NAMES_MAX, f"choose another name: {repeats}"


def is_late_callback(node: ast.AST) -> bool:
    """Tell whether a statement gives a public attribute a stand-in, for others to replace."""
    match node:
        case ast.AnnAssign(ast.Attribute(ast.Name("self"), name), annotation, value) if value:
            is_callback = ast.unparse(annotation).startswith("Callable[")
            return is_callback and not name.startswith("_")
    return False


def test_no_more_callbacks_are_filled_in_later() -> None:
    late = [
        f"{name_of(path)}:{getattr(node, 'lineno', 0)}"
        for path in SOURCES
        for node in nodes_of(path, r"self\.[a-z]\w*: Callable")
        if is_late_callback(node)
    ]

    assert len(late) <= LATE_CALLBACKS_MAX, f"take it as an argument of the constructor: {late}"


def test_no_test_module_is_imported() -> None:
    imports = re.compile(r"^ *(from|import) tests\.[\w.]*( import |\.)test_", re.MULTILINE)

    assert not [name_of(path) for path in EVERYWHERE if imports.search(text_of(path))]


def test_nothing_of_the_machine_it_was_written_on_is_in_a_file() -> None:
    """Absolute paths and package indexes belong to a machine, not to the repository."""
    homes = r"/(?<![\w.})/]/)(work|root|home|opt|srv|mnt|Users)/[\w.]+"
    indexes = [host for name, value in os.environ.items() if (host := index_host(name, value))]
    found = [
        f"{name_of(path)}: {match[0]}"
        for path in committed_files()
        for match in re.finditer("|".join([homes, *map(re.escape, indexes)]), text_of(path))
    ]

    assert not found


def index_host(name: str, value: str) -> str:
    """Return the host of a package index that the environment names; public ones count, too."""
    is_index = any(word in name.upper() for word in ("INDEX_URL", "PROXY", "REGISTRY", "MIRROR"))
    return (urlsplit(value).hostname or "") if is_index else ""


def test_every_host_in_a_url_is_everybody_s_or_nobody_s() -> None:
    hosts = re.compile(r"https?://\[?([A-Za-z0-9.-]+)")
    found = {
        f"{name_of(path)}: {host}"
        for path in committed_files()
        if "vendor" not in path.parts  # files of others, as they came
        for host in hosts.findall(text_of(path))
        if host not in HOSTS
    }

    assert found == set()
