"""The five generic package names are ours."""

import functools
import importlib.util
from importlib.metadata import packages_distributions

import pytest

from tests.harness.repository import PACKAGES, ROOT

distributions = functools.cache(packages_distributions)


@pytest.mark.parametrize("package", PACKAGES)
def test_a_package_comes_from_this_repository_and_nobody_else_claims_its_name(
    package: str,
) -> None:
    spec = importlib.util.find_spec(package)

    assert spec is not None
    assert spec.origin == str(ROOT / package / "__init__.py")
    assert set(distributions().get(package, ())) <= {"dwcp"}


@pytest.mark.parametrize("package", PACKAGES)
def test_a_package_is_typed(package: str) -> None:
    assert (ROOT / package / "py.typed").is_file()
