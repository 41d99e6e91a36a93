"""Linked regions for tests of your services: a pytest plugin, see docs/services/testing.md."""

import contextlib
from collections.abc import Iterator
from typing import Any

import pytest

from dwcp.testing.regions import Region, Regions, require_node_packages
from dwcp_packages import PACKAGES

__all__ = ["Region", "Regions", "dwcp_cluster", "dwcp_options", "dwcp_regions"]

_SUMMARY = pytest.StashKey[str]()


@pytest.fixture(scope="session")
def dwcp_options() -> dict[str, Any]:
    """Arguments for `Regions`; override this fixture in conftest.py."""
    return {}


@pytest.fixture(scope="session")
def dwcp_cluster(
    dwcp_options: dict[str, Any],
    tmp_path_factory: pytest.TempPathFactory,
    pytestconfig: pytest.Config,
) -> Iterator[Regions]:
    """The running regions, shared by all tests of the session."""
    require_node_packages()
    from connectors.embedded.host import OPEN_TO_ALL  # noqa: PLC0415 - pytest loads us in every run

    if dwcp_options.get("registry") is True:
        _fetch_registry_visibly(pytestconfig)
    with Regions(tmp_path_factory.mktemp("dwcp"), **dwcp_options) as regions:
        pytestconfig.stash[_SUMMARY] = (
            f"dwcp: Kafka back end: {regions.backend} ({regions.backend_reason}); "
            f"logs in {regions.folder}\ndwcp: {OPEN_TO_ALL}"
        )
        yield regions


@pytest.fixture
def dwcp_regions(dwcp_cluster: Regions) -> Iterator[Regions]:
    """Linked regions with `cut()` and `heal()`. Links are healed after the test; data stays."""
    yield dwcp_cluster
    dwcp_cluster.heal()


def _fetch_registry_visibly(config: pytest.Config) -> None:
    """Show the download's progress, which pytest would capture."""
    from dwcp.cli.jars import fetch_registry  # noqa: PLC0415 - pytest loads us in every run

    capture = config.pluginmanager.get_plugin("capturemanager")
    with capture.global_and_fixture_disabled() if capture else contextlib.nullcontext():
        fetch_registry()


def pytest_load_initial_conftests(early_config: pytest.Config) -> None:
    """Keep pytest from rewriting the assertions in a project's packages that have our names.

    It marks every package of a plugin's wheel for that, by name, and has no public way back.
    """
    hook = early_config.pluginmanager.rewrite_hook
    marked_names: set[str] = getattr(hook, "_must_rewrite", set())
    marked_names.difference_update(PACKAGES)


def pytest_terminal_summary(terminalreporter: Any, config: pytest.Config) -> None:
    """Say which back end ran."""
    if _SUMMARY in config.stash:
        terminalreporter.line(config.stash[_SUMMARY])
