"""A user's module that has the name of one of our packages is named, but only if we need ours."""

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
NAMES = ("schemas", "streams", "connectors", "transport")
OWN_TESTS = f"""
import importlib, importlib.machinery, pytest
each_name = pytest.mark.parametrize("name", {NAMES})

@each_name
def test_optional(name):
    pytest.importorskip(name + ".optional")

@each_name
def test_typo(name):
    with pytest.raises(ImportError, match="cannot import name 'Sendr'"):
        importlib.import_module(name + ".typo")

@each_name
def test_assertion(name):
    with pytest.raises(AssertionError) as caught:
        importlib.import_module(name + ".checks").check(0)
    assert str(caught.value) == "too few"

@pytest.mark.parametrize("dwcp_options", [{{}}, {{"registry": True}}], scope="session")
def test_fixture(dwcp_regions):
    pass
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
        ["-c", "import dwcp.demo.cluster"],
        ["-c", "import dwcp.testing; dwcp.testing.Regions('.')"],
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
    ("name", "words"),
    [
        ("transport", ["-m", "dwcp", "status"]),
    ],
)
def test_a_package_that_few_entries_need_is_named_by_those(tmp_path, name, words):
    (tmp_path / "own").mkdir()
    (tmp_path / f"own/{name}.py").touch()

    errors = python(tmp_path, *words, path=[tmp_path / "own"]).stderr

    assert f"{tmp_path}/own/{name}.py hides DWCP's package `{name}`" in errors.splitlines()[-1]


@pytest.mark.parametrize(
    ("file", "words"),
    [
        ("schemas.py", ["-m", "dwcp", "--version"]),
        ("schemas.py", ["-c", "import dwcp.testing, schemas"]),  # pytest loads it in every run
        ("transport.py", ["-c", "import dwcp.cli, transport"]),
        ("streams.py", ["-c", "import connectors.producer"]),
        ("streams.py", ["-c", "import dwcp.demo.view"]),  # for `dwcp place`
        ("schemas/order.avsc", ["-c", "import dwcp.cli"]),
    ],
)
def test_a_name_that_is_not_in_the_way_does_no_harm(tmp_path, file, words):
    (tmp_path / file).parent.mkdir(exist_ok=True)
    (tmp_path / file).touch()

    done = python(tmp_path, *words)

    assert (done.returncode, done.stderr) == (0, "")


@pytest.fixture
def own_tests(tmp_path):
    """Run pytest in a project that has all five names, with DWCP installed as from its wheel."""
    files = {
        "test_own.py": OWN_TESTS,
        "dwcp-0.dist-info/METADATA": "Name: dwcp\nVersion: 0",
        "dwcp-0.dist-info/entry_points.txt": "[pytest11]\ndwcp.testing = dwcp.testing",
        "dwcp-0.dist-info/RECORD": "\n".join(f"{name}/__init__.py,," for name in NAMES),
    }
    for name in NAMES:
        files[f"{name}/__init__.py"] = ""
        files[f"{name}/optional.py"] = f"import {name}.generated"
        files[f"{name}/typo.py"] = f"from {name}.checks import Sendr"
        files[f"{name}/checks.py"] = "def check(count): assert count > 0, 'too few'"
    for file, text in files.items():
        (tmp_path / file).parent.mkdir(exist_ok=True)
        (tmp_path / file).write_text(text)
    return lambda selection: python(tmp_path, "-m", "pytest", "-q", "-k", selection).stdout


def test_the_plugin_leaves_a_project_its_import_errors(own_tests):
    assert own_tests("optional or typo").splitlines()[-1].startswith("4 passed, 4 skipped")


def test_the_plugin_leaves_a_project_its_assertions(own_tests):
    assert own_tests("assertion").splitlines()[-1].startswith("4 passed")


def test_the_fixture_names_the_package(own_tests, tmp_path):
    errors = [line for line in own_tests("fixture").splitlines() if line.startswith("E ")]

    assert [f"{tmp_path}/schemas hides DWCP's" in line for line in errors] == [True, True]
