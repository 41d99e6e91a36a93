"""The kernel is built, chosen and safe; without a compiler, DWCP runs in Python."""

import os
import shutil
import subprocess
import sys

import pytest

from schemas.kernels import library_of
from tests.harness.kernels import needs_compiler
from tests.harness.repository import ROOT

SOURCE = ROOT / "connectors" / "kernel" / "compiled.c"

SHOW = ("-c", "from schemas.kernels import kernel_name; print(kernel_name())")
LONG = pytest.mark.long("the first parameter, and the unit tests of each kernel")


def python(folder, *words, **variables):
    environment = os.environ | {"DWCP_KERNEL": "", "PYTHONPATH": str(folder)} | variables
    command = [sys.executable, *words]
    return subprocess.run(
        command, cwd=folder, env=environment, capture_output=True, text=True, check=False
    )


@pytest.fixture
def clone(tmp_path):
    ignored = shutil.ignore_patterns("*.so", "__pycache__")
    shutil.copytree(SOURCE.parent, tmp_path / "connectors" / "kernel", ignore=ignored)
    (tmp_path / "connectors" / "__init__.py").touch()
    (tmp_path / "schemas").mkdir()
    for name in ("__init__.py", "kernels.py"):
        shutil.copy(ROOT / "schemas" / name, tmp_path / "schemas")
    return tmp_path


@needs_compiler
def test_a_library_is_used_until_its_source_changes(clone):
    assert python(clone, "-m", "connectors.kernel.compiler").returncode == 0
    assert python(clone, *SHOW).stdout == "compiled\n"
    assert python(clone, *SHOW, DWCP_KERNEL="python").stdout == "python\n"

    with (clone / SOURCE.relative_to(ROOT)).open("a") as source:
        source.write("\n")

    assert python(clone, *SHOW).stdout == "python\n"
    assert "install DWCP again" in python(clone, *SHOW, DWCP_KERNEL="compiled").stderr


@needs_compiler
def test_every_kernel_is_built_and_one_that_falls_back_is_not_hidden(clone):
    second = shutil.copytree(clone / "connectors" / "kernel", clone / "transport" / "kernel")
    assert python(clone, "-m", "connectors.kernel.compiler").returncode == 0
    assert python(clone, *SHOW).stdout == "compiled\n"

    (second / library_of(SOURCE).name).unlink()

    assert python(clone, *SHOW).stdout == "python\n"


def test_a_library_of_another_platform_is_passed_over(clone):
    (clone / "connectors" / "kernel" / library_of(SOURCE).name).write_bytes(
        b"not for this processor"
    )

    assert python(clone, *SHOW).stdout == "python\n"


def test_an_unknown_kernel_is_refused(clone):
    assert "DWCP_KERNEL is 'c': set it to" in python(clone, *SHOW, DWCP_KERNEL="c").stderr


@pytest.mark.long("test_a_library_of_another_platform_is_passed_over")
def test_without_a_compiler_the_wheel_is_pure_and_the_build_says_so(tmp_path):
    done = python(ROOT, "-m", "build", "--wheel", "--outdir", tmp_path, CC=str(tmp_path / "none"))

    assert [path.name.split("-", 2)[2] for path in tmp_path.iterdir()] == ["py3-none-any.whl"]
    assert "runs in Python" in done.stdout + done.stderr


@pytest.mark.long("unit/properties/test_kernels.py")
@needs_compiler
@pytest.mark.skipif(sys.platform != "linux", reason="the sanitizer is loaded by LD_PRELOAD")
@pytest.mark.parametrize(
    "options",
    [
        "batches",
        pytest.param("batches --crc-by-tables", marks=LONG),
        pytest.param("events", marks=LONG),
        pytest.param("keyed", marks=LONG),
    ],
)
def test_the_sanitizers_find_nothing(options):
    words = f"-m tests.soak.fuzz.kernel --count 200 --kernel {options}".split()
    done = python(ROOT, *words)

    assert done.returncode == 0, done.stderr
    assert done.stdout.startswith("the kernels agree on 200 ")
