"""The wheel has or requires all that it imports, and runs on other Pythons than its builder."""

import re
import sys
import tomllib
from importlib.metadata import packages_distributions

import pytest
from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from schemas import kernels
from tests.harness.repository import (
    PACKAGES,
    ROOT,
    imports_of,
    module_of,
    name_of,
    shipped_files,
    text_of,
)

# Imported without a requirement of ours, each with its reason.
OTHERWISE_PRESENT = {
    "compression": "in Python from 3.14 on",
    "dwcp_client": "imported only for mypy: the wheel has its modules in dwcp.client.shared",
    "backports": "required, and so installed, only before Python 3.14",
    "aws_msk_iam_sasl_signer": "the extra `aws` has it under a longer name",
}


def required_packages():
    project = tomllib.loads(text_of(ROOT / "pyproject.toml"))["project"]
    extras = [
        lines
        for name, lines in project["optional-dependencies"].items()
        if name not in ("dev", "quick-tests")
    ]
    required = {
        canonicalize_name(Requirement(line).name)
        for lines in (project["dependencies"], *extras)
        for line in lines
    }
    # An extra may not be installed here; its packages are imported by their own names.
    return required | {
        package
        for package, distributions in packages_distributions().items()
        if (required - {"dwcp"}).intersection(map(canonicalize_name, distributions))
    }


def test_the_wheel_has_no_package_benchmarks():
    top_level = {path.relative_to(ROOT).parts[0] for path in shipped_files()}

    assert "benchmarks" not in top_level
    assert top_level == {*PACKAGES, "dwcp_packages.py"}


def test_a_shipped_module_imports_only_what_is_shipped_or_required():
    shipped = {module_of(path): path for path in shipped_files() if path.suffix == ".py"}
    present = {*shipped, *sys.stdlib_module_names, *required_packages(), *OTHERWISE_PRESENT}

    assert not [
        f"{module} imports {name}"
        for module, path in shipped.items()
        for name in imports_of(path)
        if name.partition(".")[0] not in present
    ]


@pytest.mark.parametrize("source", kernels.sources(), ids=name_of)
def test_a_kernel_means_the_same_with_the_headers_of_every_python(source):
    text = text_of(source)

    assert "#define Py_LIMITED_API 0x030B0000\n" in text.partition("#include")[0]
    # Those of 3.12 return None, True, False and NotImplemented without the reference of 3.11.
    assert not re.findall(r"Py_RETURN_\w+|return Py_(?:None|True|False|NotImplemented)", text)
    # Those of 3.13 ignore PY_SSIZE_T_CLEAN, without which older Pythons refuse these formats.
    assert not re.findall(r'"[^"\s]*[stuyzUZ]#[^"\s]*"', text)
