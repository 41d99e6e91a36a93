"""A user's module that has the name of one of our packages is named, with the remedy."""

import os
import subprocess
import sys

import pytest

from tests.harness.repository import ROOT

# One process serves every way of hiding: DWCP is forgotten in between, and the libraries are kept.
EACH_NAME = """
import importlib, pathlib, sys
OURS = ("dwcp", "schemas", "streams", "connectors", "transport")
for file in sys.argv[1:]:
    path = pathlib.Path(file).absolute()
    path.parent.mkdir(parents=True)
    path.touch()
    sys.path.insert(0, file.partition("/")[0])
    try:
        import dwcp.faust
    except ImportError as error:
        print(error)
    del sys.path[0]
    for name in [name for name in sys.modules if name.partition(".")[0] in OURS]:
        del sys.modules[name]
"""


def python(folder, *words, path=()):
    environment = os.environ | {"PYTHONPATH": os.pathsep.join(map(str, [*path, ROOT]))}
    return subprocess.run(
        [sys.executable, *words],
        cwd=folder,
        env=environment,
        capture_output=True,
        text=True,
        check=False,
    )


def test_each_name_is_reported_as_a_file_or_as_a_package(tmp_path):
    hiding = ["a/schemas", "b/streams.py", "c/connectors", "d/transport.py"]
    files = [path if path.endswith(".py") else f"{path}/__init__.py" for path in hiding]

    lines = python(tmp_path, "-c", EACH_NAME, *files).stdout.splitlines()

    assert [line.partition(" hides ")[0] for line in lines] == [str(tmp_path / p) for p in hiding]
    assert all("Rename it" in line for line in lines)


@pytest.mark.parametrize(
    "words",
    [
        ["-c", "import schemas, dwcp.client.http"],
        ["-c", "import connectors.log"],
        ["-c", "import streams.service_logs.reader"],
        ["-c", "from dwcp.cli import main"],
        ["-m", "dwcp", "--version"],
    ],
    ids=" ".join,
)
def test_each_entry_names_the_file(tmp_path, words):
    (tmp_path / "own").mkdir()
    (tmp_path / "own/schemas.py").touch()

    errors = python(tmp_path, *words, path=[tmp_path / "own"]).stderr

    assert f"{tmp_path}/own/schemas.py hides DWCP's package `schemas`" in errors.splitlines()[-1]


@pytest.mark.parametrize(
    ("file", "words"),
    [
        ("schemas.py", ["-m", "dwcp", "--version"]),
        ("schemas.py", ["-c", "import dwcp.testing, schemas"]),  # pytest loads it in every run
        ("transport.py", ["-c", "import dwcp.cli, transport"]),
        ("schemas/order.avsc", ["-c", "import dwcp.cli"]),
    ],
)
def test_a_name_that_is_not_in_the_way_does_no_harm(tmp_path, file, words):
    (tmp_path / file).parent.mkdir(exist_ok=True)
    (tmp_path / file).touch()

    done = python(tmp_path, *words)

    assert (done.returncode, done.stderr) == (0, "")
