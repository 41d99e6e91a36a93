"""A module of the wheel imports only what the wheel has, or what pyproject.toml requires."""

import sys
import tomllib
from importlib.metadata import packages_distributions

from packaging.requirements import Requirement
from packaging.utils import canonicalize_name

from tests.harness.repository import (
    ROOT,
    imports_of,
    module_of,
    python_files,
    shipped_files,
    text_of,
)

# Imported without a requirement of ours, each with its reason.
OTHERWISE_PRESENT = {
    "compression": "in Python from 3.14 on",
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


def test_a_shipped_module_imports_only_what_is_shipped_or_required():
    shipped = {module_of(path): path for path in shipped_files() if path.suffix == ".py"}
    left_out = {*map(module_of, python_files("benchmarks"))}.difference(shipped)
    present = {*shipped, *sys.stdlib_module_names, *required_packages(), *OTHERWISE_PRESENT}

    assert not [
        f"{module} imports {name}"
        for module, path in shipped.items()
        for name in imports_of(path)
        if name in left_out or name.partition(".")[0] not in present
    ]
